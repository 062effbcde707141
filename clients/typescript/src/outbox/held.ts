// Submits the held rows: the large ones, and the small ones that share an ordering key with an earlier one.
// They form a line of their own, so that the storage delays no other row. One payload at a time is read and
// uploaded, beside the rounds, which bounds the relay's memory. See HELD ROWS in the definition.

import type { Transfers } from "../client/transfers.js";
import { publicMessageOf } from "../errors.js";
import { backoffMs } from "../time.js";
import { BATCH_BYTES_MAX, type Delivery, parse, type Upload } from "./delivery.js";
import { orderingKeys } from "./rows.js";
import * as sql from "./sql.js";
import { CHUNK_ROWS, type Claimed, type Held, type Survey, type Table } from "./table.js";
import { upload } from "./upload.js";

const REPORT_MS = sql.number("report_ms");
const UPLOAD_MS = sql.number("upload_ms");

interface Transfer {
  row: Held;
  startedAt: number;
  outcome?: { result: Upload } | { failure: string };
}

interface Pause {
  message: string;
  until: number;
  failures: number;
}

export class HeldRows {
  readonly #table: Table;
  readonly #transfers: Transfers;
  readonly #delivery: Delivery;
  readonly #warn: (message: string) => void;
  readonly #stop = new AbortController();
  #rows: Held[] = [];
  #reloadAt = 0;
  #transfer: Transfer | undefined;
  /** The uploads of rows that have not been submitted yet. */
  readonly #uploads = new Map<string, Upload>();
  /** A pause remains as the kind's problem until one of its held rows has been completed. */
  readonly #pauses = new Map<string, Pause>();

  constructor(table: Table, transfers: Transfers, delivery: Delivery, warn: (message: string) => void) {
    this.#table = table;
    this.#transfers = transfers;
    this.#delivery = delivery;
    this.#warn = warn;
  }

