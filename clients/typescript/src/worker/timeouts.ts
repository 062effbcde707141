// The run timeout and the progress timeout of an attempt, which downloads do not count toward.

import type { Start } from "../protocol.js";
import { startTimer } from "../time.js";

export class Timeouts {
  readonly #progressMs: number | undefined;
  readonly #onExpired: (reason: "timed_out" | "no_progress") => void;
  /** The remainder of the run timeout at `#resumedAt`. */
  #runMs: number | undefined;
  /** A time of `performance.now`. Unset while the timeouts do not run. */
  #resumedAt: number | undefined;
  #cancelRun: (() => void) | undefined;
  #cancelProgress: (() => void) | undefined;
  #isCancelled = false;

  /** Starts the timeouts of an attempt, if it has any. */
  static start(start: Start, onExpired: (reason: "timed_out" | "no_progress") => void): Timeouts | undefined {
    if (start.run_timeout_ms === undefined && start.progress_timeout_ms === undefined) return undefined;
    const timeouts = new Timeouts(start, onExpired);
    timeouts.resume();
    return timeouts;
  }

  private constructor(start: Start, onExpired: (reason: "timed_out" | "no_progress") => void) {
    this.#runMs = start.run_timeout_ms;
    this.#progressMs = start.progress_timeout_ms;
    this.#onExpired = onExpired;
  }

  noteProgress(): void {
    this.#cancelProgress?.();
    if (this.#progressMs !== undefined && this.#resumedAt !== undefined)
      this.#cancelProgress = startTimer(this.#progressMs, () => this.#onExpired("no_progress"));
  }

  pause(): void {
    this.#cancelRun?.();
    this.#cancelProgress?.();
    if (this.#runMs !== undefined && this.#resumedAt !== undefined)
      this.#runMs = Math.max(this.#runMs - (performance.now() - this.#resumedAt), 0);
    this.#resumedAt = undefined;
  }

  resume(): void {
    if (this.#isCancelled || this.#resumedAt !== undefined) return;
    this.#resumedAt = performance.now();
    if (this.#runMs !== undefined)
      this.#cancelRun = startTimer(this.#runMs, () => this.#onExpired("timed_out"));
    this.noteProgress();
  }

  cancel(): void {
    this.pause();
    this.#isCancelled = true;
  }
}
