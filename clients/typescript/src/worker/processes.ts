// Starts, replaces and terminates the handler processes of a pool, and bounds their number.

import type { Description } from "../runtime.js";
import type { LostSpan } from "../span.js";
import { backoffMs } from "../time.js";
import { isCodeError } from "./load.js";
import { log } from "./log.js";
import { HandlerProcess, type ProcessListener } from "./process.js";
import type { ProcessOptions } from "./spawn.js";

const RESTART_FIRST_MS = 100;
const RESTART_MS_MAX = 5000;
/** Bounds the memory of isolated and retired processes if the concurrency is high. */
const EXTRA_PROCESSES_MAX = 16;
/** An isolated process whose attempt was declined or canceled waits this long for another one. */
const IDLE_MS = 30_000;
/** A copy of the app counts as stuck if it loads for this time plus a multiple of the time that the last one needed. */
const LOAD_SLACK_MS = 30_000;
const LOAD_FACTOR = 4;
/** An error can be temporary, so it must recur to suggest that the app cannot run twice. */
const LOAD_RETRIES = 2;
/** Isolated attempts fail instead of waiting once their processes have failed to start for this time. */
const UNLOADABLE_MS = 300_000;
/** A longer pause between two failures starts a new series, because the app may have been fixed. */
const FAILURE_GAP_MS = 120_000;
/** The time for which processes take turns before an extra one is tried again. */
const SERIAL_MS = 300_000;
/** Bounds the spans that accumulate while no process is ready. The oldest are dropped first. */
const LOST_SPANS_MAX = 4096;
const LOCK_ERROR = /(\b|_)E?LOCK(ED|FILE)?\b/i;

export interface PoolOptions extends ProcessOptions {
  processes: number;
  concurrency: number;
  /** The bound of the histories that the supervisor retains. */
  cacheBytesMax: number;
}

type Role = "shared" | "isolated";

interface Member {
  process: HandlerProcess;
  role: Role;
  usedAt: number;
  isExiting: boolean;
  isStuck?: boolean;
}

type Listener = Pick<ProcessListener, "report" | "transfer" | "output" | "end" | "change">;

export class Processes {
  /** The deadline for the watchdogs of new processes. */
  deadline: number | null = null;
  /** The time from which the watchdogs of new processes count a disconnect tolerance. */
  toleranceStart = -Infinity;
  /** The spans of dead processes, which have yet to be passed to another one. */
  lostSpans: LostSpan[] = [];
  readonly #options: PoolOptions;
  readonly #listener: Listener;
  #members: Member[] = [];
  /** For each role, the number of processes that failed in a row, and the earliest time of the next start. */
  readonly #restarts = { shared: { failures: 0, at: 0 }, isolated: { failures: 0, at: 0 } };
  readonly #extrasMax: number;
  #serialUntil = 0;
  #loadMs = 0;
  /** The times of the first and the latest failure in a series of isolated processes. */
  readonly #unloadable = { from: 0, to: 0 };
  /** The processes that keep working until a new one has loaded the app. */
  #reload: { outdated: Set<HandlerProcess>; onLoaded(description: Description): void } | undefined;

  constructor(options: PoolOptions, listener: Listener) {
    const { processes, concurrency } = (this.#options = options);
    this.#listener = listener;
    this.#extrasMax = Math.max(Math.min(processes * concurrency, EXTRA_PROCESSES_MAX), processes);
  }

  get members(): readonly Member[] {
    return this.#members;
  }

  /** The limit on processes beyond `--processes`. It is 0 while the app seems unable to run twice. */
  get extrasMax(): number {
    return performance.now() < this.#serialUntil ? 0 : this.#extrasMax;
  }

  get isFull(): boolean {
    return this.#members.length >= this.#options.processes + this.extrasMax;
  }

  isFailing(role: Role): boolean {
    return this.#restarts[role].failures > 0;
  }

  /** True if isolated processes have failed to start for so long that waiting for one is pointless. */
  get isUnloadable(): boolean {
    const { from, to } = this.#unloadable;
    return this.isFailing("isolated") && to - from > UNLOADABLE_MS && this.isBackingOff("isolated");
  }

  isBackingOff(role: Role): boolean {
    return performance.now() < this.#restarts[role].at;
  }

  mayLaunch(role: Role): boolean {
    return !this.isFull && !this.isBackingOff(role);
  }

  /** Returns the processes of a role that are not retired. */
  active(role: Role): HandlerProcess[] {
    return this.#members.flatMap((member) =>
      member.role === role && !member.process.isRetired ? member.process : [],
    );
  }

  reload(onLoaded: (description: Description) => void): void {
    this.#reload = { outdated: new Set(this.#members.map(({ process }) => process)), onLoaded };
  }

