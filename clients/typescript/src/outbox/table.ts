// The statements that move rows between their states.
//
//   scheduled --> ready --> sent <--- cancelling    A row has `attempted_at` if the cluster may have received it.
//       |          | `----> invalid     ^   |       Only a relay can complete the cancellation of such a row.
//       `----------+--------------------'   v       If it cannot determine the outcome, the row becomes invalid.
//                  `--------------------> cancelled
//
// Only ready rows are indexed by lane, so future rows add nothing to the cost of choosing the next ones.

import { createHash } from "node:crypto";

import type { TaskDocument } from "../protocol.js";
import { type Database, type DatabaseClient, literal } from "./database.js";
import { SCHEMA } from "./schema.js";

export const STATES = ["scheduled", "ready", "sent", "cancelling", "cancelled", "invalid"] as const;
export type State = (typeof STATES)[number];

/** The number of rows that one statement promotes or deletes. */
export const CHUNK_ROWS = 1000;

export const KEEP_MS = 24 * 3_600_000;
const SWEEP_ROWS = 5000;
const SCAN_MS = 600_000;

const NOW = "statement_timestamp()";
const EPOCH = "timestamptz 'epoch'";
const MS = "interval '1 millisecond'";
/** Matches the index `taskd_outbox_states`. */
const TIME = "coalesce(done_at, due_at)";
/** `state || ''` leaves the primary key as the only usable index. */
const STATE = "state || ''";
const IS_PENDING = `${STATE} IN ('scheduled', 'ready')`;
const IS_EXPIRED = `${TIME} <= ${NOW} - ${KEEP_MS} * ${MS}`;
const SKIP_LOCKED = "FOR UPDATE OF taskd_outbox SKIP LOCKED";

const CANCEL = `UPDATE taskd_outbox
  SET state = CASE WHEN attempted_at IS NULL THEN 'cancelled' ELSE 'cancelling' END, done_at = ${NOW}`;

// In both SDKs, these start the errors of rows whose tasks may run.
export const UNKNOWN = "the outcome is unknown";
export const UNCANCELLED = "the outcome of the cancellation is unknown";
const IS_UNKNOWN = `starts_with(error, '${UNKNOWN}')`;
const IS_UNCANCELLED = `starts_with(error, '${UNCANCELLED}')`;
/** A cancelled row is never submitted again, and a row that the cluster may have received keeps that time. */
const RESEND = `UPDATE taskd_outbox SET task_id = NULL, error = NULL,
  state = CASE WHEN ${IS_UNCANCELLED} THEN 'cancelling' ELSE 'scheduled' END,
  done_at = CASE WHEN ${IS_UNCANCELLED} THEN ${NOW} END,
  attempted_at = CASE WHEN state = 'sent' OR ${IS_UNKNOWN} OR ${IS_UNCANCELLED} THEN attempted_at END`;

/** The age of the oldest row in each state, in milliseconds. It is negative for a future row. */
export type Ages = Record<State, number | null>;

export interface Found {
  id: string;
  state: State;
  task_id: string | null;
  error: string | null;
  late_ms: number;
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

export interface Claimed {
  id: string;
  kind: string;
  /** Identifies this attempt, because each later one changes `attempted_at`. */
  claim: string;
  /** The time since an earlier attempt whose outcome is unknown. */
  doubt_ms: number;
  late_ms: number;
  /** Null if it is too large. */
  document: string | null;
}

type Values = Record<string, string | null>;

/** Inserts a row on the application's connection. A delay counts from the database's time. */
export async function insert(client: DatabaseClient, id: string, task: TaskDocument): Promise<void> {
  const { kind, priority = 0, fair, at, delay } = task;
  await client.query(
    `INSERT INTO taskd_outbox (id, kind, priority, lane, state, due_at, document)
     VALUES ($1, $2, $3, $4, $5, greatest(${NOW} + $6::float8 * ${MS}, ${EPOCH} + $7::float8 * ${MS}), $8)`,
    [
      id,
      kind,
      priority,
      // Unlike the key, its hash always fits into the index.
      fair ? createHash("sha256").update(fair).digest("hex").slice(0, 16) : "",
      at || delay ? "scheduled" : "ready",
      delay ? parseInt(delay) : 0,
      at ? Date.parse(at) : 0,
      JSON.stringify(task),
    ],
  );
}

/** All methods reject with `DatabaseError`. */
export class Table {
  constructor(readonly database: Database) {}

