// An app whose handlers crash, hang and leak. Tests control them through files in the worker's directory.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { existsSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import { App, context } from "taskd-worker";

if (existsSync("broken")) throw new Error("a broken deployment");

export const app = new App("faults", { captureLogs: true });

app.onStartup(async () => {
  if (process.env.FAULTS_LISTEN) await once(createServer().listen(`\0${process.cwd()}`), "listening");
});
app.onShutdown(async () => {
  await sleep(10);
  console.log(`shut down ${process.pid}`);
});

async function opened(gate: string): Promise<void> {
  while (!existsSync(gate)) await sleep(20);
}

function blockUntil(gate: string): void {
  while (!existsSync(gate)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
}

export const pid = app.task("pid", () => process.pid);
export const mail = app.task("mail", { queue: "mail" }, () => "sent");
if (existsSync("deployed")) app.task("added", () => "new");
if (process.env.FAULTS_ZONE)
  app.schedule("billing", "0 3 * * *", pid.step(), { tz: process.env.FAULTS_ZONE });

export const hold = app.task("hold", { retries: 1 }, async (gate: string) => {
  console.log(`holding ${gate}`);
  await opened(gate);
  return { pid: process.pid, retriesLeft: context().retriesLeft };
});

/** The first call waits until it is stopped. */
export const hesitate = app.task("hesitate", async () => {
  const { id, signal } = context();
  if (existsSync(id)) return "done";
  writeFileSync(id, "");
  return once(signal, "abort");
});

export const crash = app.task("crash", { retryBackoff: 1 }, (order: number) => {
  console.log(`${"é".repeat(5000)}\n\x1b[31mconverting ${order}\x1b[0m`);
  process.kill(process.pid, "SIGKILL");
});
export const doomed = app.task("doomed", { retryBackoff: 1 }, crash);
doomed.onFailure(({ id, state, args }) => console.log(`callback ${id} ${state} ${args}`));

export const block = app.task("block", async (gate: string, after: string = ".") => {
  await opened(after);
  console.log(`blocking ${gate}`);
  if (gate === "native") execFileSync("sleep", ["600"]);
  blockUntil(gate);
  return process.pid;
});

let leftover: (() => void) | undefined;

/** Leaves code behind that fails while the next task of this kind runs in the process. */
export const litter = app.task("litter", { onLost: "fail" }, async (how: string) => {
  leftover?.();
  await sleep(50);
  void new Promise<void>((resolve) => (leftover = resolve)).then(() => {
    if (how === "throw") setTimeout(() => assert.fail("left behind"));
    if (how === "reject") throw new Error("left behind");
  });
  return process.pid;
});

const leaked: Buffer[] = [];
export const leak = app.task("leak", () => {
  leaked.push(Buffer.alloc(200 * 2 ** 20, 1));
  return process.pid;
});

/** Settles as soon as it is stopped. The thread stops with it only if `terminates` is set. */
export const offload = app.task("offload", async (terminates: boolean) => {
  const thread = new Worker("setInterval(() => {}, 1000)", { eval: true });
  thread.unref();
  console.log(`offloading ${terminates} ${process.pid}`);
  await once(context().signal, "abort");
  if (terminates) void thread.terminate();
});
