// An app whose handlers crash, hang and leak. Tests control them through files in the worker's directory.

import { AsyncResource } from "node:async_hooks";
import { execFileSync, spawn } from "node:child_process";
import { pbkdf2, randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync, writeFileSync } from "node:fs";
import { readFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { gunzip, gzipSync } from "node:zlib";

import { App, context } from "taskd-worker";

import type * as Preload from "./preload.js";

if (existsSync("broken")) throw new Error("a broken deployment");
if (existsSync("invalid")) {
  writeFileSync("invalid", "x", { flag: "a" });
  throw new ReferenceError("x is not defined");
}

export const app = new App("faults", { captureLogs: true });

app.onStartup(async () => {
  const exclusive = process.env.FAULTS_EXCLUSIVE;
  if (!exclusive) return;
  await once(createServer().listen(`\0${process.cwd()}`), "listening").catch(async (error: unknown) => {
    if (exclusive === "semaphore") await opened("never");
    throw exclusive === "address" ? error : new Error(`the ${exclusive} is in use`);
  });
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
  writeFileSync("blocking", "");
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

/** Leaves a listener behind that would terminate the process during a later task. */
export const litter = app.task("litter", { onLost: "fail" }, () => {
  process.emit("SIGUSR2");
  process.on("SIGUSR2", () => process.exit(1));
  setTimeout(() => console.log(`lingered ${process.pid}`), 100);
  return process.pid;
});

async function finishBriefly(how: string): Promise<void> {
  for (let step = 0; step < 5; step++) await sleep(100);
  writeFileSync(`${how}-finished`, "");
}

/** Wins a race against promises that will never settle. */
async function winRace(): Promise<void> {
  let timer: NodeJS.Timeout | undefined;
  const timeout = new Promise((resolve) => (timer = setTimeout(resolve, 600_000)));
  await Promise.race([sleep(1), timeout, once(context().signal, "abort")]);
  clearTimeout(timer);
}

const startup = new AsyncResource("startup");

/** Starts to wait for a task, and leaves the request to a caller outside the attempt. */
async function shareRequest(): Promise<void> {
  const { id } = await pid.using({ delay: "1h" }).submit();
  const timedOut = app.handle(id).result({ timeout: 50 });
  startup.runInAsyncScope(() => void app.handle(id).result());
  await timedOut.catch(() => undefined);
}

// Only workers with `--import` use these threads. Starting them in a handler would count against its timeout.
const isPreloaded = process.execArgv.some((flag) => flag.endsWith("preload.js"));
const preloaded = (isPreloaded ? await import("./preload.js") : {}) as typeof Preload;

/** Settles without waiting for the work that it has started. */
export const abandon = app.task("abandon", async (how: string, finish: string = "stop") => {
  // The retry reports whether the process of the first attempt is still running.
  if (existsSync(context().id)) return existsSync(`/proc/${await readFile(context().id, "utf8")}`);
  writeFileSync(context().id, String(process.pid));
  const { cells, echo, pool, port } = preloaded;
  if (how === "nothing") {
    await Promise.all([pool.run(false), pool.run(false), readFile(new URL(import.meta.url))]);
    await new Promise((resolve) => gunzip(gzipSync(randomBytes(8)).subarray(1), resolve));
    await once(spawn("true"), "exit");
    await app.handle(context().id).status();
  }
  if (how === "brief") spawn("sh", ["-c", "sleep 0.5; touch brief-finished"]);
  if (how === "branch" || how === "endless") {
    const branch = how === "branch" ? finishBriefly(how) : opened("never");
    await Promise.all([Promise.reject(new Error("failed")), branch]).catch(() => undefined);
  }
  if (how === "loser") await Promise.race([finishBriefly(how), sleep(1)]);
  if (how === "timeout")
    await Promise.race([Promise.reject(new Error("failed")), sleep(600_000)]).catch(() => undefined);
  if (how === "any") await Promise.any([sleep(1), sleep(600_000)]);
  if (how === "detached") void finishBriefly(how);
  if (how === "winner") await winRace();
  if (how === "shared") await shareRequest();
  if (how === "loop") void opened("never");
  if (how === "subprocess") spawn("sleep", ["600"]);
  if (how === "orphan") execFileSync("sh", ["-c", "sleep 600 &"], { stdio: "ignore" });
  if (how === "thread") new Worker("setInterval(() => {}, 1000)", { eval: true, execArgv: [] });
  if (how === "message" || how === "response") echo.postMessage(how === "response");
  if (how === "response") await once(echo, "message");
  if (how === "memory") Atomics.notify(cells, 0);
  if (how === "addon") (createRequire(import.meta.url)(`${process.cwd()}/addon.node`) as () => void)();
  if (how === "queued") void pool.run(false);
  if (how === "pool" || how === "queued") void pool.run(true);
  if (how === "port") port.postMessage("work");
  if (how === "crypto") pbkdf2("secret", "salt", 2 ** 31 - 1, 64, "sha512", () => undefined);
  if (how === "file") {
    execFileSync("mkfifo", ["fifo"]);
    void readFile("fifo");
  }
  writeFileSync("abandoned", "");
  console.log(`abandoning ${how} ${process.pid}`);
  if (finish === "throw") throw new Error("abandoned");
  if (finish === "stop") await once(context().signal, "abort");
  // The supervisor receives this report after it has learned that the handler has settled.
  if (finish === "stop" && how === "endless") setImmediate(context().progress, 100);
  return null;
});

/** Passes a query builder, which runs for each call of `then`, and an invalid argument to combinators. */
export const combine = app.task("combine", async () => {
  let calls = 0;
  const query = { then: (resolve: (value: number) => void) => resolve(++calls) };
  const invalid = Promise.all(7 as never).catch((error: Error) => error.name);
  return [await Promise.all(new Set<unknown>([query, 0])), await Promise.race([query]), await invalid, calls];
});

/** Creates many promises without returning to the event loop. */
export const iterate = app.task("iterate", { lock: "iterate" }, async (count: number) => {
  for (let index = 0; index < count; index++) await Promise.resolve(new Array<number>(1000).fill(index));
  return context().attempt;
});

if (process.env.FAULTS_FORBID)
  app.schedule("exclusive", "0 3 1 1 *", abandon.step("endless", "return"), { overlap: "forbid" });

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
