// An app whose handlers crash, hang and leak. Tests control them through files in the worker's directory.

import { execFileSync, spawn } from "node:child_process";
import { pbkdf2, randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync, writeFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { connect, createServer, type Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { gunzip, gzipSync } from "node:zlib";

import { App, context } from "taskd-worker";

if (existsSync("broken")) throw new Error("a broken deployment");

export const app = new App("faults", { captureLogs: true });

/** A connection to a server that never responds. */
let connection: Socket;

app.onStartup(async () => {
  const exclusive = process.env.FAULTS_EXCLUSIVE;
  const address = `\0${process.cwd()}${exclusive ? "" : process.pid}`;
  const server = createServer().listen(address);
  await once(server, "listening").catch((error: unknown) => {
    throw exclusive === "lock" ? new Error("the database is locked") : error;
  });
  connection = connect(address);
  await once(server, "connection");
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

function blockNatively(gate: string): void {
  execFileSync("sh", ["-c", `until [ -e ${gate} ]; do sleep 0.5; done`]);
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
  if (gate === "native") blockNatively(gate);
  blockUntil(gate);
  return process.pid;
});

/** Returns immediately, and blocks the process later. */
export const blockLater = app.task("blockLater", (after: string) => {
  void opened(after).then(() => {
    console.log("blocking later");
    blockNatively("native");
  });
});

let wake: (() => void) | undefined;

/** Leaves code behind that would terminate the process during a later task. */
export const litter = app.task("litter", { onLost: "fail" }, async (how: string) => {
  wake?.();
  await sleep(50);
  const exit = (): never => process.exit(1);
  if (how === "promise") void new Promise<void>((resolve) => (wake = resolve)).then(exit);
  if (how === "request") connection.once("data", exit).write("query");
  if (how === "timer") setTimeout(exit, 600_000).unref();
  if (how === "subprocess") spawn("sleep", ["600"], { stdio: "ignore" }).on("exit", exit).unref();
  return process.pid;
});

/** Uses common APIs, and leaves only idle connections behind. */
export const tidy = app.task("tidy", { onLost: "fail" }, async (url: string) => {
  console.log(gzipSync(randomBytes(8)).length, (await readFile(new URL(import.meta.url))).length);
  await new Promise((resolve) => gunzip("invalid", resolve));
  await (await fetch(url, { method: "POST", body: "order", signal: context().signal })).text();
  await app.handle(context().id).status();
  return process.pid;
});

/** Settles as soon as it is stopped, without waiting for the work that it has started. */
export const abandon = app.task("abandon", async (how: string) => {
  const { pool, port } = await import("./preload.js");
  if (how === "nothing") await pool.run(false);
  if (how === "pool") void pool.run(true);
  if (how === "port") port.postMessage("work");
  if (how === "crypto") pbkdf2("secret", "salt", 2 ** 31 - 1, 64, "sha512", () => undefined);
  if (how === "file") {
    execFileSync("mkfifo", ["fifo"]);
    void readFile("fifo");
  }
  console.log(`abandoning ${how} ${process.pid}`);
  await once(context().signal, "abort");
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
