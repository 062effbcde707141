// Handlers that damage their process in every call. `hazards.py` defines the same tasks.

import { Buffer } from "node:buffer";
import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import process from "node:process";
import { setTimeout } from "node:timers";
import { setTimeout as sleep } from "node:timers/promises";

import { context } from "taskd-worker";

import { finish, record } from "./recording.mjs";

const leaked = [];

export function die() {
  record("start");
  process.kill(process.pid, "SIGKILL");
}

export async function hang() {
  record("start");
  await sleep(600_000);
}

export function leak(mib) {
  record("start");
  leaked.push(Buffer.alloc(mib << 20, "x"));
}

function explode() {
  throw new Error("outside the handler");
}

export async function raise_in_timer(afterMs, returnMs) {
  record("start");
  setTimeout(explode, afterMs);
  await sleep(returnMs);
}

export async function raise_unawaited(afterMs, returnMs) {
  record("start");
  sleep(afterMs).then(explode);
  await sleep(returnMs);
}

export function abandon_subprocess() {
  throw new Error(String(spawn("sleep", ["600"]).pid));
}

/** Does no damage, and runs until the test creates a file. */
export async function bystander() {
  record("start");
  while (!existsSync(`finish-${context().id}`)) await sleep(50);
  return finish(0);
}
