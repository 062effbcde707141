// The supervisor's side of one handler process.

import type { ChildProcess } from "node:child_process";
import type { Duplex } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";

import type { End, Outcome, Report, Start, StopReason } from "../protocol.js";
import { hasReference } from "../reference.js";
import type { Description } from "../runtime.js";
import type { Incident } from "../sentry.js";
import type { LostSpan } from "../span.js";
import { startTimer } from "../time.js";
import { type Snapshot, ticketOf } from "./activity.js";
import {
  type Attempt,
  declineReferences,
  endOf,
  isTimeout,
  lostSpanOf,
  mayOverlap,
  noteLog,
  outcomeOf,
  survivesKill,
} from "./attempt.js";
import { log } from "./log.js";
import { renewed } from "./maps.js";
import {
  type Command,
  type Event,
  FD,
  HEARTBEAT_MS,
  type OutputEvent,
  readEvents,
  readMessages,
  type TransferEvent,
  type WatchdogCommand,
} from "./messages.js";
import { type ProcessOptions, spawnHandler } from "./spawn.js";
import { hasSubprocesses, SUBPROCESS_CHECK_MS } from "./subprocesses.js";
import { killGroup, leaseClockMs } from "./system.js";
import { Timeouts } from "./timeouts.js";

/** An event loop that has not processed an abort after this time counts as blocked. */
const BLOCKED_MS = 250;
/** The number of missed heartbeats after which decisions avoid a process. */
const MISSED_TO_AVOID = 2;
/** The numbers of missed heartbeats after which a process loses its waiting attempts, and its running ones. */
const MISSED_TO_CLOSE = 5;
const MISSED_TO_KILL = 30;
/** The delay of a kill that may interrupt a task that delays no other task. */
const UNCERTAIN_KILL_MS = 300_000;
/** The time that other attempts have to finish while a held attempt waits for the termination of their process. */
const DRAIN_MS = 300_000;
/** The time that the leftovers of a successful attempt have to finish after the grace period. They may be permanent. */
const LEFTOVERS_MS = 300_000;
const LEFTOVERS_HINT = "await it, or start permanent helpers in onStartup";

export interface Exit {
  /** True if the supervisor ended the process. */
  intended: boolean;
  reason: string;
  /** The stack trace of an uncaught error. */
  details: string;
  /** The spans that the process did not end. */
  lostSpans: LostSpan[];
}

export interface ProcessListener {
  ready(description: Description): void;
  report(key: string, report: Report): void;
  transfer(event: TransferEvent): void;
  output(event: OutputEvent): void;
  /** No code of the attempt is running any more. */
  end(key: string, end: End, start: Start): void;
  /** The process has stopped or resumed accepting attempts, or responding. */
  change(): void;
  exit(exit: Exit): void;
}

export class HandlerProcess {
  /** Resolves when the process has been reaped and all its attempts have ended. */
  readonly closed: Promise<void>;
  /** The versions of the workflows that the process has loaded. Unset while it starts. */
  versions: Description["versions"];
  /** True if the process has loaded an SDK that transfers large values. */
  hasTransfers = false;
  /** The number of decisions among the attempts. */
  decisions = 0;
  readonly #child: ChildProcess;
  readonly #listener: ProcessListener;
  readonly #killGraceMs: number;
  readonly #shutdownTimeoutMs: number;
  #attempts = new Map<string, Attempt>();
  #state: "starting" | "ready" | "ending" = "starting";
  /** A time on the lease clock. Older subprocesses, such as the compiler of tsx, were not started by an attempt. */
  #readyAt = 0;
  #stopping = 0;
  readonly #tasksMax: number;
  /** The number of attempts that were ever assigned, and of those that started. */
  #assigned = 0;
  #started = 0;
  /** Counted instead of timed, so that a suspension of the whole worker does not look like a blocked loop. */
  #missedHeartbeats = 0;
  /** Set once the watchdog has closed the process. */
  #lastTicket: number | undefined;
  #isBlocked = false;
  #isRetired = false;
  #isKilled = false;
  #hasSpans = false;
  /** Times on the lease clock, from which the deadline of the watchdog follows. */
  #deadline: number | null = null;
  #toleranceStart = -Infinity;
  #toleranceMs = 0;
  /** The attempts that have yet to be sent. Those of one response share a command. */
  #unsent: Start[] = [];
  /** Set when the supervisor ends the process: the outcome of attempts that have no other reason to stop. */
  #killed: Outcome | undefined;
  #crash: { message: string; details: string } | undefined;

