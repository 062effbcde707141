// The worker's side of docs/reference/worker-protocol.md. Comments cite the rules of that page by number.

import { randomBytes } from "node:crypto";

import { type Connection, isTransient, RESPONSE_TIMEOUT_MS } from "../client/connection.js";
import type { Transfers } from "../client/transfers.js";
import { RequestError } from "../errors.js";
import { shorten } from "../json.js";
import {
  attemptKey,
  type End,
  type Report,
  SLOTS_MAX,
  type SyncResponse,
  type Versions,
} from "../protocol.js";
import { backoffMs } from "../time.js";
import type { Declaration } from "./declaration.js";
import { Lease } from "./lease.js";
import { Ledger, type Statement } from "./ledger.js";
import { log } from "./log.js";
import type { OutputEvent, TransferEvent } from "./messages.js";
import type { Pool, PoolListener } from "./pool.js";
import { OutputSender } from "./sender.js";
import type { Offer } from "./slots.js";
import { leaseClockMs } from "./system.js";
import { Uploads } from "./uploads.js";

const WAIT_MS_MAX = 2000;
/** The wait while progress keeps changing. It bounds both the delay of reports and the rate of requests. */
const PROGRESS_WAIT_MS = 250;
/** The time after a change of progress for which requests use `PROGRESS_WAIT_MS`. */
const PROGRESS_ACTIVE_MS = 2 * PROGRESS_WAIT_MS;
/** The progress of an attempt that ends within this time does not interrupt a waiting request. */
const PROGRESS_NOTICE_MS = 20;
/** Quick handlers end within this time, so their ends share a request and need not interrupt a waiting one. */
const LINGER_MS = 2;
/** Without a free slot, a request cannot fetch work, so it can wait longer for the first end. */
const BUSY_LINGER_MS = 20;
/** Fewer ends than this wait for those of the attempts that have just started, because a request costs as much as dozens of ends. */
const BATCH_ENDS = 64;
/** A request waits for work only if its ends are at most this large, because an interruption repeats them. */
const WAITING_ENDS_BYTES_MAX = 16 * 1024;
/** The pause after a response that did not acknowledge all ends, for example because the task log is full. */
const PAUSE_MS = 100;
const EARLY_PAUSE_MS = 20;
/** A transfer that ends within this time does not interrupt a waiting request. */
const TRANSFER_NOTICE_MS = 100;
/** The outcome of a start whose task has a lost attempt that is about to report a late success. */
const REPEATED = {
  outcome: "declined",
  retry_after_ms: 5000,
  error: { message: "the worker is still uploading the result of an earlier attempt" },
} as const;
const RETRY_FIRST_MS = 25;
const RETRY_MS_MAX = 1000;
/** The protocol's limits. */
const PROBLEMS_MAX = 8;
const PROBLEM_BYTES_MAX = 512;

export interface Identity {
  name: string;
  kinds: string[];
  labels: Record<string, string>;
  app?: Declaration | undefined;
}

/** The separate connections of a session, so that no kind of request delays another. */
export interface Connections {
  sync: Connection;
  output: Connection;
  transfers: Transfers;
}

export class Session implements PoolListener {
  /** Resolves when the worker has left the cluster. Rejects if the cluster rejects the worker before it has ever accepted it. */
  readonly finished: Promise<void>;
  /** Called when the last worker of another version of the app has gone. */
  onSoleVersion: () => void = () => undefined;
  readonly #connection: Connection;
  readonly #pool: Pool;
  #identity = "";
  #kinds = new Set<string>();
  readonly #id = randomBytes(16).toString("hex");
  readonly #path = `/v1/workers/${this.#id}/sync`;
  readonly #ledger = new Ledger();
  readonly #uploads: Uploads;
  readonly #sender: OutputSender;
  readonly #lease: Lease;
  #settle: (error?: Error) => void = () => undefined;
  /** Called when the cluster has accepted the current identity. */
  #onIdentified: (() => void) | undefined;
  #seq = 0;
  #phase: "waiting" | "requesting" | "lingering" | "pausing" | "closed" = "pausing";
  #timer: NodeJS.Timeout | undefined;
  #endTimer: NodeJS.Timeout | undefined;
  #transferTimer: NodeJS.Timeout | undefined;
  #progressTimer: NodeJS.Timeout | undefined;
  /** The time of the latest change of progress, according to `performance.now`. */
  #progressAt = -Infinity;
  /** The time at which the wait of the latest request ends, according to `performance.now`. */
  #waitEndsAt = 0;
  #immediate: NodeJS.Immediate | undefined;
  #offered: Offer = { slots: 0, decisionSlots: undefined };
  #offeredVersions: Versions | undefined;
  /** Unset until the first response. */
  #leaseMs: number | undefined;
  #failures = 0;
  #loggedError: string | undefined;
  #isLeaving = false;
  #hasOtherVersion = false;
  #problems: string[] = [];
  #relayProblem: string | undefined;