  /** Concurrent calls take turns. `CREATE INDEX IF NOT EXISTS` would wait for the application's transactions. */
  async create(): Promise<void> {
    await this.database.run(`SELECT pg_advisory_xact_lock(hashtext('taskd_outbox'));
      DO $create$ BEGIN IF to_regclass('taskd_outbox') IS NULL THEN ${SCHEMA} END IF; END $create$`);
  }

  find(ids: string[]): Promise<Found[]> {
    return this.database.run(
      `SELECT id, state, task_id, error, ${msSince("due_at")} AS late_ms ${select(ids)}`,
    );
  }

  /** Takes or renews the lease if possible. `checks` counts the failures of all relays. */
  lease(holder: string, durationMs: number, problem?: string): Promise<{ holder: string; checks: number }> {
    // An expiry beyond the lease's duration means that the database's clock was set back.
    const isFree = `(lease.holder = excluded.holder OR
      lease.expires_at NOT BETWEEN ${NOW} AND ${NOW} + ${2 * durationMs} * ${MS})`;
    const taken = ["holder", "expires_at", "problem"].map(
      (name) => `${name} = CASE WHEN ${isFree} THEN excluded.${name} ELSE lease.${name} END`,
    );
    return this.#one(`INSERT INTO taskd_outbox_lease AS lease
      VALUES (1, ${literal(holder)}, ${NOW} + ${durationMs} * ${MS}, 0, ${literal(problem)})
      ON CONFLICT (id) DO UPDATE SET ${taken.join()}, checks = lease.checks + CASE WHEN ${isFree} THEN 0 ELSE 1 END
      RETURNING holder, checks::float8`);
  }

  async release(holder: string, problem?: string): Promise<void> {
    await this.database.run(`UPDATE taskd_outbox_lease
      SET expires_at = ${NOW} - ${MS}, problem = ${literal(problem)} WHERE holder = ${literal(holder)}`);
  }

  holder(): Promise<{ holder: string; problem: string | null; expired_ms: number } | undefined> {
    return this.#one(
      `SELECT holder, problem, ${msSince("expires_at")} AS expired_ms FROM taskd_outbox_lease`,
    );
  }

  ages(): Promise<Ages> {
    const oldest = (state: State): string =>
      `(SELECT ${msSince(TIME)} FROM taskd_outbox WHERE state = '${state}' ORDER BY ${TIME} LIMIT 1) AS ${state}`;
    return this.#one(`SELECT ${STATES.map(oldest).join()}`);
  }

  /** Makes scheduled rows ready, and returns their number. Rows of `crowded` kinds must be due. */
  async promote(aheadMs: number, crowded: string[]): Promise<number> {
    const horizon = `${NOW} + CASE WHEN kind IN (SELECT key FROM ${given(keys(crowded))}) THEN 0 ELSE ${aheadMs} END * ${MS}`;
    // Each kind and priority gets an equal share, so that none waits for the backlog of another.
    const rows = await this.database.run(`${withQueues("scheduled", "kind, priority, due_at")}, due AS (
        SELECT kind, priority, ${horizon} AS horizon, ${CHUNK_ROWS - 1} / count(*) OVER () + 1 AS quota
        FROM queues WHERE due_at <= ${horizon}
      )
      UPDATE taskd_outbox SET state = 'ready' WHERE id = ANY (ARRAY(SELECT id FROM due, LATERAL (
        SELECT id FROM taskd_outbox
        WHERE state = 'scheduled' AND kind = due.kind AND priority = due.priority AND due_at <= horizon
        ORDER BY due_at LIMIT due.quota ${SKIP_LOCKED}
      ) AS oldest)) RETURNING 1`);
    return rows.length;
  }

  /** Returns the oldest rows that have been in a final state for a day. */
  expired(state: State): Promise<Pick<Found, "id" | "task_id">[]> {
    return this.database.run(`SELECT id, task_id FROM taskd_outbox WHERE state = '${state}' AND ${IS_EXPIRED}
      ORDER BY ${TIME} LIMIT ${CHUNK_ROWS}`);
  }

  /** Retains the expired rows `kept` for another day, and deletes the others among `ids`. */
  async prune(ids: string[], kept: string[]): Promise<void> {
    const condition = `${STATE} IN ('sent', 'cancelled') AND ${IS_EXPIRED}`;
    await this.#update(`UPDATE taskd_outbox SET done_at = ${NOW}`, keys(kept), condition);
    await this.database.run(
      `DELETE FROM taskd_outbox WHERE id IN (SELECT id ${select(ids)} AND ${condition} ${SKIP_LOCKED})`,
    );
  }

  /** Returns the priorities of the ready rows of each kind, in descending order. */
  async queues(): Promise<Map<string, number[]>> {
    const statement = `${withQueues("ready", "kind, priority")} SELECT * FROM queues`;
    const rows = await this.database.run<{ kind: string; priority: number }>(statement);
    const queues = new Map<string, number[]>();
    for (const { kind, priority } of rows.sort((a, b) => b.priority - a.priority))
      queues.set(kind, [...(queues.get(kind) ?? []), priority]);
    return queues;
  }

  /** Returns the oldest ready rows of the lanes in turn, starting with the lane that follows `after`. */
  pick(kind: string, priority: number, after: string, count: number): Promise<Picked[]> {
    const queue = `FROM taskd_outbox WHERE state = 'ready' AND kind = ${literal(kind)} AND priority = ${priority}`;
    const next = (lane: string): string => `coalesce(
      (SELECT lane ${queue} AND lane > ${lane} ORDER BY lane LIMIT 1), (SELECT lane ${queue} ORDER BY lane LIMIT 1))`;
    // The recursion visits one index entry per lane, and UNION ends it when the lanes repeat.
    return this.database.run(`WITH RECURSIVE cycle (lane) AS (
        SELECT ${next(literal(after))} UNION SELECT ${next("cycle.lane")} FROM cycle
      ), lanes AS (
        SELECT lane, row_number() OVER () AS place, ${count - 1} / count(*) OVER () + 1 AS quota
        FROM (SELECT lane FROM cycle LIMIT ${count}) AS visited
      )
      SELECT id, lane, bytes, turn = quota AS fills_quota FROM lanes, LATERAL (
        SELECT id, bytes, row_number() OVER () AS turn FROM (
          SELECT id, octet_length(document) AS bytes ${queue} AND lane = lanes.lane ORDER BY due_at LIMIT lanes.quota
        ) AS oldest
      ) AS numbered ORDER BY turn, place LIMIT ${count}`);
  }

  /** Records that pending rows are about to be submitted, and returns them in order. */
  async claim(ids: string[], bytesMax: number): Promise<Claimed[]> {
    // The documents are read separately, because rows stay locked until the response has been sent.
    const claimed = await this.database.run<Claimed>(`
      UPDATE taskd_outbox SET attempted_at = coalesce(attempted_at - ${MS}, ${NOW})
      WHERE id IN (SELECT id ${select(ids)} AND ${IS_PENDING} ${SKIP_LOCKED})
      RETURNING id, attempted_at::text AS claim, ${msSince("attempted_at")} AS doubt_ms`);
    const claims = new Map(claimed.map((row) => [row.id, row]));
    const rows = await this.database.run<Claimed>(`
      SELECT id, kind, ${msSince("due_at")} AS late_ms,
        CASE WHEN octet_length(document) <= ${bytesMax} THEN document END AS document ${select([...claims.keys()])}`);
    const found = new Map(rows.map((row) => [row.id, { ...claims.get(row.id), ...row }]));
    return ids.flatMap((id) => found.get(id) ?? []);
  }

  /** Records that the cluster has not stored the rows, unless they have been claimed again. */
  unclaim(claims: Values): Promise<void> {
    const update = `UPDATE taskd_outbox
      SET attempted_at = NULL, state = CASE state WHEN 'cancelling' THEN 'cancelled' ELSE state END`;
    return this.#update(update, claims, "task_id IS NULL AND attempted_at::text = given.value");
  }

  /** Records the task of each row. A cancellation in the meantime remains to be forwarded. */
  markSent(tasks: Values): Promise<void> {
    const update = `UPDATE taskd_outbox SET task_id = given.value, done_at = ${NOW}, error = NULL,
      state = CASE WHEN state IN ('cancelling', 'cancelled') OR ${IS_UNCANCELLED} THEN 'cancelling' ELSE 'sent' END`;
    return this.#update(update, tasks, "task_id IS NULL");
  }

  /** Returns the rows whose documents have one of the fields. */
  async withFields(ids: string[], fields: string[]): Promise<string[]> {
    if (ids.length === 0) return [];
    // Within a JSON string, the quotation marks would be escaped.
    const hasField = fields.map((field) => `strpos(document, '"${field}":') > 0`).join(" OR ");
    const rows = await this.database.run<{ id: string }>(`SELECT id ${select(ids)} AND (${hasField})`);
    return rows.map(({ id }) => id);
  }

  markInvalid(errors: Values, isCancelling: boolean): Promise<void> {
    const update = `UPDATE taskd_outbox SET state = 'invalid', error = given.value, done_at = ${NOW}`;
    const condition = isCancelling ? `${STATE} = 'cancelling' AND task_id IS NULL` : IS_PENDING;
    return this.#update(update, errors, condition);
  }

  cancel(id: string): Promise<void> {
    return this.#update(CANCEL, keys([id]), IS_PENDING);
  }

  /** Returns cancelled rows that the cluster may have received. */
  cancelling(): Promise<Cancelling[]> {
    return this.database.run(`
      SELECT id, kind, task_id, ${msSince("done_at")} AS age_ms, ${msSince("attempted_at")} AS doubt_ms
      FROM taskd_outbox WHERE state = 'cancelling' ORDER BY ${TIME} LIMIT ${CHUNK_ROWS}`);
  }

  /** Completes cancellations. The value is the row's task, if the cluster knows one. */
  markCancelled(tasks: Values): Promise<void> {
    const update = `UPDATE taskd_outbox
      SET task_id = given.value, state = CASE WHEN given.value IS NULL THEN 'cancelled' ELSE 'sent' END`;
    return this.#update(
      update,
      tasks,
      `${STATE} = 'cancelling' AND (task_id IS NULL OR given.value IS NOT NULL)`,
    );
  }

  /** Returns the latest invalid rows. */
  invalid(count: number): Promise<{ id: string; kind: string; error: string | null }[]> {
    return this.database.run(
      `SELECT id, kind, error FROM taskd_outbox WHERE state = 'invalid' ORDER BY ${TIME} DESC LIMIT ${count}`,
    );
  }

  /** Returns the number of invalid rows, up to 100,000. */
  async countInvalid(): Promise<number> {
    const rows = `SELECT 1 FROM taskd_outbox WHERE state = 'invalid' ORDER BY ${TIME} LIMIT 100000`;
    return (await this.#one<{ count: number }>(`SELECT count(*)::float8 AS count FROM (${rows}) AS invalid`))
      .count;
  }

  /** Counts the rows of each kind and state, by reading the whole table. */
  counts(): Promise<{ kind: string; state: State; count: number }[]> {
    const statement =
      "SELECT kind, state, count(*)::float8 AS count FROM taskd_outbox GROUP BY 1, 2 ORDER BY 1, 2";
    return this.database.run(statement, SCAN_MS);
  }

  /** Cancels the pending or the invalid rows, and returns their number. */
  cancelAll(kind: string | undefined, invalid: boolean): Promise<number> {
    if (!invalid) return this.#sweep(CANCEL, IS_PENDING, kind);
    return this.#sweepInvalid("UPDATE taskd_outbox SET state = 'cancelled'", kind);
  }

  /** Makes the invalid rows, or those sent within `sinceMs`, pending again. Returns their number. */
  async resend(kind: string | undefined, sinceMs: number | undefined): Promise<number> {
    if (sinceMs === undefined) return this.#sweepInvalid(RESEND, kind);
    const end = await this.#now();
    return this.#sweep(
      RESEND,
      `${STATE} = 'sent' AND done_at BETWEEN ${end} - ${sinceMs} * ${MS} AND ${end}`,
      kind,
    );
  }

  /** Returns a fixed end for a sweep, which must not update a row twice. */
  async #now(): Promise<string> {
    const { ms } = await this.#one<{ ms: number }>(`SELECT ${msSince(EPOCH)} AS ms`);
    return `${EPOCH} + ${ms + 1} * ${MS}`;
  }

  /** Updates the invalid rows in short transactions, without reading other rows. */
  async #sweepInvalid(update: string, kind: string | undefined): Promise<number> {
    const statement = `${update} WHERE ${STATE} = 'invalid' AND id IN (
      SELECT id FROM taskd_outbox WHERE state = 'invalid' AND ${TIME} <= ${await this.#now()}
      AND kind || '' = coalesce(${literal(kind)}, kind) ORDER BY ${TIME} LIMIT ${SWEEP_ROWS}) RETURNING 1`;
    for (let count = 0; ;) {
      const { length } = await this.database.run(statement);
      if (length === 0) return count;
      count += length;
    }
  }

  /** Updates the matching rows in short transactions. */
  async #sweep(update: string, condition: string, kind: string | undefined): Promise<number> {
    for (let after = "", count = 0; ;) {
      const ids = `SELECT id FROM taskd_outbox WHERE id > ${literal(after)} ORDER BY id LIMIT ${SWEEP_ROWS}`;
      const { last } = await this.#one<{ last: string | null }>(
        `SELECT max(id) AS last FROM (${ids}) AS ids`,
      );
      if (last === null) return count;
      const rows = await this.database.run(`${update} WHERE id > ${literal(after)} AND id <= ${literal(last)}
        AND kind || '' = coalesce(${literal(kind)}, kind) AND ${condition} RETURNING 1`);
      count += rows.length;
      after = last;
    }
  }

  async #update(update: string, values: Values, condition: string): Promise<void> {
    if (Object.keys(values).length > 0)
      await this.database.run(`${update} FROM ${given(values)} WHERE id = given.key AND ${condition}`);
  }

  async #one<T>(statement: string): Promise<T> {
    return (await this.database.run<T>(statement))[0] as T;
  }
}

export function isPending({ state }: Found): boolean {
  return state === "scheduled" || state === "ready";
}

/** Returns true if a row's stored error states that its task may run. */
export function isOutcomeUnknown(error: string): boolean {
  return error.startsWith(UNKNOWN) || error.startsWith(UNCANCELLED);
}

function msSince(time: string): string {
  return `(1000 * extract(epoch FROM ${NOW} - ${time}))::float8`;
}

/** Returns the query `queues`, which reads one index entry for each kind and priority in a state. */
function withQueues(state: State, columns: string): string {
  const first = (condition: string): string =>
    `(SELECT ${columns} FROM taskd_outbox WHERE state = '${state}' ${condition} ORDER BY ${columns} LIMIT 1)`;
  return `WITH RECURSIVE queues AS (${first("")} UNION ALL
    SELECT next.* FROM queues, LATERAL ${first("AND (kind, priority) > (queues.kind, queues.priority)")} AS next)`;
}

function keys(ids: string[]): Values {
  return Object.fromEntries(ids.map((id) => [id, null]));
}

function given(values: Values): string {
  return `json_each_text(${literal(JSON.stringify(values))}) AS given`;
}

function select(ids: string[]): string {
  return `FROM ${given(keys(ids))}, taskd_outbox WHERE id = given.key`;
}
