// Runs the statements that move rows between their states.
//
//   scheduled --> ready --> sent <--- cancelling    A row has `attempted_at` if the cluster may have received it.
//       |          | `----> invalid     ^   |       Only a relay can complete the cancellation of such a row.
//       `----------+--------------------'   v       If it cannot determine the outcome, the row becomes invalid.
//                  `--------------------> cancelled
//
// A scheduled row becomes ready when it is due, unless it has been submitted early or is held.

import type { Database } from "./database.js";
import * as sql from "./sql.js";

export const STATES = ["scheduled", "ready", "sent", "cancelling", "cancelled", "invalid"] as const;
export type State = (typeof STATES)[number];

export const CHUNK_ROWS = sql.number("chunk_rows");
export const KEEP_MS = sql.number("keep_ms");
const PRUNE_LARGE_ROWS = sql.number("prune_large_rows");

export const UNKNOWN = sql.constant("unknown");
export const UNCANCELLED = sql.constant("uncancelled");

/** The owner, and the age of the oldest row in each state, in milliseconds. A future row's age is negative. */
export interface Survey extends Record<Exclude<State, "invalid">, number | null> {
  now_ms: number;
  /** The age of the oldest held row that is due. */
  held: number | null;
  latest_sent: number | null;
  latest_invalid: number | null;
  cluster: string | null;
  token: string | null;
  stalls: string | null;
  outbox_id: string | null;
  was_served: boolean;
  may_insert: boolean;
}

export interface Queue {
  kind: string;
  priority: number;
  is_due: boolean;
}

export interface Oldest {
  id: string;
  kind: string;
  bytes: number;
  fits: boolean;
}

export interface Found {
  id: string;
  state: State;
  task_id: string | null;
  error: string | null;
  late_ms: number;
  is_large: boolean;
}

export interface Held {
  id: string;
  kind: string;
  lane: string;
  /** Orders held and other rows. */
  turn: number;
  is_large: boolean;
  /** Zero for a large row. */
  bytes: number;
}

export interface Document {
  kind: string;
  /** Null if it is too large. */
  document: string | null;
}

export interface Picked {
  id: string;
  lane: string;
  bytes: number;
  fills_quota: boolean;
}

export interface Cancelling {
  id: string;
  kind: string;
  task_id: string | null;
  age_ms: number;
  doubt_ms: number;
}

export interface Claimed extends Document {
  id: string;
  /** Identifies this attempt, because each later one changes `attempted_at`. */
  claim: string;
  /** The time since an earlier attempt whose outcome is unknown. */
  doubt_ms: number;
  late_ms: number;
  /** Null unless the table has a held row that is due. */
  turn: number | null;
}

type Values = Record<string, string | null>;

/** All methods reject with `DatabaseError`. */
export class Table {
  constructor(
    readonly database: Database,
    readonly statements: sql.Statements,
  ) {}

  /** The address of the database and the schema. The address is known after the first statement. */
  get name(): string {
    const { schema } = this.statements;
    return schema ? `${this.database.name}/${schema}` : this.database.name;
  }

  /** The statement for the application's connection. It takes a batch of rows, and returns `inserted` for each. */
  get insertion(): string {
    return this.statements.text("insert_returning").replace(":rows", () => "$1");
  }

  async create(): Promise<void> {
    await this.#run("create");
  }

  find(ids: string[], timeoutMs?: number): Promise<Found[]> {
    return this.#run("find", { rows: keys(ids) }, timeoutMs);
  }

  survey(): Promise<Survey> {
    return this.#one("survey");
  }

  /** Returns the ID of the cluster that the table belongs to. */
  async owner(): Promise<string | null> {
    const [row] = await this.#run<Pick<Survey, "cluster">>("owner");
    return row?.cluster ?? null;
  }

  /** Records the owner, unless the table has one. */
  async own(cluster: string, token: string): Promise<void> {
    await this.#run("own", { cluster, token });
  }

  /** Replaces the owner. The table keeps its `token`, if it has one. */
  async adopt(cluster: string, token: string): Promise<void> {
    await this.#run("adopt", { cluster, token });
  }