  /** Starts missing shared processes, and terminates unneeded ones. Returns false if it must be called again later. */
  maintain(): boolean {
    const { processes, shutdownTimeoutMs, killGraceMs } = this.#options;
    const outdated = this.#reload?.outdated;
    let missing = processes - this.active("shared").filter((process) => !outdated?.has(process)).length;
    for (; missing > 0 && this.mayLaunch("shared"); missing--) this.launch("shared");
    // Outdated processes can themselves occupy the room that their successors need.
    if (missing === processes && this.isFull) {
      const needed = this.extrasMax === 0 ? 0 : processes;
      for (const process of [...this.active("shared").slice(needed), ...this.active("isolated")])
        if (outdated?.has(process)) process.retire();
    }

    const now = performance.now();
    let excess = this.isFull ? missing : 0;
    for (const member of this.#members) {
      const { process, role } = member;
      if (process.load > 0 || process.isStarting) member.usedAt = now;
      else if (role === "isolated" && (excess-- > 0 || now - member.usedAt > IDLE_MS)) process.retire();
      if (process.isRetired && process.load === 0 && !member.isExiting) {
        member.isExiting = true;
        void process.exit(shutdownTimeoutMs + killGraceMs);
      }
    }
    return missing === 0 && this.#members.length === processes;
  }

  /** `first` is set for the initial processes. */
  launch(role: Role, first?: { resolve(description: Description): void; reject(error: Error): void }): void {
    let isLoaded = false;
    const launchedAt = performance.now();
    // A second copy of the app can wait forever for a resource of the first.
    const onStuck = (): void => {
      member.isStuck = role === "isolated" && this.#members.length > this.#options.processes;
      if (member.isStuck) process.kill({ outcome: "released" });
    };
    const loadTimer = setTimeout(onStuck, LOAD_SLACK_MS + LOAD_FACTOR * this.#loadMs);
    const options = role === "isolated" ? { ...this.#options, tasksMax: 1 } : this.#options;
    const process = new HandlerProcess(options, {
      ready: (description) => {
        isLoaded = true;
        clearTimeout(loadTimer);
        this.#loadMs = performance.now() - launchedAt;
        first?.resolve(description);
        if (role === "shared" && this.#reload && !this.#reload.outdated.has(process)) {
          for (const old of this.#reload.outdated) old.retire();
          this.#reload.onLoaded(description);
          this.#reload = undefined;
        }
        this.#listener.change();
      },
      report: this.#listener.report,
      transfer: this.#listener.transfer,
      output: this.#listener.output,
      end: (key, end, start) => {
        const hasSettled = end.outcome === "succeeded" || end.outcome === "failed";
        if (hasSettled || role === "isolated") this.#restarts[role].failures = 0;
        this.#listener.end(key, end, start);
        if (process.isRetired || !hasSettled) this.#listener.change();
      },
      change: this.#listener.change,
      exit: ({ intended, reason, details, lostSpans }) => {
        clearTimeout(loadTimer);
        this.lostSpans = [...this.lostSpans, ...lostSpans].slice(-LOST_SPANS_MAX);
        this.#members = this.#members.filter((other) => other !== member);
        // The stack trace starts with the reason.
        const problem = isLoaded
          ? `a handler process died: ${reason}`
          : `cannot load ${this.#options.target}: ${member.isStuck ? "it did not start in time" : details || reason}`;
        if (first && !isLoaded) return first.reject(new Error(problem));
        if (!intended || member.isStuck) this.#onFailure(member, problem, isLoaded);
        this.#listener.change();
      },
    });
    const member: Member = { process, role, usedAt: performance.now(), isExiting: false };
    process.setDeadline(this.deadline);
    process.setToleranceStart(this.toleranceStart);
    this.#members.push(member);
  }

  /** Returns true if a process that failed to start may succeed in the place of a running one. */
  #needsRoom({ role, isStuck }: Member, problem: string): boolean {
    if (problem.includes("EADDRINUSE")) return true;
    if (!isStuck && this.#restarts[role].failures < LOAD_RETRIES) return false;
    const loaded = this.#members.filter(({ process }) => !process.isStarting);
    // An existing extra process makes room when it exits.
    if (loaded.length !== this.#options.processes) return false;
    // A working process must not be given up for a broken deployment.
    return LOCK_ERROR.test(problem) || (role === "isolated" && !this.#reload && !isCodeError(problem));
  }

  #onFailure(member: Member, problem: string, isLoaded: boolean): void {
    log("error", problem);
    const { role } = member;
    const { isUnused } = member.process;
    if (isUnused && this.extrasMax > 0 && this.#needsRoom(member, problem)) {
      log("warning", "another copy of the app cannot start, so its processes will take turns");
      this.#serialUntil = performance.now() + SERIAL_MS;
      return;
    }
    if (!isLoaded && role === "shared" && this.#reload)
      log("warning", "the reload will be retried; the old processes keep running");
    // A task that crashes its own process must not delay the other isolated tasks.
    if (role === "isolated" && !isUnused) return;
    if (role === "isolated") {
      const now = performance.now();
      const gapMs = FAILURE_GAP_MS + LOAD_FACTOR * this.#loadMs;
      if (!this.isFailing(role) || now - this.#unloadable.to > gapMs) this.#unloadable.from = now;
      this.#unloadable.to = now;
    }
    const restart = this.#restarts[role];
    restart.at = performance.now() + backoffMs(++restart.failures, RESTART_FIRST_MS, RESTART_MS_MAX);
  }
}
