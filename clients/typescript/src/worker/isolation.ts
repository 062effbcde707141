// The attempts that wait for a new process in which they run alone. They occupy slots, which bounds their number.

import { availableParallelism } from "node:os";

import type { End, Outcome, Start } from "../protocol.js";
import type { Processes } from "./processes.js";

/** Loading an app is CPU-bound. */
const STARTING_MAX = Math.max(availableParallelism(), 2);
/** An attempt is declined after the first time if all processes are busy, and after the second if one is starting. */
const BUSY_WAIT_MS = 2000;
const START_WAIT_MS = 30_000;
const DECLINED_DELAY_MS = 1000;

export class Isolation {
  readonly #processes: Processes;
  readonly #onEnd: (key: string, end: End) => void;
  /** Oldest first. */
  readonly #waiting = new Map<string, { start: Start; since: number }>();

  constructor(processes: Processes, onEnd: (key: string, end: End) => void) {
    this.#processes = processes;
    this.#onEnd = onEnd;
  }

  get size(): number {
    return this.#waiting.size;
  }

  add(key: string, start: Start): void {
    this.#waiting.set(key, { start, since: performance.now() });
  }

  decline(key: string, details?: Partial<Outcome>): void {
    const attempt = this.#waiting.get(key)?.start.attempt;
    this.#waiting.delete(key);
    if (attempt) this.#onEnd(key, { attempt, outcome: "declined", ...details });
  }

  declineAll(): void {
    for (const key of this.#waiting.keys()) this.decline(key);
  }

  /** Starts attempts in idle processes, starts processes for the others, and declines those that have waited for too long. */
  dispatch(): void {
    this.#assign();
    if (this.size === 0) return;
    const processes = this.#processes;
    const active = processes.active("isolated");
    const starting = active.filter(({ isStarting }) => isStarting).length;
    let count = Math.min(Math.min(this.size, STARTING_MAX) - starting, this.#processesMax - active.length);
    for (; count > 0 && processes.mayLaunch("isolated"); count--) processes.launch("isolated");
    const isSerial = processes.extrasMax === 0;
    const isRoomExpected = processes.members.some(
      ({ process, role }) => process.isRetired || role === "isolated",
    );
    // The room must not appear during a backoff, or a shared process would take it.
    if (isSerial && !isRoomExpected && !processes.isBackingOff("isolated"))
      processes.active("shared")[0]?.retire();

    const isFailing = processes.isFailing("isolated");
    let expected = isSerial || (this.#isProcessExpected && !isFailing) ? this.#processesMax : 0;
    const message = isFailing
      ? "the task must run alone, but the worker cannot start a process for it: see the worker's log"
      : "the task must run alone, and the worker has no process available";
    for (const [key, { since }] of this.#waiting) {
      if (processes.isUnloadable) {
        this.decline(key, { outcome: "failed", error: { message } });
        continue;
      }
      const waitedMs = performance.now() - since;
      if (waitedMs <= BUSY_WAIT_MS) break;
      if (expected-- <= 0 || waitedMs > START_WAIT_MS)
        this.decline(key, { retry_after_ms: DECLINED_DELAY_MS, error: { message } });
    }
  }

  get #processesMax(): number {
    return Math.max(this.#processes.extrasMax, 1);
  }

  /** True if an isolated process is starting, or if a process is about to make room for one. */
  get #isProcessExpected(): boolean {
    return this.#processes.members.some(({ process, role }) =>
      process.isRetired ? process.load === 0 : role === "isolated" && process.isStarting,
    );
  }

  #assign(): void {
    const idle = this.#processes.active("isolated").filter(({ capacity }) => capacity > 0);
    for (const [key, { start }] of this.#waiting) {
      const process = idle.pop();
      if (!process) return;
      this.#waiting.delete(key);
      process.start(key, start);
    }
  }
}