  async recordStalls(stalls: Map<string, number>): Promise<void> {
    await this.#run("record_stalls", { stalls: json(stalls) });
  }

  /** Takes or renews the lease if possible. `checks` counts the failures of all relays. */
  lease(holder: string, previous: string, problem?: string): Promise<{ holder: string; checks: number }> {
    return this.#one("take_lease", { holder, previous, problem });
  }

  async release(holder: string, problem?: string): Promise<void> {
    await this.#run("release_lease", { holder, problem });
  }

  holder(): Promise<{ holder: string; problem: string | null; expired_ms: number } | undefined> {
    return this.#one("holder");
  }

  /** Makes due rows ready, and returns their number. */
  async promote(): Promise<number> {
    return (await this.#run("promote")).length;
  }

  /** Returns the oldest rows that have been in a final state for a day. */
  async expired(state: State): Promise<Pick<Found, "id" | "task_id">[]> {
    const rows = await this.#run<Pick<Found, "id" | "task_id" | "is_large">>("expired", { state });
    const large = rows.flatMap(({ is_large }, index) => (is_large ? index : []));
    return rows.slice(0, large[PRUNE_LARGE_ROWS]);
  }

  /** Retains the expired rows `kept` for another day, and deletes the others among `ids`. */
  async prune(ids: string[], kept: string[]): Promise<void> {
    if (kept.length > 0) await this.#run("retain", { rows: keys(kept) });
    await this.#run("prune", { rows: keys(ids) });
  }

  /** Returns each kind and priority with rows that may be submitted. */
  queues(): Promise<Queue[]> {
    return this.#run("queues");
  }

  /** Returns a row of each kind that exceeds its room, and the oldest rows of each kind that fits. */
  oldest(rooms: Map<string, number>, spares: Map<string, number>): Promise<Oldest[]> {
    return this.#run("oldest", { rooms: json(rooms), spares: json(spares) });
  }

  /** Returns the oldest ready rows of the lanes in turn, starting with the lane that follows `after`. */
  pick(kind: string, priority: number, after: string, count: number): Promise<Picked[]> {
    return this.#run("pick", { kind, priority, after, count });
  }

  /** Returns the oldest held rows that are due, in order. */
  async held(): Promise<Held[]> {
    return (await this.#run<Held>("held")).sort((a, b) => a.turn - b.turn);
  }

  markHeld(lanes: Values): Promise<void> {
    return this.#update("mark_held", lanes);
  }

  /** Returns true if a ready row is older than a held one. */
  async isPreceded(id: string, ignoredKinds: string[]): Promise<boolean> {
    const kinds = json(ignoredKinds.map((kind) => [kind, 1]));
    return (await this.#run("preceding", { id, kinds })).length > 0;
  }

  async largeDocument(id: string): Promise<Document | undefined> {
    return (await this.#run<Document>("large_document", { id }, sql.number("read_ms")))[0];
  }

  /** Records that pending rows are about to be submitted, and returns them in the order of insertion. */
  async claim(ids: string[]): Promise<Claimed[]> {
    const claimed = await this.#run<Claimed>("claim", { rows: keys(ids) });
    const claims = new Map(claimed.map((row) => [row.id, row]));
    const rows = await this.#run<Claimed>("documents", { rows: keys([...claims.keys()]) });
    return rows.map((row) => ({ ...claims.get(row.id), ...row }));
  }

  /** Records that the cluster has not stored the rows, unless they have been claimed again. */
  unclaim(claims: Values): Promise<void> {
    return this.#update("unclaim", claims);
  }

  /** Records the task of each row. A cancellation in the meantime remains to be forwarded. */
  markSent(tasks: Values): Promise<void> {
    return this.#update("mark_sent", tasks);
  }

  /** Returns the rows whose documents have one of the fields. */
  async withFields(ids: string[], fields: string[]): Promise<string[]> {
    if (ids.length === 0) return [];
    const rows = await this.#run<{ id: string }>("with_fields", { rows: keys(ids), fields: keys(fields) });
    return rows.map(({ id }) => id);
  }

  markInvalid(errors: Values, isCancelling: boolean): Promise<void> {
    return this.#update(isCancelling ? "mark_uncancelled" : "mark_invalid", errors);
  }

  cancel(id: string): Promise<void> {
    return this.#update("cancel", { [id]: null });
  }

  /** Returns cancelled rows that the cluster may have received. */
  cancelling(): Promise<Cancelling[]> {
    return this.#run("cancelling");
  }

  /** Completes cancellations. The value is the row's task, if the cluster knows one. */
  markCancelled(tasks: Values): Promise<void> {
    return this.#update("mark_cancelled", tasks);
  }

  /** Returns the latest invalid rows. */
  invalid(): Promise<{ id: string; kind: string; error: string | null }[]> {
    return this.#run("invalid");
  }

  /** Returns the number of invalid rows, up to 100,000. */
  async countInvalid(): Promise<number> {
    return (await this.#one<{ count: number }>("count_invalid")).count;
  }

  /** Counts the rows of each kind and state, by reading the whole table. */
  counts(): Promise<{ kind: string; state: State; count: number }[]> {
    return this.#run("counts", {}, sql.number("scan_ms"));
  }

  /** Cancels the pending or the invalid rows, and returns their number. */
  cancelAll(kind: string | undefined, invalid: boolean): Promise<number> {
    return invalid ? this.#sweepInvalid("cancel_invalid", kind) : this.#sweep("cancel_pending", { kind });
  }

  /** Makes the invalid rows, or those sent within `sinceMs`, pending again. Returns their number. */
  async resend(kind: string | undefined, sinceMs: number | undefined): Promise<number> {
    if (sinceMs === undefined) return this.#sweepInvalid("resend_invalid", kind);
    const { ms: end } = await this.#one<{ ms: number }>("sweep_end");
    return this.#sweep("resend_sent", { kind, start: end - sinceMs, end });
  }

  /** Updates the invalid rows in short transactions, without reading other rows. */
  async #sweepInvalid(name: string, kind: string | undefined): Promise<number> {
    const { ms: end } = await this.#one<{ ms: number }>("sweep_end");
    for (let count = 0; ;) {
      const { length } = await this.#run(name, { kind, end });
      if (length === 0) return count;
      count += length;
    }
  }

  /** Updates the matching rows in short transactions. */
  async #sweep(name: string, parameters: sql.Parameters): Promise<number> {
    for (let after = "", count = 0; ;) {
      const { id: last } = await this.#one<{ id: string | null }>("next_range", { after });
      if (last === null) return count;
      count += (await this.#run(name, { ...parameters, after, last })).length;
      after = last;
    }
  }

  async #update(name: string, rows: Values): Promise<void> {
    if (Object.keys(rows).length > 0) await this.#run(name, { rows: JSON.stringify(rows) });
  }

  async #one<T>(name: string, parameters?: sql.Parameters): Promise<T> {
    return (await this.#run<T>(name, parameters))[0] as T;
  }

  #run<T>(name: string, parameters: sql.Parameters = {}, timeoutMs?: number): Promise<T[]> {
    return this.database.run(sql.bind(this.statements.text(name), parameters), timeoutMs);
  }
}

export function isPending({ state }: { state: State }): boolean {
  return state === "scheduled" || state === "ready";
}

/** Returns true if a row's stored error states that its task may run. */
export function isOutcomeUnknown(error: string): boolean {
  return error.startsWith(UNKNOWN) || error.startsWith(UNCANCELLED);
}

/** Returns the time for which the oldest due row has waited. */
export function lagMs({ ready, scheduled, held }: Survey): number {
  return Math.max(ready ?? 0, scheduled ?? 0, held ?? 0, 0);
}

function keys(ids: string[]): string {
  return json(ids.map((id) => [id, null]));
}

function json(entries: Iterable<readonly [string, unknown]>): string {
  return JSON.stringify(Object.fromEntries(entries));
}
