// The attempts of a session, and what the leader has yet to learn about them. No I/O.

import { type AttemptId, attemptKey, type End, type Report } from "../protocol.js";
import { renewed } from "./maps.js";

/** The protocol's limit on the reports, and on the ends, in one request. */
const ENTRIES_MAX = 256;
/** Up to this many ends always share a request, because a second one would cost more than it can save. */
const UNSPLIT_ENDS_MAX = 128;
/** The protocol's limit on results, applied to whole serialized ends so that the request also stays below its own limit. */
const ENDS_BYTES_MAX = 2 * 1024 * 1024;
/** If a proxy rejects a single end that is larger than this, the end can never be delivered and is replaced. */
const REPLACEABLE_END_BYTES = 1024;
const STATEMENTS_PER_RENEWAL = 64;
const REJECTED_RESULT =
  "a proxy rejected the result with status 413: raise its limit for request bodies to 8 MiB";

interface Running {
  attempt: AttemptId;
  report: Report;
}

/** The part of a request that describes attempts. */
export interface Statement {
  holding: AttemptId[];
  /** The attempts in `holding` that only transfer values. */
  transferring: AttemptId[];
  reports: [key: string, running: Running][];
  /** The ends, as JSON. */
  ends: [key: string, json: string][];
  endsBytes: number;
}

export class Ledger {
  /** An entry is replaced on every change, so that its identity shows whether the leader has the latest report. */
  #running = new Map<string, Running>();
  readonly #unreported = new Set<string>();
  readonly #transferring = new Set<string>();
  #ends = new Map<string, { attempt: AttemptId; json: string; size: number }>();
  /** The number of times in a row that a request has proved too large. Each divides the limits by 4. */
  #shrinks = 0;
  #withholdsEnds = false;
  #statements = 0;

  get running(): number {
    return this.#running.size;
  }

  get unacknowledged(): number {
    return this.#ends.size;
  }

