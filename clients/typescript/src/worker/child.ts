// The entry point of a handler process.

import { AsyncResource } from "node:async_hooks";
import { once } from "node:events";
import { writeSync } from "node:fs";
import { Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";

import { Transfers } from "../client/transfers.js";
import { describeError } from "../errors.js";
import type { Controls } from "../execute.js";
import { attemptKey, type Outcome, type Report, type StopReason } from "../protocol.js";
import { hasLargeInput } from "../reference.js";
import type { Runtime } from "../runtime.js";
import { captureError, captureIncident } from "../sentry.js";
import { recordLostSpan } from "../span.js";
import { type DownloadFailed, downloadInputs } from "../storage.js";
import { Activity } from "./activity.js";
import { Addons } from "./addons.js";
import { mayOverlap } from "./attempt.js";
import { boundBacklog } from "./backlog.js";
import { captureOutput } from "./capture.js";
import { Decisions } from "./decisions.js";
import { Downloader } from "./downloader.js";
import { cacheBytesMax } from "./histories.js";
import { LoadError, loadApp } from "./load.js";
import { renewed } from "./maps.js";
import {
  type Command,
  FD,
  formatEvent,
  HEARTBEAT_MS,
  type Line,
  PROBE,
  readMessages,
  UPLOADS,
} from "./messages.js";
import { collectPromises, promisesOf, releasePromises, trackCombinators, trackPromises } from "./promises.js";
import { disableUnusedHook, OWN_RESOURCE, releaseRequests, requestsOf, trackRequests } from "./requests.js";
import { hasSubprocesses, SUBPROCESS_CHECK_MS } from "./subprocesses.js";
import { killGroup } from "./system.js";
import { flushTelemetry, flushTelemetrySoon } from "./telemetry.js";
import { watchTerminal } from "./terminal.js";
import { extractLarge } from "./texts.js";
import { Threads } from "./threads.js";
import { ValueCache } from "./value-cache.js";
import { currentWork, type Finish, followContext, type Work } from "./work.js";
import { type Source, Writer } from "./writer.js";

/** An unchanged progress report is repeated at most this often, so that a handler can report from a tight loop. */
const REPEAT_PROGRESS_MS = 20;
const LEFTOVER_CHECK_MS = 5;
/** The time after which pending promises first cause a garbage collection. It doubles with each one. */
const COLLECT_FIRST_MS = 50;
/** The time that the timers and requests of an isolated attempt have to finish before its process exits. */
const LINGER_MS = 1000;

const ABORT_REASONS: Record<StopReason, [message: string, name: string]> = {
  cancelled: ["the task was canceled", "AbortError"],
  released: ["the worker is shutting down", "AbortError"],
  lost: ["the worker's lease expired", "AbortError"],
  timed_out: ["the attempt exceeded its timeout", "TimeoutError"],
  no_progress: ["the attempt exceeded its progress timeout", "TimeoutError"],
};

const [, , target = "", devUrl, memoryLimit, supervisorFeature] = process.argv;
const memoryBytesMax = Number(memoryLimit);
/** Set by the end of the first attempt, so that a limit below the size of the app cannot prevent all work. */
let checksMemory = false;
let lingers = false;
/** False if a reload has started this process from the supervisor of an older release. */
const isSupervisorCurrent = supervisorFeature === UPLOADS;
let hasLiveLogs = false;

const decisions = new Decisions(cacheBytesMax());
const values = new ValueCache(cacheBytesMax());
/**
 * Set if both the supervisor and the app support large values. A reload can change the version of either SDK.
 */
let useTransfers: (() => Transfers) | undefined;

let attempts = new Map<string, Attempt>();
/** Keeps the controller of a settled handler alive for as long as its signal. */
const controllers = new WeakMap<AbortSignal, AbortController>();

/** Ends that are written together with the start of the next attempt, which halves the system calls of quick handlers. */
let heldEnds = "";
/** True while the next callback of the event loop is known to start an attempt. */
let isStartNext = false;
/** True while a line may be incomplete, which a probe must not interrupt. */
let isWriting = false;

class Attempt implements Controls {
  readonly key: string;
  readonly start: Work;
  readonly storage: Downloader | undefined;
  readonly #olderThreads: string[] | undefined;
  /** The context for abort listeners, which can start further work, such as deleting a file. */
  #scope: AsyncResource | undefined;
  /** Created on first use, because it costs more than a quick handler does. */
  #controller: AbortController | undefined;
  /** Replaces `#controller` once the handler has settled, so that a promise that only awaits the signal can be collected. */
  #weakController: WeakRef<AbortController> | undefined;
  #progress: Report | undefined;
  #progressAt = 0;
  #stopListener: ((reason: StopReason) => void) | undefined;
  /** Created by the first output. */
  #writer: Writer | undefined;

  constructor(start: Work, olderThreads: string[] | undefined) {
    this.#olderThreads = olderThreads;
    this.key = attemptKey(start.attempt);
    this.start = start;
    this.storage =
      useTransfers &&
      new Downloader(useTransfers, start.workflow && values, (isRunning) =>
        emit({ type: "download", key: this.key, isRunning }),
      );
    trackPromises(start);
  }

  get signal(): AbortSignal {
    this.#scope ??= new AsyncResource(OWN_RESOURCE);
    return this.#useController().signal;
  }

  get isAborted(): boolean {
    return this.#controller?.signal.aborted ?? false;
  }

  get write(): Controls["write"] {
    return isSupervisorCurrent ? (text) => this.output("stream", text) : undefined;
  }

  /** Passes text to the supervisor, where it survives a crash. A timer can still write after the end. */
  output(source: Source, chunk: string | Uint8Array): void {
    if (this.start.hasEnded) return;
    (this.#writer ??= new Writer(this.key, hasLiveLogs && !this.start.workflow, emit)).write(source, chunk);
  }

  onStop(listener: (reason: StopReason) => void): void {
    this.#stopListener = listener;
  }

  abort(reason: StopReason): void {
    emit({ type: "aborted", key: this.key });
    this.#stopListener?.(reason);
    // The process is killed if the handler does not stop.
    flushTelemetrySoon();
    const controller = this.#useController();
    const abort = (): void => controller.abort(new DOMException(...ABORT_REASONS[reason]));
    if (this.#scope) this.#scope.runInAsyncScope(abort);
    else abort();
    this.storage?.abort();
  }

  #useController(): AbortController {
    return (this.#controller ??= this.#weakController?.deref() ?? new AbortController());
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

  /** Ends the attempt as soon as nothing that its handler left behind can overlap with another one. */
  settle(outcome: Outcome): void {
    const { start, isAborted } = this;
    this.#stopListener = undefined;
    if (this.storage && (!start.workflow || start.workflow.has_storage)) this.#sendLarge(outcome);
    if (!isAborted && !mayOverlap(start, outcome)) return this.end(outcome);
    const finish = isAborted ? "stopped" : outcome.outcome === "succeeded" ? "returned" : "threw";
    if (this.#spawnedAt(finish) === undefined && !this.#mayRun(finish)) return this.end(outcome);
    emit({ type: "held", key: this.key, outcome });
    if (this.#controller && !isAborted) {
      controllers.set(this.#controller.signal, this.#controller);
      this.#weakController = new WeakRef(this.#controller);
      this.#controller = undefined;
    }
    void this.#awaitLeftovers(finish).then(() => this.end(outcome));
  }

  /** Moves the large texts out of the outcome. The supervisor discards the outcome of a stopped attempt. */
  #sendLarge(outcome: Outcome): void {
    for (const { position, value } of extractLarge(outcome))
      if (!this.isAborted)
        emit({ type: "value", key: this.key, position, bytes: Buffer.byteLength(value) }, value);
  }

  /** The supervisor terminates the process if this takes too long. */
  async #awaitLeftovers(finish: Finish): Promise<void> {
    const since = performance.now();
    let collectMs = COLLECT_FIRST_MS;
    do {
      while (this.#mayRun(finish)) {
        promisesOf(this.start)?.weaken();
        await sleep(LEFTOVER_CHECK_MS);
        const waitedMs = performance.now() - since;
        // Inspecting the promises first would keep them alive during the collection.
        if (waitedMs > collectMs && promisesOf(this.start) && collectPromises()) collectMs = 2 * waitedMs;
      }
      while (await this.#usesSubprocesses(finish)) await sleep(SUBPROCESS_CHECK_MS);
    } while (this.#mayRun(finish));
  }

  /** Returns true if code of the attempt may still run in this process. */
  #mayRun(finish: Finish): boolean {
    const requests = requestsOf(this.start);
    const promises = promisesOf(this.start);
    if (requests?.usesLibuv || promises?.mayRun(finish)) return true;
    // After a success, only a promise distinguishes a job from a permanent helper or a message that needs no response.
    if (finish === "returned" && (promises?.isEmpty ?? true)) return false;
    return (
      threads.mayRun(this.start, finish, Boolean(requests?.hasJobs)) ||
      addons.mayRun(this.start, finish, Boolean(requests?.of("addon").length), this.#olderThreads)
    );
  }

  /** A successful attempt may leave daemons behind. After a stop, the supervisor waits for the whole process group. */
  #spawnedAt(finish: Finish): number | undefined {
    return finish === "threw" ? requestsOf(this.start)?.spawnedAt : undefined;
  }

  async #usesSubprocesses(finish: Finish): Promise<boolean> {
    const spawnedAt = this.#spawnedAt(finish);
    if (spawnedAt === undefined) return false;
    const list = (): number[] =>
      (requestsOf(this.start)?.of("subprocess") ?? []).flatMap(({ pid }) => pid ?? []);
    const children = list();
    if (await hasSubprocesses(process.pid, spawnedAt, children)) return true;
    // The exit of one command may have started the next during the search.
    return list().some((pid) => !children.includes(pid));
  }

  end(outcome: Outcome): void {
    this.#writer?.flush();
    releaseRequests(this.start);
    releasePromises(this.start);
    lingers = this.start.isolate === true && !this.isAborted;
    attempts.delete(this.key);
    if (memoryBytesMax < Infinity) checkMemory();
    heldEnds += formatEvent({ type: "end", key: this.key, outcome });
    if (!isStartNext) emit();
  }
}

function die(): void {
  killGroup(process.pid);
}

/** Writes synchronously, because the next handler may block the event loop before a queued write is flushed. */
function emit(event?: Line, content?: string): void {
  isWriting = true;
  const text = event ? heldEnds + formatEvent(event) : heldEnds;
  heldEnds = "";
  try {
    write(text);
    if (content) write(content);
  } catch {
    die();
  }
  isWriting = false;
}

function write(text: string): void {
  const length = Buffer.byteLength(text);
  let offset = writeSync(FD.events, text);
  for (let bytes; offset < length;) offset += writeSync(FD.events, (bytes ??= Buffer.from(text)), offset);
}

function emitCrash(error: unknown): void {
  const { type, message, traceback = "" } = describeError(error);
  if (error instanceof LoadError) emit({ type: "crash", message: error.message, details: "" });
  else emit({ type: "crash", message: `${type}: ${message}`, details: traceback });
}

/** Adds an uncaught error to the live log of the attempt whose code has thrown it. */
function logUncaught(error: unknown): void {
  const { message, traceback = message } = describeError(error);
  attempts.get(currentKey() ?? "")?.output("record", `Uncaught ${traceback}\n`);
}

function checkMemory(): void {
  checksMemory = true;
  const bytes = process.memoryUsage.rss();
  if (bytes > memoryBytesMax) emit({ type: "retire", reason: `it uses ${Math.ceil(bytes / 2 ** 20)} MiB` });
}

function currentKey(): string | undefined {
  const start = currentWork();
  return start && attemptKey(start.attempt);
}

/** Runs on top of the stack of the code that blocks the event loop. */
function onProbe(): void {
  activity.running = currentWork()?.ticket ?? activity.running;
  if (isWriting) return;
  // The first lines are the message, this function and the watchdog's expression.
  const stack = String(new Error().stack).split("\n").slice(3).join("\n");
  emit({ type: "blocked", key: currentKey(), stack });
}

function run(runtime: Runtime, attempt: Attempt, isLast: boolean): void {
  isStartNext = !isLast;
  const ticket = attempt.isAborted ? undefined : activity.admit();
  if (ticket === undefined) return attempt.end({ outcome: "declined" });
  emit({ type: "started", key: attempt.key });
  activity.running = attempt.start.ticket = ticket;
  const { start } = attempt;
  const finished = start.workflow ? decisions.run(runtime, start, attempt) : runtime.execute(start, attempt);
  void finished.then((outcome) => attempt.settle(outcome));
  activity.running = 0;
}

/** Downloads the payload and the inputs, and then runs the attempt. Its timeouts begin with its handler. */
async function prepare(runtime: Runtime, attempt: Attempt, storage: Downloader): Promise<void> {
  try {
    await downloadInputs(attempt.start, storage);
  } catch (error) {
    storage.abort();
    return attempt.end((error as DownloadFailed).outcomeFor(attempt.start));
  }
  setImmediate(run, runtime, attempt, true);
}

/** Waits until only the worker's own handles keep the process alive, for at most `LINGER_MS`. */
async function linger(commands: Socket): Promise<void> {
  commands.unref();
  await Promise.race([once(process, "beforeExit"), sleep(LINGER_MS, undefined, { ref: false })]);
  commands.ref();
}

async function exit(runtime: Runtime, commands: Socket): Promise<void> {
  if (lingers) await linger(commands);
  await runtime.shutDown?.().catch((error: unknown) => {
    console.error(error);
    captureError(error);
  });
  // Writes to a pipe can be asynchronous.
  const written = [process.stdout, process.stderr]
    .filter(({ writableLength }) => writableLength > 0)
    .map((stream) => new Promise((done) => stream.write("", done)));
  await Promise.allSettled([flushTelemetry(), ...written]);
  // A regular exit would wait for the threads of held attempts.
  if (attempts.size > 0) process.on("exit", die);
  process.exit(0);
}

function obey(runtime: Runtime, commands: Socket, command: Command): void {
  if (command.type === "start") {
    const olderThreads = addons.snapshot();
    const last = command.starts.findLast((start) => !hasLargeInput(start));
    for (const start of command.starts) {
      const attempt = new Attempt(start, olderThreads);
      attempts.set(attempt.key, attempt);
      if (attempt.storage && hasLargeInput(start)) void prepare(runtime, attempt, attempt.storage);
      // In its own callback, a quick handler ends before the next one can block the loop.
      else setImmediate(run, runtime, attempt, start === last);
    }
  } else if (command.type === "abort") {
    attempts.get(command.key)?.abort(command.reason);
  } else if (command.type === "incident") {
    captureIncident(command.incident);
  } else if (command.type === "spans") {
    for (const span of command.spans) recordLostSpan(span);
    // The next task may crash this process as well.
    flushTelemetrySoon();
  } else {
    void exit(runtime, commands);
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
const addons = new Addons();
trackRequests(activity);
trackCombinators();

try {
  const runtime = await loadApp(target);
  if (devUrl) runtime.redirect(devUrl);
  await runtime.startUp();
  const description = runtime.describe();
  if (description.kinds.length === 0) throw new LoadError("the app defines no tasks");
  description.hasTransfers = description.hasLargeValues && isSupervisorCurrent;
  let transfers: Transfers | undefined;
  if (description.hasTransfers) useTransfers = () => (transfers ??= new Transfers(description.settings));
  hasLiveLogs = description.hasLiveLogs === true && isSupervisorCurrent;
  if (hasLiveLogs) {
    for (const stream of [process.stdout, process.stderr]) boundBacklog(stream);
    process.on("uncaughtExceptionMonitor", logUncaught);
  }
  if (description.captureLogs)
    captureOutput(({ attempt }, source, chunk) => attempts.get(attemptKey(attempt))?.output(source, chunk));
  Object.defineProperty(globalThis, Symbol.for(PROBE), { value: onProbe });
  process.on("uncaughtExceptionMonitor", emitCrash);
  process.on("exit", () => heldEnds && emit());
  const commands = new Socket({ fd: FD.commands, readable: true, writable: false });
  commands.on("error", die).on("close", die);
  readMessages<Command>(commands, (command) => obey(runtime, commands, command));
  setInterval(() => {
    emit({ type: "heartbeat" });
    if (checksMemory) checkMemory();
    activity.running = 0;
    disableUnusedHook();
    decisions.expire(performance.now());
    values.expire(performance.now());
    attempts = renewed(attempts);
  }, HEARTBEAT_MS).unref();
  watchdog.unref();
  followContext(runtime);
  emit({ type: "ready", description });
} catch (error) {
  emitCrash(error);
  // Node.js reveals the location of a syntax error in a module only if the error is not caught.
  if (error instanceof SyntaxError) throw error;
  process.exit(1);
}
