import { log } from "./log.js";
import type { Pool } from "./pool.js";
import { LEASE_CHECK_MS, leaseClockMs } from "./system.js";

/** Handlers are killed a tenth of the lease early, within these bounds, to cover late timers and the time that a kill takes. */
const MARGIN_MS_MIN = 100;
const MARGIN_MS_MAX = 2000;

/** The worker's right to run attempts. */
export class Lease {
  readonly #pool: Pool;
  #deadline: number | undefined;
  #backstop = 0;
  /** The deadline and the backstop of the latest lease that the leader itself granted. Disconnect tolerances count from these. */
  #granted = { deadline: -Infinity, backstop: -Infinity };
  #timer: NodeJS.Timeout | undefined;
  /** The end of the first lease after an expiry. It is infinite until that lease is granted. */
  #recoveryEnd = -Infinity;

  constructor(pool: Pool) {
    this.#pool = pool;
  }

  /** True if the lease has recently expired, so the leader may cancel attempts because it has lost them. */
  get isRecovering(): boolean {
    return leaseClockMs() < this.#recoveryEnd;
  }

  /** Replaces the deadline. `sentAt` is a time on the lease clock. Returns false if the new lease has already expired. */
  renew(sentAt: number, leaseMs: number, isFromLeader: boolean): boolean {
    // A lease that expired during a suspension must not be revived before its timer has run.
    const now = leaseClockMs();
    this.#check(now);
    if (this.#recoveryEnd === Infinity) this.#recoveryEnd = now + leaseMs;
    const marginMs = Math.min(Math.max(leaseMs / 10, MARGIN_MS_MIN), MARGIN_MS_MAX);
    this.#deadline = sentAt + leaseMs - marginMs;
    // The watchdogs act between the supervisor's deadline and the real one. The gap saves an update for most renewals.
    const backstop = this.#deadline + marginMs / 2;
    const differs = (previous: number): boolean => Math.abs(backstop - previous) > marginMs / 4;
    if (isFromLeader) {
      this.#granted.deadline = this.#deadline;
      if (differs(this.#granted.backstop)) this.#pool.setToleranceStart((this.#granted.backstop = backstop));
    }
    if (!this.#check(now)) return false;
    if (differs(this.#backstop)) this.#pool.setDeadline((this.#backstop = backstop));
    return true;
  }

  close(): void {
    clearTimeout(this.#timer);
  }

  #check(now = leaseClockMs()): boolean {
    clearTimeout(this.#timer);
    if (this.#deadline !== undefined && now < this.#deadline) {
      this.#checkAfter(this.#deadline - now);
      return true;
    }
    const leftMs = this.#pool.expire(now - this.#granted.deadline);
    if (leftMs < Infinity) this.#checkAfter(leftMs);
    if (this.#deadline === undefined) return false;
    this.#deadline = undefined;
    this.#backstop = 0;
    this.#recoveryEnd = Infinity;
    this.#pool.setDeadline(null);
    if (leftMs < Infinity)
      log("warning", "the lease expired, but tasks with a disconnect tolerance keep running");
    return false;
  }

  #checkAfter(delayMs: number): void {
    this.#timer = setTimeout(() => this.#check(), Math.min(delayMs, LEASE_CHECK_MS));
  }
}
