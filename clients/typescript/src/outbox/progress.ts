// Measures the lag of an outbox, and the time for which kinds have had due rows of which none was completed. The owner row passes
// the stalls to the next holder of the lease. Their times are on the database's clock.

import { isDeepStrictEqual } from "node:util";

import { clip, shorten } from "../json.js";
import { isLocal, machineIds } from "./identity.js";
import * as sql from "./sql.js";
import { lagMs, type Survey, type Table } from "./table.js";

const STALL_MS = sql.number("stall_ms");

/** The outcome of a round, by kind. */
interface Round {
  due: string[];
  completed: Set<string>;
  /** The reasons why kinds wait. */
  reasons: Map<string, string>;
  /** True if the lease is released after the round. */
  isFinal: boolean;
}

export class Progress {
  isReadable = false;
  readonly #table: Table;
  readonly #machine = machineIds();
  /** The current ID of the outbox, and the two before it. */
  #ids: string[] = [];
  #lagMs = 0;
  #nowMs = 0;
  #readAt = performance.now();
  #invalid = 0;
  #countAt = 0;
  /** The start of each kind's stall, or `undefined` if another relay has held the lease. */
  #stalls: Map<string, number> | undefined;
  #reasons = new Map<string, string>();

  constructor(table: Table) {
    this.#table = table;
  }

  identify(id: string | null): void {
    if (id && id !== this.#ids[0]) this.#ids = [id, ...this.#ids.slice(0, 2)];
  }

  /** Starts a round. Rejects with `DatabaseError`. */
  async observe(survey: Survey): Promise<void> {
    this.#lagMs = lagMs(survey);
    this.#nowMs = Math.round(survey.now_ms);
    this.#readAt = performance.now();
    this.#stalls ??= recordedStalls(survey);
    if (this.#readAt >= this.#countAt) {
      this.#invalid = await this.#table.countInvalid();
      this.#countAt = this.#readAt + sql.number("count_ms");
    }
  }

  /** Finishes a round. */
  async record(survey: Survey, { due, completed, reasons, isFinal }: Round): Promise<void> {
    let since = this.#nowMs;
    if (completed.size === 0) {
      // The table shows for how long no relay has completed anything.
      const ages = [this.#lagMs, survey.latest_sent ?? Infinity, survey.latest_invalid ?? Infinity];
      since -= Math.round(Math.max(Math.min(...ages), 0));
    }
    const waiting = due.filter((kind) => !completed.has(kind));
    this.#stalls = new Map(waiting.map((kind) => [kind, this.#stalls?.get(kind) ?? since]));
    this.#reasons = reasons;
    const lasting = new Map(
      [...this.#stalls].filter(([, start]) => isFinal || this.#nowMs - start >= STALL_MS),
    );
    if (survey.cluster && !isDeepStrictEqual(lasting, recordedStalls(survey))) {
      // The next round repeats the attempt, and reports a database that has failed.
      await this.#table.recordStalls(lasting).catch(() => undefined);
    }
  }

  /** Discards the stalls, because another relay holds the lease. */
  reset(): void {
    this.#stalls = undefined;
  }

  /** Returns the fields of a relay's report. */
  report(): object {
    const [longest] = [...(this.#stalls ?? [])].sort(([, a], [, b]) => a - b);
    const reason = longest && this.#reasons.get(longest[0]);
    const unknownMs = performance.now() - this.#readAt;
    const [id, ...earlier] = this.#ids;
    return {
      id,
      scope: id && isLocal(this.#table.name) ? [...this.#machine, ...earlier] : undefined,
      outbox: clip(this.#table.name, 128),
      lag_ms: Math.round(this.#lagMs),
      invalid: this.#invalid,
      stalled_ms: longest ? Math.round(Math.max(Math.min(this.#nowMs - longest[1], this.#lagMs), 0)) : 0,
      stalled_reason: reason && shorten(reason, 256),
      ...(!this.isReadable && { unreadable: true, lag_ms: Math.max(Math.round(this.#lagMs + unknownMs), 1) }),
    };
  }
}

function recordedStalls({ stalls }: Survey): Map<string, number> {
  try {
    const entries = Object.entries(JSON.parse(stalls ?? "{}") as Record<string, number>);
    return new Map(entries.filter(([, since]) => Number.isSafeInteger(since)));
  } catch {
    return new Map();
  }
}