  /**
   * The number of ends that fill a request. It is half of the attempts, so that the handlers run one half while the leader replaces
   * the other. With a single batch, they would take turns.
   */
  get endsMax(): number {
    const half = Math.ceil((this.#running.size + this.#ends.size) / 2);
    return Math.min(Math.max(half, UNSPLIT_ENDS_MAX), ENTRIES_MAX);
  }

  has(key: string): boolean {
    return this.#running.has(key) || this.#ends.has(key);
  }

  accept(key: string, attempt: AttemptId): void {
    this.#running.set(key, { attempt, report: {} });
  }

  /** Returns true if the attempt's progress has changed. */
  report(key: string, update: Report): boolean {
    const running = this.#running.get(key);
    if (!running) return false;
    // Every report replaces the progress, so a checkpoint is sent together with the previous progress.
    const report =
      update.checkpoint === undefined
        ? { ...update, checkpoint: running.report.checkpoint }
        : { ...running.report, ...update };
    this.#running.set(key, { attempt: running.attempt, report });
    this.#unreported.add(key);
    return report.percent !== running.report.percent || report.message !== running.report.message;
  }

  setTransferring(key: string, isTransferring: boolean): void {
    if (isTransferring && this.#running.has(key)) this.#transferring.add(key);
    else this.#transferring.delete(key);
  }

  /** Takes back an unacknowledged end, whose attempt then counts as transferring. */
  reopen(key: string): End | undefined {
    const end = this.#ends.get(key);
    if (!end) return undefined;
    this.#ends.delete(key);
    this.accept(key, end.attempt);
    this.#transferring.add(key);
    return JSON.parse(end.json) as End;
  }

  end(key: string, end: End): void {
    this.#running.delete(key);
    this.#transferring.delete(key);
    this.#unreported.delete(key);
    const json = serialize(end);
    this.#ends.set(key, { attempt: end.attempt, json, size: Buffer.byteLength(json) });
  }

  /**
   * Records that a request timed out or was rejected for its size. The next statement has no ends, so that it renews the
   * lease, and later ones have fewer ends and reports.
   */
  shrink({ ends, reports }: Statement, isTooLarge: boolean): void {
    if (ends.length + reports.length > 0) this.#shrinks++;
    this.#withholdsEnds = ends.length > 0;
    const [key = ""] = ends[0] ?? [];
    const end = this.#ends.get(key);
    if (!end || ends.length > 1) return;
    const { log, ...withoutLog } = JSON.parse(end.json) as End;
    if (isTooLarge && log) this.end(key, withoutLog);
    else if (isTooLarge && reports.length <= 1 && end.size > REPLACEABLE_END_BYTES)
      this.end(key, {
        attempt: end.attempt,
        outcome: "failed",
        permanent: true,
        error: { message: REJECTED_RESULT },
        output: withoutLog.output,
      });
    // A single oversized end must not block the others.
    this.#postpone(key);
  }

  statement(): Statement {
    if (++this.#statements % STATEMENTS_PER_RENEWAL === 0) {
      this.#running = renewed(this.#running);
      this.#ends = renewed(this.#ends);
    }
    const withholdsEnds = this.#withholdsEnds;
    this.#withholdsEnds = false;
    const statement: Statement = {
      holding: Array.from(this.#running.values(), ({ attempt }) => attempt),
      transferring: Array.from(this.#transferring, (key) => (this.#running.get(key) as Running).attempt),
      reports: [],
      ends: [],
      endsBytes: 0,
    };
    const divisor = 4 ** this.#shrinks;
    for (const key of this.#unreported) {
      if (statement.reports.push([key, this.#running.get(key) as Running]) >= ENTRIES_MAX / divisor) break;
    }
    const { endsMax } = this;
    let bytes = 0;
    for (const [key, { attempt, json, size }] of this.#ends) {
      const count = statement.ends.length;
      const fits = count === 0 || (count < endsMax && bytes + size <= ENDS_BYTES_MAX / divisor);
      bytes += size;
      if (fits && !withholdsEnds) {
        statement.ends.push([key, json]);
        statement.endsBytes += size;
      } else {
        statement.holding.push(attempt);
      }
    }
    return statement;
  }

  /** Applies the response to a statement. Returns false if the leader did not acknowledge all of its ends. */
  confirm({ reports, ends }: Statement, acknowledged: AttemptId[], isNewLeader: boolean): boolean {
    if (ends.length > 0 || this.#ends.size === 0) this.#shrinks = 0;
    // Entries that remain move to the back, so that they cannot starve the others.
    for (const [key, sent] of reports) {
      if (this.#unreported.delete(key) && this.#running.get(key) !== sent) this.#unreported.add(key);
    }
    // A new leader lacks the progress that its predecessor kept in memory, and a node in failsafe mode stores no reports.
    if (isNewLeader)
      for (const [key, { report }] of this.#running)
        if (Object.keys(report).length > 0) this.#unreported.add(key);
    for (const attempt of acknowledged) this.#ends.delete(attemptKey(attempt));
    let isComplete = true;
    for (const [key] of ends) if (this.#postpone(key)) isComplete = false;
    return isComplete;
  }

  /** Moves an end behind the others. Returns false if it has been acknowledged. */
  #postpone(key: string): boolean {
    const end = this.#ends.get(key);
    if (!end) return false;
    this.#ends.delete(key);
    this.#ends.set(key, end);
    return true;
  }
}

/** Formats a plain success directly, which is five times faster than `JSON.stringify`. */
function serialize(end: End): string {
  const { attempt, outcome, result, decision, checkpoint, started_ms: startedMs, output } = end;
  if (outcome !== "succeeded" || decision || checkpoint !== undefined || startedMs === undefined)
    return JSON.stringify(end);
  const id = `{"task":${JSON.stringify(attempt.task)},"number":${attempt.number}}`;
  const rest = result === undefined ? "" : `,"result":${JSON.stringify(result)}`;
  const sizes = output
    ? `,"output":{"log_bytes":${output.log_bytes},"stream_bytes":${output.stream_bytes}}`
    : "";
  return `{"attempt":${id},"outcome":"succeeded","started_ms":${startedMs}${rest}${sizes}}`;
}