  constructor(options: ProcessOptions, listener: ProcessListener) {
    this.#listener = listener;
    this.#killGraceMs = options.killGraceMs;
    this.#shutdownTimeoutMs = options.shutdownTimeoutMs;
    this.#tasksMax = options.tasksMax;
    const child = spawnHandler(options);
    this.#child = child;
    // A broken pipe means that the process has died, which `close` reports.
    for (const fd of Object.values(FD)) this.#pipe(fd)?.on("error", () => undefined);
    const events = this.#pipe(FD.events);
    if (events) readEvents(events, (event) => this.#receive(event));
    const lifeline = this.#pipe(FD.lifeline);
    if (lifeline) readMessages<Snapshot>(lifeline, (snapshot) => this.#onSnapshot(snapshot));
    child.on("error", ({ message }) => (this.#crash = { message, details: "" }));
    const stallTimer = setInterval(() => this.#checkStall(), HEARTBEAT_MS);
    child.on("close", () => clearInterval(stallTimer));
    child.on("exit", () => {
      this.#state = "ending";
      if (child.pid) killGroup(child.pid);
    });
    // `close` follows the last event, so results that were written before a crash are kept.
    this.closed = new Promise((resolve) =>
      child.on("close", (code, signal) => resolve(this.#close(code, signal))),
    );
  }

  get load(): number {
    return this.#attempts.size;
  }

  get isResponsive(): boolean {
    return this.#missedHeartbeats < MISSED_TO_AVOID;
  }

  get isStarting(): boolean {
    return this.#state === "starting";
  }

  /** True if the process will never accept another attempt. */
  get isRetired(): boolean {
    return this.#isRetired;
  }

  /** True if `kill` has been called. */
  get isKilled(): boolean {
    return this.#isKilled;
  }

  /** The disconnect tolerance of the running attempt. It is 0 in a process that can run more than one. */
  get toleranceMs(): number {
    return this.load > 0 ? this.#toleranceMs : 0;
  }

  get isUnused(): boolean {
    return this.#assigned === 0;
  }

  /** The number of further attempts that the process accepts. It is 0 while one is being stopped, which may require a kill. */
  get capacity(): number {
    return this.#state === "ready" && this.#stopping === 0 && !this.#isRetired
      ? this.#tasksMax - this.#assigned
      : 0;
  }

  retire(): void {
    this.#isRetired = true;
  }

  /** Passes an incident to the application's Sentry client. */
  report(incident: Incident): void {
    this.#send({ type: "incident", incident });
  }

  /** Passes the spans of another process to the application's tracer. */
  reportSpans(spans: LostSpan[]): void {
    this.#send({ type: "spans", spans });
  }

  start(key: string, start: Start): void {
    if (!this.hasTransfers && hasReference(start))
      return this.#listener.end(key, declineReferences(start), start);
    this.#attempts.set(key, { start, timers: {} });
    if (start.workflow) this.decisions++;
    if (++this.#assigned >= this.#tasksMax) this.retire();
    if (start.disconnect_tolerance_ms && this.#tasksMax === 1) {
      this.#toleranceMs = start.disconnect_tolerance_ms;
      this.#updateWatchdog();
    }
    // The next request is written first, so that the leader processes it while these attempts run.
    if (this.#unsent.push(start) === 1) setImmediate(() => this.#sendStarts());
  }

  /** Aborts the attempt's signal, and kills the process if the attempt has not ended after the grace period. */
  stop(key: string, reason: StopReason): void {
    const attempt = this.#attempts.get(key);
    if (!attempt || (this.#state === "ending" && !attempt.held)) return;
    if (!attempt.stop) {
      attempt.stop = reason;
      this.#stopping++;
      this.#send({ type: "abort", key, reason });
      // If the loop is known to be blocked, the process may be killed before another delay has passed.
      if (this.#isBlocked) this.#probe(attempt);
      else attempt.timers.probe = startTimer(BLOCKED_MS, () => this.#probe(attempt));
      this.#listener.change();
    }
    // A shutdown has its own deadline, so it also shortens a grace period that has already begun.
    const isWorkerStopping = reason === "released" || reason === "lost";
    const graceMs = (isWorkerStopping ? undefined : attempt.start.stop_grace_ms) ?? this.#killGraceMs;
    const killAt = performance.now() + graceMs;
    if (killAt >= (attempt.killAt ?? Infinity)) return;
    attempt.killAt = killAt;
    attempt.timers.kill?.();
    attempt.timers.kill = startTimer(graceMs, () => {
      if (attempt.hasLeftovers && !isWorkerStopping && !this.#mayEvict) {
        attempt.killAt = undefined;
        this.#hold(attempt, { outcome: reason });
        return this.#drain(attempt);
      }
      // Logging can block, so it must not precede the kill.
      const message = `the handler process was killed because a task of the kind ${attempt.start.kind} did not stop`;
      this.kill(
        isWorkerStopping
          ? { outcome: "released" }
          : { outcome: "released", isolate: true, error: { message } },
      );
      log(
        "warning",
        `killed handler process ${this.#child.pid}: ${attempt.start.kind} ${key} or work that it started did not stop in time (${attempt.stop})`,
      );
    });
  }

  stopAll(reason: StopReason): void {
    for (const key of this.#attempts.keys()) this.stop(key, reason);
  }

  kill(outcome: Outcome): void {
    this.#isKilled = true;
    // After `exit`, the process ID may belong to another process.
    if (this.#child.exitCode !== null || this.#child.signalCode !== null) return;
    this.#killed ??= outcome;
    this.#state = "ending";
    if (this.#child.pid) killGroup(this.#child.pid);
  }

  /** Lets a process without running handlers run its shutdown hooks, and kills it after `timeoutMs`. A later call can shorten that time. */
  async exit(timeoutMs: number): Promise<void> {
    if (this.isStarting || !this.#onlyAwaitsExit()) this.kill({ outcome: "released" });
    if (this.#state === "ready") {
      if (this.load === 0) this.setDeadline(null);
      this.#state = "ending";
      this.#killed = { outcome: "released" };
      this.#send({ type: "exit" });
    }
    const cancel = startTimer(timeoutMs, () => {
      this.kill({ outcome: "released" });
      log("warning", `killed handler process ${this.#child.pid}: it did not exit in time`);
    });
    await this.closed;
    cancel();
  }

  /** Sets the time on the lease clock at which the process kills itself, unless a disconnect tolerance ends later. */
  setDeadline(deadline: number | null): void {
    this.#deadline = deadline;
    this.#updateWatchdog();
  }

  /** Sets the time on the lease clock from which a disconnect tolerance counts. */
  setToleranceStart(time: number): void {
    this.#toleranceStart = time;
    if (this.toleranceMs > 0) this.#updateWatchdog();
  }

  #updateWatchdog(): void {
    if (this.#state === "ending" && this.load === 0) return;
    const { toleranceMs } = this;
    this.#sendToWatchdog(
      toleranceMs > 0 ? Math.max(this.#deadline ?? 0, this.#toleranceStart + toleranceMs) : this.#deadline,
    );
  }

  /** Finds out whether the attempt exceeded its time limit because another task blocks the event loop. */
  #probe(attempt: Attempt): void {
    // The outcome must not depend on how long a killed process takes to exit.
    if (this.#state === "ending") return;
    this.#isBlocked = true;
    if (!attempt.stop || !isTimeout(attempt.stop)) return;
    attempt.blocked = { by: this.#started > 1 ? "unknown" : "itself" };
    this.#sendToWatchdog("identify");
  }

  #checkStall(): void {
    if (this.#state !== "ready") return;
    if (++this.#missedHeartbeats === MISSED_TO_AVOID) this.#listener.change();
    if (this.#missedHeartbeats <= MISSED_TO_CLOSE) return;
    if (this.load > this.#running()) {
      this.#replace("its event loop is blocked");
      this.#sendToWatchdog("close");
    } else if (this.#missedHeartbeats >= MISSED_TO_KILL) {
      this.#sendToWatchdog(this.#missedHeartbeats === MISSED_TO_KILL ? "identify" : "sample");
    }
  }

  #onSnapshot({ running, last }: Snapshot): void {
    if (this.#state !== "ready") return;
    this.#lastTicket ??= last;
    // If a `started` event is still in the other pipe, the next probe takes back the waiting attempts.
    const isClosed = this.#lastTicket === ticketOf(this.#started);
    for (const [key, attempt] of this.#attempts) {
      const { ticket, blocked, start } = attempt;
      if (ticket === undefined && isClosed) this.#end(key, attempt, { outcome: "declined" });
      if (blocked && blocked.stack === undefined && running !== 0 && !start.isolate)
        blocked.by = ticket === running ? "itself" : "other";
    }
    if (this.#missedHeartbeats > MISSED_TO_KILL) this.#releaseNeighbors(running);
  }

  /** Kills the process if the code that blocks its event loop delays another running attempt. */
  #releaseNeighbors(blocker: number): void {
    // A stopped attempt has its own kill deadline.
    if (this.#started === 1 || this.#stopping > 0) return;
    const running = [...this.#attempts.values()].filter(({ ticket }) => ticket !== undefined);
    if (running.every(({ ticket }) => ticket === blocker)) return;
    if (!this.#mayEvict)
      return this.#replace("its event loop is blocked; cancel the blocking task to stop it");
    const isUncertain = blocker === 0 && running.length === 1;
    if (isUncertain && this.#missedHeartbeats * HEARTBEAT_MS <= UNCERTAIN_KILL_MS) return;
    const kind = running.find(({ ticket }) => ticket === blocker)?.start.kind;
    this.#evict(`${kind ? `a task of the kind ${kind}` : "unidentified code"} blocked the event loop`);
  }

  get #mayEvict(): boolean {
    return [...this.#attempts.values()].every(survivesKill);
  }

  /** Kills the process if its running tasks can be repeated. They then run in isolation, without using up a retry. */
  #evict(cause: string): void {
    if (this.#state !== "ready" || !this.#mayEvict) return;
    const message = `the handler process was killed because ${cause}`;
    this.kill({ outcome: "released", isolate: true, error: { message } });
    log("warning", `killed handler process ${this.#child.pid}: ${cause}`);
  }

  #replace(reason: string): void {
    if (this.#isRetired) return;
    log("info", `replacing handler process ${this.#child.pid}: ${reason}`);
    this.retire();
    this.#listener.change();
  }

  #running(): number {
    return [...this.#attempts.values()].filter(({ startedMs }) => startedMs !== undefined).length;
  }

  #sendToWatchdog(command: WatchdogCommand): void {
    const lifeline = this.#pipe(FD.lifeline);
    // Deadlines must not accumulate while the process is frozen.
    if (lifeline?.writableLength === 0) lifeline.write(`${JSON.stringify(command)}\n`);
  }

  #pipe(fd: number): Duplex | undefined {
    // `stdio` is missing if the process could not be created.
    return (this.#child.stdio as unknown as Duplex[] | undefined)?.[fd];
  }

  #sendStarts(): void {
    if (this.#unsent.length > 0) this.#send({ type: "start", starts: this.#unsent.splice(0) });
  }

  #send(command: Command): void {
    // A command must not overtake the start of its attempt.
    this.#sendStarts();
    this.#pipe(FD.commands)?.write(`${JSON.stringify(command)}\n`);
  }

  #receive(event: Event): void {
    if (event.type === "ready") {
      if (this.#state !== "starting") return;
      this.#state = "ready";
      this.#readyAt = leaseClockMs();
      this.versions = event.description.versions ?? {};
      this.hasTransfers = event.description.hasTransfers ?? false;
      this.#hasSpans = event.description.hasSpans ?? false;
      return this.#listener.ready(event.description);
    }
    if (event.type === "crash") {
      this.#crash = event;
      return;
    }
    if (event.type === "retire") return this.#replace(event.reason);
    // A series of synchronous handlers delays the heartbeat, but makes progress.
    if (
      event.type === "heartbeat" ||
      event.type === "started" ||
      event.type === "end" ||
      event.type === "value"
    ) {
      const { isResponsive } = this;
      this.#missedHeartbeats = 0;
      if (!isResponsive) this.#listener.change();
    }
    if (event.type === "heartbeat") {
      this.#attempts = renewed(this.#attempts);
      return;
    }
    if (event.type === "blocked") {
      for (const [key, attempt] of this.#attempts) {
        // The first response counts.
        if (!event.key || !attempt.blocked || attempt.blocked.stack !== undefined) continue;
        attempt.blocked = { by: key === event.key ? "itself" : "other", stack: event.stack };
      }
      return;
    }
    if (event.type === "aborted" || event.type === "end") this.#isBlocked = false;
    const { key } = event;
    const attempt = this.#attempts.get(key);
    // A handler can leave a timer behind that reports progress after the end.
    if (!attempt) return;
    if (event.type === "download") {
      attempt.hasDownloads = true;
      if (event.isRunning) attempt.timeouts?.pause();
      else attempt.timeouts?.resume();
    }
    if (event.type === "download" || event.type === "value") return this.#listener.transfer(event);
    if (event.type === "log") return noteLog(attempt, event.text);
    if (event.type === "output") {
      if (event.channel === "log") noteLog(attempt, event.text);
      return this.#listener.output(event);
    }
    if (event.type === "aborted" || event.type === "held" || event.type === "end")
      attempt.hasSpanEnded = true;
    if (event.type === "aborted") {
      attempt.timers.probe?.();
      if (attempt.blocked?.stack === undefined) attempt.blocked = undefined;
      return;
    }
    if (event.type === "held") {
      attempt.hasLeftovers = true;
      // A stopped attempt has its own kill deadline.
      if (!attempt.stop) this.#awaitLeftovers(key, attempt, event.outcome);
      return;
    }
    if (event.type === "end") {
      attempt.hasLeftovers = false;
      attempt.timers.probe?.();
      if (attempt.stop && attempt.startedMs !== undefined)
        void this.#endAfterSubprocesses(key, attempt, event.outcome);
      else this.#finish(key, attempt, event.outcome);
      return;
    }
    if (event.type === "started") {
      attempt.startedMs = Date.now();
      attempt.ticket = ticketOf(++this.#started);
      attempt.timeouts = Timeouts.start(attempt.start, (reason) => this.stop(key, reason));
    } else {
      attempt.checkpoint = event.report.checkpoint ?? attempt.checkpoint;
      attempt.timeouts?.noteProgress();
      this.#listener.report(key, event.report);
    }
  }

  /**
   * A stopped handler can settle while its subprocess still runs, which must not overlap with the next attempt.
   * If a subprocess remains, the attempt's kill timer ends the process group, and `#close` reports the end.
   */
  async #endAfterSubprocesses(key: string, attempt: Attempt, outcome: Outcome): Promise<void> {
    const isHeld = (): boolean => this.#state === "ready";
    while (isHeld() && (await hasSubprocesses(this.#child.pid as number, this.#readyAt)))
      await sleep(SUBPROCESS_CHECK_MS);
    if (isHeld()) this.#finish(key, attempt, outcome);
  }

  /** Ends an attempt that has no known leftovers. If its process exits anyway, waiting for that also covers unknown ones. */
  #finish(key: string, attempt: Attempt, outcome: Outcome): void {
    // A process that is already exiting keeps its attempts, and so the lease, until it is gone.
    if (attempt.awaitsExit && this.#state === "ending") return;
    if (this.#tasksMax > 1 || !mayOverlap(attempt.start, outcomeOf(attempt, outcome)))
      return this.#end(key, attempt, outcome);
    this.#hold(attempt, outcome);
    attempt.awaitsExit = true;
    this.#exitIfDrained();
  }

  #hold(attempt: Attempt, outcome: Outcome): void {
    attempt.held = outcomeOf(attempt, outcome);
    attempt.timeouts?.cancel();
  }

  /** Gives leftovers the grace period to finish, and those of a success more time within the attempt's timeout. */
  #awaitLeftovers(key: string, attempt: Attempt, outcome: Outcome): void {
    const { start, timers, startedMs = Date.now() } = attempt;
    this.#hold(attempt, outcome);
    timers.hold = startTimer(start.stop_grace_ms ?? this.#killGraceMs, () => {
      const leftMs = startedMs + (start.run_timeout_ms ?? Infinity) - Date.now();
      if (outcome.outcome !== "succeeded" || leftMs <= 0) return this.#drain(attempt);
      timers.hold = startTimer(Math.min(leftMs, LEFTOVERS_MS), () => this.#drain(attempt));
      const message = "the handler has returned; waiting for a promise or a thread that it left running";
      this.#listener.report(key, { message });
      log("warning", `${start.kind} ${key}: ${message}; ${LEFTOVERS_HINT}`);
    });
  }

  /** Terminates the process of a held attempt after its other attempts. */
  #drain(attempt: Attempt): void {
    const cause = `a task of the kind ${attempt.start.kind} left a promise, a thread or a subprocess running`;
    attempt.timers.hold?.();
    attempt.timers.hold = startTimer(DRAIN_MS, () => this.#evict(cause));
    attempt.awaitsExit = true;
    this.#replace(`${cause}; ${LEFTOVERS_HINT}`);
    this.#exitIfDrained();
  }

  #onlyAwaitsExit(): boolean {
    for (const { awaitsExit } of this.#attempts.values()) if (!awaitsExit) return false;
    return true;
  }

  #exitIfDrained(): void {
    if (this.#state === "ready" && this.load > 0 && this.#onlyAwaitsExit())
      void this.exit(this.#shutdownTimeoutMs + this.#killGraceMs);
  }

  #end(key: string, attempt: Attempt, outcome: Outcome): void {
    const { start, stop, timers } = attempt;
    this.#attempts.delete(key);
    if (start.workflow) this.decisions--;
    attempt.timeouts?.cancel();
    timers.probe?.();
    timers.kill?.();
    timers.hold?.();
    if (stop) this.#stopping--;
    this.#listener.end(key, endOf(attempt, outcome), start);
    if (this.#isRetired) this.#exitIfDrained();
  }

  #close(code: number | null, signal: string | null): void {
    this.#state = "ending";
    const crash = signal ? undefined : this.#crash;
    const status = signal ? `killed by ${signal}` : `exit code ${code}`;
    // Every reader can see this message, so the text of an uncaught error is only logged.
    const crashed: Outcome = {
      // Even a task that has finished can cause a crash, so only the sole task of a process is known to be at fault.
      outcome: this.#started === 1 ? "lost" : "released",
      isolate: true,
      error: { message: `the handler process died: ${crash ? "uncaught error" : status}` },
    };
    const natural = this.#killed ?? crashed;
    const lostSpans = this.#hasSpans
      ? [...this.#attempts.values()].flatMap((each) => lostSpanOf(each, natural) ?? [])
      : [];
    for (const [key, attempt] of this.#attempts) this.#end(key, attempt, natural);
    this.#listener.exit({
      intended: this.#killed !== undefined,
      reason: crash?.message ?? status,
      details: crash?.details ?? "",
      lostSpans,
    });
  }
}
