// Submits rows under their own IDs, so that a repeated submission creates no second task.

import { randomBytes } from "node:crypto";

import type { Connection } from "../client/connection.js";
import { IDS_MAX, Waiter } from "../client/waiter.js";
import { messageOf, RequestError } from "../errors.js";
import { shorten } from "../json.js";
import type { Level } from "../worker/log.js";
import * as sql from "./sql.js";
import { type Cancelling, type Claimed, type Document, type Table, UNCANCELLED, UNKNOWN } from "./table.js";

export const BATCH_BYTES_MAX = sql.number("batch_max_bytes");
const BATCH_BYTES_MIN = sql.number("batch_min_bytes");
const DOUBT_MS = sql.number("doubt_ms");
const MARGIN_MS = sql.number("doubt_margin_ms");

const STALE = "stale_value";

const UNCONFIRMED = "an earlier submission was not confirmed";
const PURGED = `${UNCONFIRMED}, and the cluster may have purged its task since then`;
const MERGED = `${UNCONFIRMED}, and may have been merged into another task`;
const FOREIGN = `${UNCONFIRMED}, and came from a relay whose token has another owner`;

export type Log = (level: Level, message: string) => void;

/** The reason why rows of a kind have to wait. */
export interface Rejection {
  message: string;
  isDenied: boolean;
  /** True if a payload has to be uploaded again. */
  isStale?: boolean;
}

/** A large row's document with a reference as its payload, or the reason why it cannot have one. */
export type Upload = { document: string } | { error: string };

interface Options {
  /** Each large row needs an entry. */
  uploads?: Map<string, Upload>;
  /** Returns the claimed rows that may be submitted. */
  admit?: (rows: Claimed[]) => Promise<Claimed[]>;
}

interface Hooks {
  /** Is called before each submission, and can throw an error to prevent it. */
  check(): Promise<void>;
  /** Returns true if the cluster confirms that the token may submit the kind. */
  isGranted(kind: string): Promise<boolean>;
  /** Returns a time such that the cluster still knows every ID that was submitted within it. */
  retainedMs(): Promise<number>;
}

interface Task {
  row: Claimed;
  body: string;
  /** Set if the body is only a probe: the reason why the row might otherwise run twice. */
  doubt?: string;
}

interface Result {
  id?: string | null;
  error?: { kind: string; message: string; code?: string | undefined };
}

function isFinal({ kind, code }: NonNullable<Result["error"]>, isProbe: boolean): boolean {
  // The cluster looks up the ID before it checks the limits.
  const isRejected = kind === "invalid" || kind === "conflict" || (kind === "full" && isProbe);
  return isRejected && code !== "forbidden" && code !== STALE;
}

/** Returns a row's task. Throws an error if it cannot be submitted. */
export function parse({ kind, document }: Document, bytesMax: number): Record<string, unknown> {
  if (document === null) throw new Error(`the document is larger than ${bytesMax} bytes`);
  const task = JSON.parse(document) as Record<string, unknown> | null;
  // Write access to the table must not be sufficient to run commands with the relay's token.
  if (task?.worker !== true || task.kind !== kind || ["after", "ref", "job"].some((name) => name in task))
    throw new Error("the document is not a single worker task of the row's kind");
  return task;
}

/** Returns a submission that resolves a known ID or alias. Otherwise, its dependency makes it invalid. */
function probe(id: string, kind: string): string {
  return JSON.stringify({ id, kind, worker: true, after: { [randomBytes(16).toString("hex")]: "success" } });
}

/** Returns the error of a row whose submission was rejected with `message`. */
function reasonOf({ row, doubt }: Task, message: string): string {
  if (doubt) return `${UNKNOWN}: ${doubt}; on_lost forbids a second run`;
  if (row.doubt_ms === 0) return message;
  return `${UNKNOWN}: ${UNCONFIRMED}, and its repetition was rejected: ${message}`;
}

