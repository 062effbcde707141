// The entry point of a handler process.

import { once } from "node:events";
import { writeSync } from "node:fs";
import { Socket } from "node:net";
import { Worker } from "node:worker_threads";

import { describeError } from "../errors.js";
import type { Controls } from "../execute.js";
import { attemptKey, type Outcome, type Report, type Start, type StopReason } from "../protocol.js";
import type { Runtime } from "../runtime.js";
import { captureError, captureIncident, flushSentry } from "../sentry.js";
import { captureOutput } from "./capture.js";
import { LoadError, loadApp } from "./load.js";
import { type Command, type Event, FD, PROBE, type Probe, readMessages } from "./messages.js";
import { killGroup } from "./system.js";
import { watchTerminal } from "./terminal.js";
import { Threads } from "./threads.js";

/** An unchanged progress report is repeated at most this often, so that a handler can report from a tight loop. */
const REPEAT_PROGRESS_MS = 20;
const MEMORY_CHECK_MS = 1000;
/** The time that an attempt without a timeout has after an uncaught error of an earlier task, which may have made it hang. */
const AFTER_ERROR_MS_MAX = 600_000;

const ABORT_REASONS: Record<StopReason, [message: string, name: string]> = {
  cancelled: ["the task was canceled", "AbortError"],
  released: ["the worker is shutting down", "AbortError"],
  lost: ["the worker's lease expired", "AbortError"],
  timed_out: ["the attempt exceeded its timeout", "TimeoutError"],
  no_progress: ["the attempt exceeded its progress timeout", "TimeoutError"],
};

const [, , target = "", devUrl, memoryLimit] = process.argv;
const memoryBytesMax = Number(memoryLimit);
let memoryTimer: NodeJS.Timeout | undefined;

const attempts = new Map<string, Attempt>();

/** Ends that are written together with the start of the next attempt, which halves the system calls of quick handlers. */
let heldEnds = "";
/** True while the next callback of the event loop is known to start an attempt. */
let isStartNext = false;
/** True while a line may be incomplete, which a probe must not interrupt. */
let isWriting = false;
/** True once the supervisor has taken back the attempts that have not started. */
let isClosed = false;

class Attempt implements Controls {
  readonly key: string;
  readonly start: Start;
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

/** The checks begin with the end of the first attempt, so that a limit below the size of the app cannot prevent all work. */
function checkMemory(): void {
  memoryTimer ??= setInterval(checkMemory, MEMORY_CHECK_MS);
  const bytes = process.memoryUsage.rss();
  if (bytes > memoryBytesMax) emit({ type: "retire", reason: `it uses ${Math.ceil(bytes / 2 ** 20)} MiB` });
}

function currentKey(runtime: Runtime): string | undefined {
  const start = runtime.current?.();
  return start && attemptKey(start.attempt);
}

/** Runs before Node.js handles an uncaught error. An isolated attempt survives the error of a task that has already finished. */
function onUncaught(runtime: Runtime, error: unknown): void {
  const [running] = attempts.values();
  const origin = currentKey(runtime);
  if (!running?.start.isolate || origin === undefined || origin === running.key) return emitCrash(error);
  process.once("uncaughtException", () => console.error(error));
  emit({ type: "retire", reason: `the finished attempt ${origin} caused an uncaught error` });
  if (running.start.run_timeout_ms === undefined) setTimeout(() => process.exit(1), AFTER_ERROR_MS_MAX);
}

/** Runs on top of the stack of the code that blocks the event loop. */
function onProbe(runtime: Runtime, request: Probe): void {
  if (isWriting) return;
  if (request === "close") {
    isClosed = true;
    return emit({ type: "closed" });
  }
  // The first lines are the message, this function and the watchdog's expression.
  const stack = String(new Error().stack).split("\n").slice(3).join("\n");
  emit({ type: "blocked", key: currentKey(runtime), stack });
}

function run(runtime: Runtime, attempt: Attempt, isLast: boolean): void {
  isStartNext = !isLast;
  // A probe must not run between the check and the event.
  isWriting = true;
  if (attempt.isAborted || isClosed) {
    isWriting = false;
    return attempt.end({ outcome: "declined" });
  }
  emit({ type: "started", key: attempt.key });
  void runtime.execute(attempt.start, attempt).then((outcome) => {
    if (attempt.isAborted) void threads.stopped(attempt.start).then(() => attempt.end(outcome));
    else attempt.end(outcome);
  });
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

// The empty options keep the application's loaders out of the thread.
const watchdog = new Worker(new URL("./watchdog.js", import.meta.url), { execArgv: [], env: {} });
await once(watchdog, "message");
watchdog.on("error", die);
const threads = new Threads();

try {
  const runtime = await loadApp(target);
  if (devUrl) runtime.redirect(devUrl);
  await runtime.startUp();
  const description = runtime.describe();
  if (description.kinds.length === 0) throw new LoadError("the app defines no tasks");
  threads.current = () => runtime.current?.();
  if (description.captureLogs)
    captureOutput((text) => {
      const key = currentKey(runtime);
      // The supervisor keeps the output, so that it survives a crash.
      if (key && attempts.has(key)) emit({ type: "log", key, text });
    });
  Object.defineProperty(globalThis, Symbol.for(PROBE), { value: onProbe.bind(undefined, runtime) });
  process.on("uncaughtExceptionMonitor", (error) => onUncaught(runtime, error));
  process.on("exit", () => heldEnds && emit());
  const commands = new Socket({ fd: FD.commands, readable: true, writable: false });
  commands.on("error", die).on("close", die);
  readMessages<Command>(commands, (command) => obey(runtime, command));
  emit({ type: "ready", description });
} catch (error) {
  emitCrash(error);
  // Node.js reveals the location of a syntax error in a module only if the error is not caught.
  if (error instanceof SyntaxError) throw error;
  process.exit(1);
}
