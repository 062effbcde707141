// Starts, replaces and terminates the handler processes of a pool, and bounds their number.

import type { Description } from "../runtime.js";
import { backoffMs } from "../time.js";
import { log } from "./log.js";
import { HandlerProcess, type ProcessListener, type ProcessOptions } from "./process.js";

const RESTART_FIRST_MS = 100;
const RESTART_MS_MAX = 5000;
/** Bounds the memory of isolated and retired processes if the concurrency is high. */
const EXTRA_PROCESSES_MAX = 16;
/** An isolated process exits after this time without work. */
const IDLE_MS = 30_000;
/** A lock can also be held briefly, so an error about one must recur to show that the app cannot run twice. */
const LOCK_ERROR = /(\b|_)E?LOCK(ED|FILE)?\b/i;
const LOCK_RETRIES = 2;

export interface PoolOptions extends ProcessOptions {
  processes: number;
  concurrency: number;
  /** Also the time that the shutdown hooks of a retired process have. */
  shutdownTimeoutMs: number;
}

type Role = "shared" | "isolated";

interface Member {
  process: HandlerProcess;
  role: Role;
  usedAt: number;
  isExiting: boolean;
}

type Listener = Pick<ProcessListener, "report" | "end" | "change">;

export class Processes {
  /** The deadline for the watchdogs of new processes. */
  deadline: number | null = null;
  readonly #options: PoolOptions;
  readonly #listener: Listener;
  #members: Member[] = [];
  /** For each role, the number of processes that failed in a row, and the earliest time of the next start. */
  readonly #restarts = { shared: { failures: 0, at: 0 }, isolated: { failures: 0, at: 0 } };
  #extrasMax: number;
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

  /** The limit on processes beyond `--processes`. It is 0 if the app has proved unable to run twice. */
  get extrasMax(): number {
    return this.#extrasMax;
  }

  get isFull(): boolean {
    return this.#members.length >= this.#options.processes + this.#extrasMax;
  }

  isFailing(role: Role): boolean {
    return this.#restarts[role].failures > 0;
  }

  mayLaunch(role: Role): boolean {
    return !this.isFull && performance.now() >= this.#restarts[role].at;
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
      const needed = this.#extrasMax === 0 ? 0 : processes;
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
    const process = new HandlerProcess(this.#options, {
      ready: (description) => {
        isLoaded = true;
        first?.resolve(description);
        if (role === "shared" && this.#reload && !this.#reload.outdated.has(process)) {
          for (const old of this.#reload.outdated) old.retire();
          this.#reload.onLoaded(description);
          this.#reload = undefined;
        }
        this.#listener.change();
      },
      report: this.#listener.report,
      end: (key, end, start) => {
        const hasSettled = end.outcome === "succeeded" || end.outcome === "failed";
        if (hasSettled) this.#restarts[role].failures = 0;
        // A stopped handler is likely to have left work behind.
        else if (role === "isolated") process.retire();
        this.#listener.end(key, end, start);
        if (role === "isolated" || process.isRetired || !hasSettled) this.#listener.change();
      },
      change: this.#listener.change,
      exit: ({ intended, reason, details }) => {
        this.#members = this.#members.filter((other) => other !== member);
        // The stack trace starts with the reason.
        const problem = isLoaded
          ? `a handler process died: ${reason}`
          : `cannot load ${this.#options.target}: ${details || reason}`;
        if (first && !isLoaded) return first.reject(new Error(problem));
        if (!intended) this.#onFailure(member, problem, isLoaded);
        this.#listener.change();
      },
    });
    const member: Member = { process, role, usedAt: performance.now(), isExiting: false };
    process.setDeadline(this.deadline);
    this.#members.push(member);
  }

  #onFailure({ process, role }: Member, problem: string, isLoaded: boolean): void {
    log("error", problem);
    const isUnused = process.lastKind === undefined;
    const isExclusive =
      problem.includes("EADDRINUSE") ||
      (LOCK_ERROR.test(problem) &&
        this.#restarts[role].failures >= LOCK_RETRIES &&
        this.#members.some((other) => !other.process.isStarting));
    if (isUnused && isExclusive && this.#options.processes === 1 && this.#extrasMax > 0) {
      log("warning", "the app holds a fixed port or a lock, so its processes will run one after another");
      this.#extrasMax = 0;
      return;
    }
    if (!isLoaded && role === "shared" && this.#reload)
      log("warning", "the reload will be retried; the old processes keep running");
    // A task that crashes its own process must not delay the other isolated tasks.
    if (role === "isolated" && !isUnused) return;
    const restart = this.#restarts[role];
    restart.at = performance.now() + backoffMs(++restart.failures, RESTART_FIRST_MS, RESTART_MS_MAX);
  }
}