export class Delivery {
  readonly #table: Table;
  readonly #connection: Connection;
  readonly #log: Log;
  readonly #hooks: Hooks | undefined;
  #bytesMax = BATCH_BYTES_MAX;
  /** The claims of the current rows that the cluster cannot have stored. */
  readonly #absent = new Map<string, string>();
  #completed = new Set<string>();

  constructor(table: Table, connection: Connection, log: Log, hooks?: Hooks) {
    this.#table = table;
    this.#connection = connection;
    this.#log = log;
    this.#hooks = hooks;
  }

  /** Returns the number of rows that were pending, and the rejections by kind. Rejects with `RequestError`. */
  async deliver(
    ids: string[],
    { uploads, admit }: Options = {},
  ): Promise<{ count: number; rejections: Map<string, Rejection> }> {
    const rows = ids.length > 0 ? await this.#table.claim(ids) : [];
    const rejections = new Map<string, Rejection>();
    this.#absent.clear();
    for (const row of rows) this.#noteAbsent(row);
    try {
      await this.#submit(await this.#tasks((await admit?.(rows)) ?? rows, uploads), rejections);
    } finally {
      await this.#table.unclaim(Object.fromEntries(this.#absent));
    }
    return { count: rows.length, rejections };
  }

  /** Returns the kinds of the pending rows that have become sent or invalid since the previous call. */
  takeCompleted(): Set<string> {
    const completed = this.#completed;
    this.#completed = new Set();
    return completed;
  }

