// The entry point of a handler process.

import { once } from "node:events";
import { writeSync } from "node:fs";
import { Socket } from "node:net";
import { Worker } from "node:worker_threads";

import { describeError } from "../execute.js";
import { attemptKey, type Report, type Start, type StopReason } from "../protocol.js";
import type { Runtime } from "../runtime.js";
import { LoadError, loadApp } from "./load.js";
import { type Command, type Event, FD, readMessages } from "./messages.js";
import { killGroup } from "./system.js";

/** An unchanged progress report is repeated at most this often, so that a handler can report from a tight loop. */
const REPEAT_PROGRESS_MS = 20;

const ABORT_REASONS: Record<StopReason, [message: string, name: string]> = {
  cancelled: ["the task was canceled", "AbortError"],
  released: ["the worker is shutting down", "AbortError"],
  lost: ["the worker's lease expired", "AbortError"],
  timed_out: ["the attempt exceeded its timeout", "TimeoutError"],
  no_progress: ["the attempt exceeded its progress timeout", "TimeoutError"],
};

const controllers = new Map<string, AbortController>();

function die(): void {
  killGroup(process.pid);
}

/** Writes synchronously, because the next handler may block the event loop before a queued write is flushed. */
function emit(event: Event): void {
  const bytes = Buffer.from(`${JSON.stringify(event)}\n`);
  try {
    for (let offset = 0; offset < bytes.length;) offset += writeSync(FD.events, bytes, offset);
  } catch {
    die();
  }
}

function emitCrash(error: unknown): void {
  const { type, message, traceback = "" } = describeError(error);
  if (error instanceof LoadError) emit({ type: "crash", message: error.message, details: "" });
  else emit({ type: "crash", message: `${type}: ${message}`, details: traceback });
}

async function run(runtime: Runtime, start: Start, controller: AbortController): Promise<void> {
  const key = attemptKey(start.attempt);
  let last: Report | undefined;
  let lastAt = 0;
  const report = (report: Report): void => {
    if (report.checkpoint === undefined) {
      const now = performance.now();
      if (
        last &&
        last.percent === report.percent &&
        last.message === report.message &&
        now - lastAt < REPEAT_PROGRESS_MS
      )
        return;
      [last, lastAt] = [report, now];
    }
    emit({ type: "report", key, report });
  };
  if (controller.signal.aborted) {
    emit({ type: "end", key, outcome: { outcome: "declined" } });
  } else {
    emit({ type: "started", key });
    emit({ type: "end", key, outcome: await runtime.execute(start, { signal: controller.signal, report }) });
  }
  controllers.delete(key);
}

function obey(runtime: Runtime, command: Command): void {
  if (command.type === "start") {
    const controller = new AbortController();
    controllers.set(attemptKey(command.start.attempt), controller);
    // In its own turn of the event loop, a quick handler ends before the next one can block the loop.
    setImmediate(() => void run(runtime, command.start, controller));
  } else if (command.type === "abort") {
    controllers.get(command.key)?.abort(new DOMException(...ABORT_REASONS[command.reason]));
  } else {
    process.exit(0);
  }
}

// Service managers signal every process of a service, but the supervisor decides when handlers stop.
for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => undefined);

// The empty options keep the application's loaders out of the thread.
const watchdog = new Worker(new URL("./watchdog.js", import.meta.url), { execArgv: [], env: {} });
await once(watchdog, "message");
watchdog.on("error", die);

try {
  const [, , target = "", devUrl] = process.argv;
  const runtime = await loadApp(target);
  if (devUrl) runtime.redirect(devUrl);
  await runtime.startUp();
  const description = runtime.describe();
  if (description.kinds.length === 0) throw new LoadError("the app defines no tasks");
  process.on("uncaughtExceptionMonitor", emitCrash);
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