  constructor({ sync, output, transfers }: Connections, pool: Pool, identity: Identity) {
    this.#connection = sync;
    this.#sender = new OutputSender(output, this.#id, identity.name);
    this.#pool = pool;
    this.identify(identity);
    this.#uploads = new Uploads(transfers, pool.killGraceMs, (key, end) => this.#report(key, end));
    this.#lease = new Lease(pool);
    this.finished = new Promise(
      (resolve, reject) => (this.#settle = (error) => (error ? reject(error) : resolve())),
    );
    pool.listener = this;
    void this.#sync();
  }

  get running(): number {
    return this.#ledger.running;
  }

  /** The number of attempts that are running or whose ends are not acknowledged. */
  get unfinished(): number {
    return this.#ledger.running + this.#ledger.unacknowledged;
  }

  report(key: string, report: Report): void {
    if (!this.#ledger.report(key, report)) return;
    this.#progressAt = performance.now();
    // Interrupting a request that is almost due, or late, would only postpone the renewal of the lease.
    if (this.#phase === "waiting" && this.#progressAt + PROGRESS_WAIT_MS < this.#waitEndsAt)
      this.#progressTimer ??= setTimeout(() => void this.#sync(false), PROGRESS_NOTICE_MS);
  }

  transfer(event: TransferEvent): void {
    if (event.type === "value") this.#uploads.attach(event.key, event.position, event.content);
    else this.#setTransferring(event.key, event.isRunning);
  }

  output(event: OutputEvent): void {
    this.#sender.write(event);
  }

  end(key: string, end: End): void {
    end.output = this.#sender.end(key);
    if (!this.#uploads.begin(key, end)) return this.#report(key, end);
    this.#setTransferring(key, true);
    this.resize();
  }

  /** Ends the attempts whose values are still being uploaded. */
  releaseUploads(): void {
    this.#uploads.stopAll();
  }

  resize(): void {
    const { slots, decisionSlots } = this.#offer();
    const isResized = slots !== this.#offered.slots || decisionSlots !== this.#offered.decisionSlots;
    if (isResized || this.#pool.versions !== this.#offeredVersions) this.#interrupt();
  }

  /** Replaces the kinds and the labels, and removes the problems that were added. */
  identify(identity: Identity): void {
    this.#identity = JSON.stringify(identity).slice(1, -1);
    this.#kinds = new Set(identity.kinds);
    this.#problems = [];
    this.#interrupt();
  }

  /** Resolves when the cluster next accepts a request with the current identity. Only the latest call resolves. */
  identified(): Promise<void> {
    return new Promise((resolve) => (this.#onIdentified = resolve));
  }

  /** Adds a message that `taskd cluster status` prints while this worker is connected. */
  addProblem(message: string): void {
    const problem = shorten(message, PROBLEM_BYTES_MAX);
    this.#problems = [...this.#problems, problem].slice(0, PROBLEMS_MAX);
    this.#interrupt();
  }

  /** Sets or removes the problem of a relay process that cannot report it. The next request carries it. */
  setRelayProblem(message: string | undefined): void {
    this.#relayProblem = message && shorten(message, PROBLEM_BYTES_MAX);
  }

  /** Stops accepting attempts. `finished` resolves when the leader has stored all ends. */
  leave(): void {
    this.#isLeaving = true;
    this.#uploads.retryNow();
    this.#interrupt();
  }

  /** Sends the remaining output for a limited time, unless not even the ends could be reported. */
  flushOutput(): Promise<void> {
    return this.#sender.close(this.unfinished > 0 ? 0 : undefined);
  }

  close(error?: Error): void {
    this.#phase = "closed";
    this.#seq++;
    this.#clearTimers();
    this.#lease.close();
    this.#uploads.close();
    this.#settle(error);
  }

  get #isInterruptible(): boolean {
    return this.#phase === "waiting" || this.#phase === "lingering";
  }

  #offer(): Offer {
    const { slots, decisionSlots } = this.#pool.offer;
    const hasDecisionSlots =
      decisionSlots !== undefined &&
      Object.keys(this.#pool.versions ?? {}).some((kind) => this.#kinds.has(kind));
    if (this.#isLeaving) return { slots: 0, decisionSlots: hasDecisionSlots ? 0 : undefined };
    // Attempts that only wait for an upload must not starve the others.
    const { tasks, decisions } = this.#uploads.spare;
    if (!hasDecisionSlots)
      return { slots: Math.min(slots + tasks + decisions, SLOTS_MAX), decisionSlots: undefined };
    return { slots: Math.min(slots + tasks, SLOTS_MAX), decisionSlots: decisionSlots + decisions };
  }

  #report(key: string, end: End): void {
    this.#ledger.end(key, end);
    const { running, unacknowledged, endsMax } = this.#ledger;
    // While other attempts are running, their ends may follow shortly.
    if (running === 0 || unacknowledged >= endsMax) this.#interrupt();
    else if (this.#isInterruptible) this.#endTimer ??= setTimeout(() => void this.#sync(), LINGER_MS);
  }

  #setTransferring(key: string, isTransferring: boolean): void {
    this.#ledger.setTransferring(key, isTransferring);
    if (isTransferring && this.#isInterruptible)
      this.#transferTimer ??= setTimeout(() => void this.#sync(), TRANSFER_NOTICE_MS);
  }

  /** Sends a request as soon as rule 2 allows. Otherwise, the request that follows the current one carries the change. */
  #interrupt(): void {
    if (this.#isInterruptible) this.#immediate ??= setImmediate(() => void this.#sync(false));
  }

  #clearTimers(): void {
    clearTimeout(this.#timer);
    clearTimeout(this.#endTimer);
    clearTimeout(this.#transferTimer);
    clearTimeout(this.#progressTimer);
    clearImmediate(this.#immediate);
    this.#timer = this.#endTimer = this.#transferTimer = this.#progressTimer = this.#immediate = undefined;
  }

  #syncAfter(phase: "lingering" | "pausing", delayMs: number): void {
    this.#phase = phase;
    this.#timer = setTimeout(() => void this.#sync(), delayMs);
  }

  async #sync(mayWait = true): Promise<void> {
    this.#clearTimers();
    const seq = ++this.#seq;
    const statement = this.#ledger.statement();
    const leaving = this.#isLeaving;
    const identity = this.#identity;
    // A short lease must leave time for a failed request and its retry.
    const leaseMs = this.#leaseMs ?? Infinity;
    const isConnected = this.#leaseMs !== undefined && this.#failures === 0;
    const { holding, transferring, reports, ends } = statement;
    // An idle worker waits with its last ends, so that it can receive work while the leader stores them.
    const isIdle = !leaving && holding.length === 0 && statement.endsBytes <= WAITING_ENDS_BYTES_MAX;
    const waits = isConnected && (ends.length > 0 ? isIdle : mayWait && !(leaving && this.unfinished === 0));
    const expectsProgress = holding.length > 0 && performance.now() - this.#progressAt < PROGRESS_ACTIVE_MS;
    const waitMsMax = expectsProgress ? PROGRESS_WAIT_MS : WAIT_MS_MAX;
    const waitMs = waits ? Math.min(waitMsMax, Math.floor(leaseMs / 5)) : 0;
    this.#waitEndsAt = performance.now() + waitMs;
    this.#phase = waits ? "waiting" : "requesting";
    this.#offered = this.#offer();
    this.#offeredVersions = this.#pool.versions;
    const problems = [this.#relayProblem ?? [], this.#problems].flat().slice(0, PROBLEMS_MAX);
    const fields = JSON.stringify({
      seq,
      slots: this.#offered.slots,
      decision_slots: this.#offered.decisionSlots,
      holding,
      transferring: transferring.length > 0 ? transferring : undefined,
      reports: reports.map(([, { attempt, report }]) => ({ attempt, ...report })),
      wait_ms: waitMs,
      leaving,
      problems: problems.length > 0 ? problems : undefined,
      workflows: true,
      references: this.#pool.hasTransfers,
      versions: this.#offeredVersions,
    });
    const body = `{${identity},"ends":[${ends.map(([, json]) => json).join(",")}],${fields.slice(1)}`;
    const sentAt = leaseClockMs();
    // Without running attempts to protect, a slow leader gets the full time.
    const timeoutMs = Math.min(RESPONSE_TIMEOUT_MS, this.#ledger.running > 0 ? leaseMs / 3 : Infinity);
    const request = { method: "POST", path: this.#path, body, waitMs } as const;
    const response = await this.#connection
      .send<SyncResponse>(request, timeoutMs)
      .catch((error: RequestError) => error);
    // A new leader sets `registered` only in one response, which can be superseded or lost.
    if (!(response instanceof RequestError) && (response.registered || this.#failures > 0))
      this.#sender.resend();
    // Rule 1.
    if (seq !== this.#seq) return;
    this.#clearTimers();
    this.#phase = "requesting";
    if (response instanceof RequestError) {
      // Rule 8, which also applies if a proxy limits the size of requests. Timers and the lease clock are not exact.
      const isLate = leaseClockMs() - sentAt > 0.9 * timeoutMs;
      if (isLate || [408, 413, 504].includes(response.status ?? 0))
        this.#ledger.shrink(statement, response.status === 413);
      return this.#retry(response);
    }
    if (!isSyncResponse(response))
      return this.#retry(new RequestError("the response to a sync is not from a taskd node", 502));

    const isComplete = this.#apply(response, statement, sentAt);
    if (identity === this.#identity) this.#onIdentified?.();
    const endsDue = response.starts.length > 0 ? BATCH_ENDS : 1;
    const lingerMs = this.#ledger.running < this.#offer().slots ? LINGER_MS : BUSY_LINGER_MS;
    const isEarly = waits && ends.length === 0 && leaseClockMs() - sentAt < waitMs / 10;
    if (leaving && this.unfinished === 0) this.close();
    else if (!isComplete) this.#syncAfter("pausing", PAUSE_MS);
    else if (this.#ledger.unacknowledged >= endsDue || leaving !== this.#isLeaving) void this.#sync(false);
    else if (response.starts.length > 0) this.#syncAfter("lingering", lingerMs);
    // If the leader keeps returning early with nothing to do, immediate repetitions would be a busy loop.
    else if (isEarly) this.#syncAfter("lingering", EARLY_PAUSE_MS);
    else void this.#sync();
  }

  /** Returns false if the response did not acknowledge all ends (rule 4). */
  #apply(response: SyncResponse, statement: Statement, sentAt: number): boolean {
    if (this.#leaseMs === undefined || this.#loggedError) log("info", `connected as ${response.worker}`);
    if (this.#hasOtherVersion && response.other_version === false && !this.#isLeaving) this.onSoleVersion();
    this.#hasOtherVersion = response.other_version ?? this.#hasOtherVersion;
    if (this.#failures > 0) this.#uploads.retryNow();
    this.#leaseMs = response.lease_ms;
    this.#failures = 0;
    this.#loggedError = undefined;
    // Rule 3.
    const isValid = this.#lease.renew(sentAt, response.lease_ms, response.from_leader === true);
    const mayStart = isValid && !this.#isLeaving;
    for (const key of (response.upload ?? []).map(attemptKey)) {
      const end = this.#ledger.reopen(key);
      if (end) this.#uploads.repeat(key, end);
    }
    for (const attempt of response.acknowledged) this.#uploads.release(attemptKey(attempt));
    const lost = response.lost?.map(attemptKey) ?? [];
    for (const attempt of response.cancel) {
      // Rule 6.
      const key = attemptKey(attempt);
      this.#uploads.cancel(key, this.#lease.isRecovering || lost.includes(key));
      if (this.#ledger.has(key)) this.#pool.stop(key, "cancelled");
      else this.#ledger.end(key, { attempt, outcome: "declined" });
    }
    for (const start of response.starts) {
      const key = attemptKey(start.attempt);
      if (this.#ledger.has(key)) continue;
      this.#ledger.accept(key, start.attempt);
      this.#sender.start(key);
      if (this.#uploads.hasResult(start.attempt.task))
        this.#ledger.end(key, { attempt: start.attempt, ...REPEATED });
      else if (!mayStart || !this.#pool.run(key, start))
        this.#ledger.end(key, { attempt: start.attempt, outcome: "declined" });
    }
    return this.#ledger.confirm(statement, response.acknowledged, response.registered);
  }

  /** Rule 7. A worker that was accepted once also retries after other errors, such as a mistake in the access rules. */
  #retry(error: RequestError): void {
    const isRejection = !isTransient(error) && error.status !== 409;
    const message = isRejection ? explain(error) : error.message;
    if (isRejection && this.#leaseMs === undefined) return this.close(new Error(message));
    // A single failure is routine, for example when a node restarts.
    const kind = isRejection ? message : "transient";
    if (++this.#failures > 1 && kind !== this.#loggedError) {
      this.#loggedError = kind;
      log(isRejection ? "error" : "warning", `${message}; retrying`);
    }
    // The leader requeues assignments that this worker never received when its lease expires.
    if (this.#isLeaving && this.unfinished === 0 && this.#failures >= 3) return this.close();
    this.#syncAfter("pausing", backoffMs(this.#failures, RETRY_FIRST_MS, RETRY_MS_MAX));
  }
}

function isSyncResponse({ lease_ms, starts, cancel, acknowledged }: SyncResponse): boolean {
  return typeof lease_ms === "number" && [starts, cancel, acknowledged].every(Array.isArray);
}

function explain({ status, message }: RequestError): string {
  const hints: Record<number, string> = {
    401: "check the token in TASKD_BEARER or in the connection file",
    403: "TASKD_BEARER must be a token with a work grant for the app's kinds",
    404: "check TASKD_URL; workers require taskd 0.3.0 or later",
    413: "raise the proxy's limit on the size of requests",
  };
  const hint = hints[status ?? 0];
  return `the cluster rejected the worker: ${message}${hint ? ` (${hint})` : ""}`;
}