  /** Returns the states of finished and unknown tasks, and whether all others are unfinished. */
  async outcomes(ids: string[]): Promise<[Map<string, string>, boolean]> {
    const found = new Map<string, string>();
    let isComplete = true;
    for (let start = 0; start < ids.length; start += IDS_MAX) {
      const rest = new Set(ids.slice(start, start + IDS_MAX));
      try {
        // If the archive is unavailable, a response omits the unknown tasks, or fails if it would be empty.
        while (rest.size > 0) {
          const more = await new Waiter(this.#connection).fetch([...rest], 0);
          if (more.length === 0) break;
          for (const { id, state } of more) if (rest.delete(id)) found.set(id, state);
        }
      } catch (error) {
        if ((error as RequestError).status !== 504) throw error;
        isComplete = false;
      }
    }
    return [found, isComplete];
  }

  /**
   * Records the tasks that unconfirmed rows were merged into. Rejects with `RequestError`.
   *
   * Returns the IDs for which the cluster names no task, each with the reason if it may have one.
   */
  async recover(kind: string, ids: string[]): Promise<Map<string, string | null>> {
    await this.#hooks?.check();
    let results: Result[];
    try {
      results = await this.#post(ids.map((id) => probe(id, kind)));
    } catch (error) {
      const { status = 0, message } = error as RequestError;
      if (![400, 409, 413].includes(status)) throw error;
      const half = ids.length >> 1;
      if (half === 0)
        return new Map(ids.map((id) => [id, `${UNCONFIRMED}, and its lookup was rejected: ${message}`]));
      const first = await this.recover(kind, ids.slice(0, half));
      return new Map([...first, ...(await this.recover(kind, ids.slice(half)))]);
    }
    const sent: Record<string, string> = {};
    const missing = new Map<string, string | null>();
    for (const [index, row] of ids.entries()) {
      const { id, error } = results[index] as Result;
      if (!error) sent[row] = id as string;
      else if (isFinal(error, true)) missing.set(row, error.kind === "conflict" ? FOREIGN : null);
    }
    await this.#table.markSent(sent);
    return missing;
  }

  /**
   * Completes the cancellation of rows that `recover` has just returned with `reasons`. A row becomes `cancelled` only if the cluster
   * would have retained its ID.
   */
  async settle(rows: Cancelling[], reasons: Map<string, string | null>): Promise<void> {
    const doubts = await this.#doubts(rows, ["unique", "idempotency_key"]);
    for (const { id } of rows) {
      const reason = reasons.get(id);
      if (reason) doubts.set(id, reason);
    }
    const absent = rows.filter(({ id }) => !doubts.has(id));
    await this.#table.markCancelled(Object.fromEntries(absent.map(({ id }) => [id, null])));
    const errors = Array.from(doubts, ([id, doubt]): [string, string] => [id, `${UNCANCELLED}: ${doubt}`]);
    await this.#markInvalid(errors, true);
  }

  /**
   * Returns the rows whose IDs the cluster may have purged, each with the reason. Call this after looking up their
   * IDs, because the cluster keeps purging. `merging` are the fields with which a row's ID is known only as an alias.
   */
  async #doubts(rows: (Cancelling | Claimed)[], merging: string[]): Promise<Map<string, string>> {
    const retainedMs = rows.length > 0 && this.#hooks ? await this.#hooks.retainedMs() : 0;
    const exposed = rows.filter(({ doubt_ms }) => doubt_ms + MARGIN_MS >= retainedMs);
    const ids = exposed.map(({ id }) => id);
    const doubts = new Map((await this.#table.withFields(ids, merging)).map((id) => [id, MERGED]));
    for (const { id, doubt_ms } of exposed) if (doubt_ms > DOUBT_MS) doubts.set(id, PURGED);
    return doubts;
  }

  /** Submits tasks without retries, so a rejection proves that the request had no effect. */
  async #post(bodies: string[]): Promise<Result[]> {
    const response = await this.#connection.send<{ tasks?: Result[] }>({
      method: "POST",
      path: "/v1/tasks",
      body: `{"tasks":[${bodies.join()}]}`,
    });
    if (response.tasks?.length !== bodies.length)
      throw new RequestError("the response to a submission is not from a taskd node");
    return response.tasks;
  }

  #noteAbsent({ id, claim, doubt_ms }: Claimed): void {
    if (doubt_ms === 0) this.#absent.set(id, claim);
  }

  #noteCompleted(rows: Claimed[], ids: string[]): void {
    const completed = new Set(ids);
    for (const { id, kind } of rows) if (completed.has(id)) this.#completed.add(kind);
  }

  /** Returns the submissions of the rows that need one, and marks the others. */
  async #tasks(rows: Claimed[], uploads: Options["uploads"]): Promise<Task[]> {
    const repeated = rows.filter(({ doubt_ms }) => doubt_ms !== 0);
    if (repeated[0])
      this.#log("info", `repeating ${repeated.length} unconfirmed submissions, such as ${repeated[0].id}`);
    const old = rows.flatMap(({ id, doubt_ms }) => (doubt_ms > DOUBT_MS ? id : []));
    const [found, isComplete] = await this.outcomes(old);
    const known = new Set(old.filter((id) => (found.has(id) ? found.get(id) !== "unknown" : isComplete)));
    // The archive knows tasks whose IDs the leader has purged, and would accept again.
    const finished = new Set(old.filter((id) => found.has(id) && known.has(id)));
    await this.#table.markSent(Object.fromEntries(Array.from(finished, (id) => [id, id])));
    const unknown = repeated.filter(({ id }) => !known.has(id));
    // The idempotency key of a row protects its repetition.
    const doubts = await this.#doubts(unknown, ["unique"]);
    const tasks: Task[] = [];
    const errors: [string, string][] = [];
    for (const row of rows.filter(({ id }) => !finished.has(id))) {
      try {
        tasks.push(this.#task(row, doubts.get(row.id), uploads?.get(row.id)));
      } catch (error) {
        errors.push([row.id, messageOf(error)]);
      }
    }
    await this.#markInvalid(errors);
    this.#noteCompleted(rows, [...finished, ...errors.map(([id]) => id)]);
    return tasks;
  }

  /** Throws an error if the row cannot be submitted. */
  #task(row: Claimed, doubt: string | undefined, upload: Upload | undefined): Task {
    const { id, kind, late_ms } = row;
    if (upload && "error" in upload) throw new Error(reasonOf({ row, body: "" }, upload.error));
    const task = parse(upload ? { kind, ...upload } : row, BATCH_BYTES_MAX);
    if (doubt && task.on_lost === "fail") return { row, body: probe(id, kind), doubt };
    if (doubt) this.#log("warning", `task ${id} may run twice: ${doubt}`);
    if ("delay" in task) task.delay = `${Math.max(Math.round(-late_ms), 0)}ms`;
    return { row, body: JSON.stringify({ ...task, id }) };
  }

  async #submit(all: Task[], rejections: Map<string, Rejection>): Promise<void> {
    // A row must not overtake one of its kind that an earlier request could not submit.
    const tasks = all.filter(({ row }) => !rejections.has(row.kind));
    if (tasks.length === 0) return;
    const size = tasks.reduce((sum, { body }) => sum + Buffer.byteLength(body), 0);
    const results = tasks.length === 1 || size <= this.#bytesMax ? await this.#send(tasks, size) : undefined;
    if (results) return this.#record(tasks, results, rejections);
    // Bisection finds the row that fails the whole request.
    await this.#submit(tasks.slice(0, tasks.length >> 1), rejections);
    await this.#submit(tasks.slice(tasks.length >> 1), rejections);
  }

  /** Returns `undefined` if the request has to be split. */
  async #send(tasks: Task[], size: number): Promise<Result[] | undefined> {
    await this.#hooks?.check();
    for (const { row } of tasks) this.#absent.delete(row.id);
    try {
      const results = await this.#post(tasks.map(({ body }) => body));
      this.#bytesMax = Math.min(this.#bytesMax + (this.#bytesMax >> 4), BATCH_BYTES_MAX);
      return results;
    } catch (error) {
      const { status = 0, message } = error as RequestError;
      // A proxy or a slow link may pass smaller requests.
      if ([0, 408, 413, 504].includes(status))
        this.#bytesMax = Math.max(Math.min(size, this.#bytesMax) >> 1, BATCH_BYTES_MIN);
      if (![400, 403, 409, 413].includes(status)) throw error;
      for (const { row } of tasks) this.#noteAbsent(row);
      // The cluster also denies single tasks, for example because of a lock outside the grant.
      const [kind = "", ...others] = new Set(tasks.map(({ row }) => row.kind));
      const isKindDenied = status === 403 && others.length === 0 && !(await this.#hooks?.isGranted(kind));
      if (tasks.length > 1 && !isKindDenied) return undefined;
      return tasks.map(() => ({
        error: { kind: "invalid", code: isKindDenied ? "forbidden" : undefined, message },
      }));
    }
  }

  async #record(tasks: Task[], results: Result[], rejections: Map<string, Rejection>): Promise<void> {
    const sent: Record<string, string> = {};
    const invalid: [string, string][] = [];
    for (const [index, task] of tasks.entries()) {
      const { row } = task;
      const { id, error } = results[index] as Result;
      const isDenied = error?.code === "forbidden";
      if (!error) sent[row.id] = id as string;
      else if (isFinal(error, task.doubt !== undefined))
        invalid.push([row.id, reasonOf(task, error.message)]);
      else {
        const isStale = error.code === STALE;
        rejections.set(row.kind, { message: error.message, isDenied, isStale });
        if (isDenied || isStale || ["full", "no_leader"].includes(error.kind)) this.#noteAbsent(row);
      }
    }
    await this.#table.markSent(sent);
    await this.#markInvalid(invalid);
    const rows = tasks.map(({ row }) => row);
    this.#noteCompleted(rows, [...Object.keys(sent), ...invalid.map(([id]) => id)]);
  }

  async #markInvalid(errors: [string, string][], isCancelling = false): Promise<void> {
    // PostgreSQL rejects NUL and lone surrogates.
    const clean = errors.map(
      ([id, error]) => [id, shorten(error.replace(/\0|\p{Surrogate}/gu, ""), 1024)] as const,
    );
    await this.#table.markInvalid(Object.fromEntries(clean), isCancelling);
    for (const [id, error] of clean.slice(0, 3)) this.#log("error", `outbox row ${id} is invalid: ${error}`);
  }
}
