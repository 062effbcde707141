// The entry point of a handler process.

import { once } from "node:events";
import { writeSync } from "node:fs";
import { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import { describeError } from "../errors.js";
import type { Controls } from "../execute.js";
import { attemptKey, type Outcome, type Report, type Start, type StopReason } from "../protocol.js";
import type { Runtime } from "../runtime.js";
import { captureError, captureIncident, flushSentry } from "../sentry.js";
import { Activity } from "./activity.js";
import { captureOutput } from "./capture.js";
import { Leftovers } from "./leftovers.js";
import { LoadError, loadApp } from "./load.js";
import { type Command, type Event, FD, HEARTBEAT_MS, PROBE, readMessages } from "./messages.js";
import { killGroup } from "./system.js";
import { watchTerminal } from "./terminal.js";
import { Threads } from "./threads.js";
import { trackWork, Work } from "./work.js";

/** An unchanged progress report is repeated at most this often, so that a handler can report from a tight loop. */
const REPEAT_PROGRESS_MS = 20;
const THREAD_CHECK_MS = 20;

const ABORT_REASONS: Record<StopReason, [message: string, name: string]> = {
  cancelled: ["the task was canceled", "AbortError"],
  released: ["the worker is shutting down", "AbortError"],
  lost: ["the worker's lease expired", "AbortError"],
  timed_out: ["the attempt exceeded its timeout", "TimeoutError"],
  no_progress: ["the attempt exceeded its progress timeout", "TimeoutError"],
};

const [, , target = "", devUrl, memoryLimit] = process.argv;
const memoryBytesMax = Number(memoryLimit);
/** Set by the end of the first attempt, so that a limit below the size of the app cannot prevent all work. */
let checksMemory = false;

const attempts = new Map<string, Attempt>();

/** Ends that are written together with the start of the next attempt, which halves the system calls of quick handlers. */
let heldEnds = "";
/** True while the next callback of the event loop is known to start an attempt. */
let isStartNext = false;
/** True while a line may be incomplete, which a probe must not interrupt. */
let isWriting = false;

class Attempt implements Controls {
  readonly key: string;
  readonly start: Start;
  work: Work | undefined;
  /** Created on first use, because it costs more than a quick handler does. */
  #controller: AbortController | undefined;
  #progress: Report | undefined;
  #progressAt = 0;

  constructor(start: Start) {
    this.key = attemptKey(start.attempt);
    this.start = start;
  }

  get signal(): AbortSignal {
    return (this.#controller ??= new AbortController()).signal;
  }

  get isAborted(): boolean {
    return this.#controller?.signal.aborted ?? false;
  }

  abort(reason: StopReason): void {
    emit({ type: "aborted", key: this.key });
    // Listeners can start further work, such as deleting a file.
    if (this.work) enter(this.work);
    (this.#controller ??= new AbortController()).abort(new DOMException(...ABORT_REASONS[reason]));
  }

  report(report: Report): void {
    if (report.checkpoint === undefined) {
      const now = performance.now();
      const last = this.#progress;
      const isRepeated = last && last.percent === report.percent && last.message === report.message;
      if (isRepeated && now - this.#progressAt < REPEAT_PROGRESS_MS) return;
      this.#progress = report;
      this.#progressAt = now;
    }
    emit({ type: "report", key: this.key, report });
  }

  end(outcome: Outcome): void {
    attempts.delete(this.key);
    if (memoryBytesMax < Infinity) checkMemory();
    const line = lineOf({ type: "end", key: this.key, outcome });
    heldEnds += line;
    if (!isStartNext) emit();
  }
}

function die(): void {
  killGroup(process.pid);
}

function lineOf(event: Event): string {
  return `${JSON.stringify(event)}\n`;
}

/** Writes synchronously, because the next handler may block the event loop before a queued write is flushed. */
function emit(event?: Event): void {
  isWriting = true;
  const text = event ? heldEnds + lineOf(event) : heldEnds;
  heldEnds = "";
  try {
    const length = Buffer.byteLength(text);
    let offset = writeSync(FD.events, text);
    while (offset < length) offset += writeSync(FD.events, Buffer.from(text), offset);
  } catch {
    die();
  }
  isWriting = false;
}

function emitCrash(error: unknown): void {
  const { type, message, traceback = "" } = describeError(error);
  if (error instanceof LoadError) emit({ type: "crash", message: error.message, details: "" });
  else emit({ type: "crash", message: `${type}: ${message}`, details: traceback });
}

function checkMemory(): void {
  checksMemory = true;
  const bytes = process.memoryUsage.rss();
  if (bytes > memoryBytesMax) emit({ type: "retire", reason: `it uses ${Math.ceil(bytes / 2 ** 20)} MiB` });
}

function currentKey(runtime: Runtime): string | undefined {
  const start = runtime.current?.();
  return start && attemptKey(start.attempt);
}

/** Runs on top of the stack of the code that blocks the event loop. */
function onProbe(runtime: Runtime): void {
  if (isWriting) return;
  // The first lines are the message, this function and the watchdog's expression.
  const stack = String(new Error().stack).split("\n").slice(3).join("\n");
  emit({ type: "blocked", key: currentKey(runtime), stack });
}

function run(runtime: Runtime, attempt: Attempt, isLast: boolean): void {
  isStartNext = !isLast;
  const ticket = attempt.isAborted ? undefined : activity.admit();
  if (ticket === undefined) return attempt.end({ outcome: "declined" });
  emit({ type: "started", key: attempt.key });
  const work = (attempt.work = new Work(ticket));
  const usesThreads = (): boolean => work.hasRequests || threads.mayRun(work);
  const leftovers = attempt.start.isolate ? new Leftovers() : undefined;
  const end = (outcome: Outcome): void => {
    attempt.end(outcome);
    if (!leftovers) return work.close();
    leftovers.check(usesThreads, (leftover) => {
      work.close();
      if (leftover) emit({ type: "retire", reason: `${attempt.start.kind} left work behind (${leftover})` });
      else emit({ type: "clean" });
    });
  };
  enter(work);
  void runtime.execute(attempt.start, attempt).then((outcome) => {
    if (attempt.isAborted) void waitWhile(usesThreads).then(() => end(outcome));
    else end(outcome);
  });
}

/** The supervisor kills the process if this exceeds the grace period. */
async function waitWhile(usesThreads: () => boolean): Promise<void> {
  // The `worker` event of a thread that was just created is still pending.
  await sleep(0);
  while (usesThreads()) await sleep(THREAD_CHECK_MS);
}

async function exit(runtime: Runtime): Promise<void> {
  await runtime.shutDown?.().catch((error: unknown) => {
    console.error(error);
    captureError(error);
  });
  // Writes to a pipe can be asynchronous.
  const written = [process.stdout, process.stderr]
    .filter(({ writableLength }) => writableLength > 0)
    .map((stream) => new Promise((done) => stream.write("", done)));
  await Promise.allSettled([flushSentry(), ...written]);
  process.exit(0);
}

function obey(runtime: Runtime, command: Command): void {
  if (command.type === "start") {
    for (const start of command.starts) {
      const attempt = new Attempt(start);
      attempts.set(attempt.key, attempt);
      // In its own callback, a quick handler ends before the next one can block the loop.
      setImmediate(run, runtime, attempt, start === command.starts.at(-1));
    }
  } else if (command.type === "abort") {
    attempts.get(command.key)?.abort(command.reason);
  } else if (command.type === "incident") {
    captureIncident(command.incident);
  } else {
    void exit(runtime);
  }
}

// Service managers signal every process of a service, but the supervisor decides when handlers stop.
for (const signal of ["SIGTERM", "SIGINT", "SIGHUP"]) process.on(signal, () => undefined);
watchTerminal();

const activity = new Activity();
// The empty options keep the application's loaders out of the thread.
const watchdog = new Worker(new URL("./watchdog.js", import.meta.url), {
  execArgv: [],
  env: {},
  workerData: activity.buffer,
});
await once(watchdog, "message");
watchdog.on("error", die);
const threads = new Threads();
const enter = trackWork(activity);

try {
  const runtime = await loadApp(target);
  if (devUrl) runtime.redirect(devUrl);
  await runtime.startUp();
  const description = runtime.describe();
  if (description.kinds.length === 0) throw new LoadError("the app defines no tasks");
  if (description.captureLogs)
    captureOutput((text) => {
      const key = currentKey(runtime);
      // The supervisor keeps the output, so that it survives a crash.
      if (key && attempts.has(key)) emit({ type: "log", key, text });
    });
  Object.defineProperty(globalThis, Symbol.for(PROBE), { value: onProbe.bind(undefined, runtime) });
  process.on("uncaughtExceptionMonitor", emitCrash);
  process.on("exit", () => heldEnds && emit());
  const commands = new Socket({ fd: FD.commands, readable: true, writable: false });
  commands.on("error", die).on("close", die);
  readMessages<Command>(commands, (command) => obey(runtime, command));
  setInterval(() => {
    emit({ type: "heartbeat" });
    if (checksMemory) checkMemory();
  }, HEARTBEAT_MS);
  emit({ type: "ready", description });
} catch (error) {
  emitCrash(error);
  // Node.js reveals the location of a syntax error in a module only if the error is not caught.
  if (error instanceof SyntaxError) throw error;
  process.exit(1);
}