  /** Starts a round. Rejects with `DatabaseError`. */
  async observe(survey: Survey): Promise<void> {
    if (survey.held === null) this.#replace([]);
    else if (this.#rows.length === 0 || performance.now() >= this.#reloadAt) await this.#reload();
  }

  /** Returns the kinds that have due rows. */
  kinds(): Set<string> {
    return new Set(this.#rows.map(({ kind }) => kind));
  }

  /** Returns true if an upload is likely to end soon. */
  isBusy(): boolean {
    return this.#transfer !== undefined && performance.now() < this.#transfer.startedAt + REPORT_MS;
  }

  /** Returns the reasons why the held rows of kinds wait. */
  problems(): Map<string, string> {
    const messages = new Map(Array.from(this.#pauses, ([kind, { message }]) => [kind, message]));
    const elapsedMs = performance.now() - (this.#transfer?.startedAt ?? Infinity);
    if (this.#transfer && elapsedMs > UPLOAD_MS)
      messages.set(
        this.#transfer.row.kind,
        `an upload has been running for ${Math.round(elapsedMs / 1000)} s`,
      );
    return new Map(Array.from(messages, ([kind, message]) => [kind, describe(kind, message)]));
  }

  /** Holds the claimed rows that would overtake a held one, and returns the others. */
  async admit(rows: Claimed[]): Promise<Claimed[]> {
    const keyed = rows.flatMap((row) => {
      const { id, turn } = row;
      const keys = turn === null ? [] : keysOfDocument(row);
      return turn !== null && keys.length > 0 ? { id, turn, keys } : [];
    });
    if (keyed.length === 0) return rows;
    await this.#reload();
    const firstTurns = new Map<string, number>();
    const firstTurn = (key: string): number => firstTurns.get(key) ?? Infinity;
    const record = (keys: string[], turn: number): void => {
      for (const key of keys) firstTurns.set(key, Math.min(firstTurn(key), turn));
    };
    for (const row of this.#rows) record(keysOfLane(row), row.turn);
    const lanes = new Map<string, string>();
    for (const { id, turn, keys } of keyed) {
      if (keys.every((key) => firstTurn(key) > turn)) continue;
      lanes.set(id, [sql.constant("small_lane"), ...keys].join(" "));
      record(keys, turn);
    }
    if (lanes.size > 0) {
      this.#reloadAt = 0;
      await this.#table.markHeld(Object.fromEntries(lanes));
      await this.#reload();
    }
    return rows.filter(({ id }) => !lanes.has(id));
  }

  /**
   * Submits the rows that are prepared, and starts the next upload. Rejects with `RequestError`.
   *
   * Returns the number of rows that were tried. Rows of `backlogged` kinds delay no other kinds.
   */
  async advance(rooms: Map<string, number>, backlogged: string[]): Promise<number> {
    this.#collect();
    const { batch, candidates } = this.#choose(new Map([...rooms].filter(([kind]) => !this.#isPaused(kind))));
    const count = batch.length > 0 ? await this.#submit(batch) : 0;
    for (const row of candidates) {
      if (this.#transfer) break;
      if (!this.#isPaused(row.kind) && !(await this.#mayOvertake(row, backlogged))) this.#start(row);
    }
    return count;
  }

  /** Aborts the current upload, which then has no effect. */
  stop(): void {
    this.#stop.abort();
  }

  #isPaused(kind: string): boolean {
    return performance.now() < (this.#pauses.get(kind)?.until ?? 0);
  }

  async #mayOvertake(row: Held, backlogged: string[]): Promise<boolean> {
    const others = backlogged.filter((kind) => kind !== row.kind);
    // The keys of ready rows are unknown, so a row with a key waits for all of them.
    return keysOfLane(row).length > 0 && (await this.#table.isPreceded(row.id, others));
  }

  /** Returns the rows that can be submitted now, and each kind's next row that needs an upload. */
  #choose(rooms: Map<string, number>): { batch: Held[]; candidates: Held[] } {
    const batch: Held[] = [];
    const candidates = new Map<string, Held>();
    const blocked = new Set<string>();
    let size = 0;
    for (const row of this.#rows) {
      const keys = keysOfLane(row);
      const room = rooms.get(row.kind) ?? 0;
      const mayGo = room > 0 && !keys.some((key) => blocked.has(key));
      if (mayGo && row.is_large && !this.#uploads.has(row.id)) {
        if (!candidates.has(row.kind)) candidates.set(row.kind, row);
      } else if (mayGo && size < BATCH_BYTES_MAX && batch.length < CHUNK_ROWS) {
        batch.push(row);
        rooms.set(row.kind, room - 1);
        size += row.bytes;
        // The cluster can reject a reference alone, and accept the rest of the request.
        if (!row.is_large) continue;
      }
      for (const key of keys) blocked.add(key);
    }
    return { batch, candidates: [...candidates.values()] };
  }

  async #submit(batch: Held[]): Promise<number> {
    const ids = new Set(batch.map(({ id }) => id));
    const reloadAt = this.#reloadAt;
    this.#reloadAt = 0;
    const { count, rejections } = await this.#delivery.deliver([...ids], { uploads: this.#uploads });
    for (const { id, kind } of batch) {
      const rejection = rejections.get(kind);
      if (!rejection) this.#pauses.delete(kind);
      if (!rejection || rejection.isStale) this.#uploads.delete(id);
    }
    for (const [kind, { message }] of rejections) this.#pause(kind, message);
    // Otherwise, only the table shows which rows remain.
    if (count === batch.length && rejections.size === 0) {
      this.#replace(this.#rows.filter(({ id }) => !ids.has(id)));
      this.#reloadAt = reloadAt;
    }
    return count;
  }

  #start(row: Held): void {
    const transfer: Transfer = { row, startedAt: performance.now() };
    this.#transfer = transfer;
    upload(this.#table, this.#transfers, row.id, this.#stop.signal).then(
      (result) => (transfer.outcome = { result }),
      (error: unknown) => (transfer.outcome = { failure: publicMessageOf(error) }),
    );
  }

  #collect(): void {
    if (!this.#transfer?.outcome) return;
    const { row, outcome } = this.#transfer;
    this.#transfer = undefined;
    if ("failure" in outcome) this.#pause(row.kind, outcome.failure);
    else this.#uploads.set(row.id, outcome.result);
  }

  #pause(kind: string, message: string): void {
    const failures = (this.#pauses.get(kind)?.failures ?? 0) + 1;
    const until = performance.now() + backoffMs(failures, REPORT_MS, UPLOAD_MS);
    this.#pauses.set(kind, { message, until, failures });
    this.#warn(describe(kind, message));
  }

  async #reload(): Promise<void> {
    this.#replace(await this.#table.held());
    this.#reloadAt = performance.now() + REPORT_MS;
  }

  #replace(rows: Held[]): void {
    this.#rows = rows;
    const ids = new Set(rows.map(({ id }) => id));
    const kinds = this.kinds();
    for (const id of this.#uploads.keys()) if (!ids.has(id)) this.#uploads.delete(id);
    for (const kind of this.#pauses.keys()) if (!kinds.has(kind)) this.#pauses.delete(kind);
  }
}

function keysOfLane({ lane }: Held): string[] {
  return lane.split(" ").slice(1);
}

function keysOfDocument(row: Claimed): string[] {
  try {
    return orderingKeys(parse(row, BATCH_BYTES_MAX));
  } catch {
    // The delivery makes the row invalid.
    return [];
  }
}

function describe(kind: string, message: string): string {
  return `the outbox cannot submit large rows of ${kind}: ${message}`;
}
