// Handlers that write the records that `harness/marks.py` reads.

import { existsSync, openSync, writeSync } from "node:fs";
import { dirname, join } from "node:path";
import process from "node:process";
import { setTimeout } from "node:timers/promises";

import { context } from "taskd-worker";

const directory = dirname(process.env.SUITE_RECORDS);
const marks = openSync(join(directory, "marks"), "a");

/** Records its call, and returns a text that identifies the call. */
export async function mark(tag, name, seen = null, ms = 0) {
  const call = `${context().id}.${context().attempt}`;
  writeSync(marks, `\t${JSON.stringify([tag, name, call, seen])}\n`);
  await setTimeout(ms);
  return call;
}

export function isReleased(tag) {
  return existsSync(join(directory, `release-${tag}`));
}

/** Runs until the file `release-TAG` exists. */
export async function hold(tag) {
  await mark(tag, "hold");
  while (!(isReleased(tag) || context().signal.aborted)) await setTimeout(20);
  return "held";
}
