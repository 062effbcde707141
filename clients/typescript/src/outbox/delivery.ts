// Submits rows under their own IDs, so that a repeated submission creates no second task.

import { randomBytes } from "node:crypto";

import type { Connection } from "../client/connection.js";
import { Waiter } from "../client/waiter.js";
import { messageOf, RequestError } from "../errors.js";
import { clip } from "../json.js";
import type { Level } from "../worker/log.js";
import type { Claimed, Table } from "./table.js";

/** Half of the limit for the payloads of one request. Every valid document is smaller. */
export const BATCH_BYTES_MAX = 2 * 1024 * 1024;
const BATCH_BYTES_MIN = 16 * 1024;

/**
 * By default, the cluster retains an ID for a day, or until 500,000 later tasks have been purged. A busy cluster can reach that
 * number within this time.
 */
const DOUBT_MS = 5 * 60_000;
/** Covers the time from a claim to its submission, and the drift between the database and the leader. */
const MARGIN_MS = 60_000;

const IN_DOUBT =
  "an earlier submission was not confirmed, and the cluster may have purged its task since then";
const MERGED =
  "an earlier submission was not confirmed, and may have been merged into a task that has started";

export type Log = (level: Level, message: string) => void;

/** The reason why rows of a kind have to wait. */
export interface Rejection {
  message: string;
  isDenied: boolean;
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
}

interface Result {
  id?: string | null;
  error?: { kind: string; message: string; code?: string | undefined };
}

function isInvalid(error: NonNullable<Result["error"]>): boolean {
  return ["invalid", "conflict"].includes(error.kind) && error.code !== "forbidden";
}

export class Delivery {
  readonly #table: Table;
  readonly #connection: Connection;
  readonly #log: Log;
  readonly #hooks: Hooks | undefined;
  #bytesMax = BATCH_BYTES_MAX;
  /** The claims of the current rows that the cluster cannot have stored. */
  readonly #absent = new Map<string, string>();

  constructor(table: Table, connection: Connection, log: Log, hooks?: Hooks) {
    this.#table = table;
    this.#connection = connection;
    this.#log = log;
    this.#hooks = hooks;
  }

  /** Returns the number of rows that were pending, and the rejections by kind. Rejects with `RequestError`. */
  async deliver(ids: string[]): Promise<{ count: number; rejections: Map<string, Rejection> }> {
    const rows = ids.length > 0 ? await this.#table.claim(ids, BATCH_BYTES_MAX) : [];
    const rejections = new Map<string, Rejection>();
    this.#absent.clear();
    for (const row of rows) this.#noteAbsent(row);
    try {
      const tasks = await this.#tasks(rows);
      if (tasks.length > 0) await this.#submit(tasks, rejections);
    } finally {
      await this.#table.unclaim(Object.fromEntries(this.#absent));
    }
    return { count: rows.length, rejections };
  }

  /** Returns the states of finished and unknown tasks, and whether all others are unfinished. */
  async outcomes(ids: string[]): Promise<[Map<string, string>, boolean]> {
    const [found, rest] = [new Map<string, string>(), new Set(ids)];
    try {
      // If the archive is unavailable, a response omits the unknown tasks, or fails if it would be empty.
      while (rest.size > 0) {
        const more = await new Waiter(this.#connection).fetch([...rest], 0);
        if (more.length === 0) break;
        for (const { id, state } of more) if (rest.delete(id)) found.set(id, state);
      }
    } catch (error) {
      if ((error as RequestError).status !== 504) throw error;
      return [found, false];
    }
    return [found, true];
  }

  /**
   * Records the tasks that unconfirmed rows were merged into. Returns the IDs that the cluster lacks. Rejects with `RequestError`.
   *
   * Only a submission resolves the ID of a merged row. A dependency that does not exist ensures that it is otherwise rejected.
   */
  async recover(kind: string, ids: string[]): Promise<string[]> {
    await this.#hooks?.check();
    const after = { [randomBytes(16).toString("hex")]: "success" };
    let results: Result[];
    try {
      results = await this.#post(ids.map((id) => JSON.stringify({ id, kind, worker: true, after })));
    } catch (error) {
      if (![400, 409].includes((error as RequestError).status ?? 0)) throw error;
      return ids;
    }
    const sent: Record<string, string> = {};
    const missing: string[] = [];
    for (const [index, row] of ids.entries()) {
      const { id, error } = results[index] as Result;
      if (!error) sent[row] = id as string;
      else if (isInvalid(error)) missing.push(row);
    }
    await this.#table.markSent(sent);
    return missing;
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

  /** Returns the submissions of the rows that need one, and marks the others. */
  async #tasks(rows: Claimed[]): Promise<Task[]> {
    const repeated = rows.filter(({ doubt_ms }) => doubt_ms !== 0);
    if (repeated[0])
      this.#log("warning", `repeating ${repeated.length} unconfirmed submissions, such as ${repeated[0].id}`);
    const old = rows.flatMap(({ id, doubt_ms }) => (doubt_ms > DOUBT_MS ? id : []));
    const [found, isComplete] = await this.outcomes(old);
    const inDoubt = new Set(old.filter((id) => (found.has(id) ? found.get(id) === "unknown" : !isComplete)));
    // The archive knows tasks whose IDs the leader has purged, and would accept again.
    const finished = new Set(old.filter((id) => found.has(id) && !inDoubt.has(id)));
    await this.#table.markSent(Object.fromEntries(Array.from(finished, (id) => [id, id])));
    // This must follow the lookup, because the cluster keeps purging.
    const retainedMs = repeated.length > 0 && this.#hooks ? await this.#hooks.retainedMs() : 0;
    for (const { id, doubt_ms } of rows) if (doubt_ms + MARGIN_MS < retainedMs) inDoubt.delete(id);
    const tasks: Task[] = [];
    const errors: [string, string][] = [];
    for (const row of rows.filter(({ id }) => !finished.has(id))) {
      try {
        tasks.push({ row, body: this.#submission(row, inDoubt.has(row.id), retainedMs) });
      } catch (error) {
        errors.push([row.id, messageOf(error)]);
      }
    }
    await this.#markInvalid(errors);
    return tasks;
  }

  /** Throws an error if the row cannot be submitted. */
  #submission(row: Claimed, isInDoubt: boolean, retainedMs: number): string {
    const { id, kind, document, late_ms, doubt_ms } = row;
    if (document === null) throw new Error(`the document is larger than ${BATCH_BYTES_MAX} bytes`);
    const task = JSON.parse(document) as Record<string, unknown> | null;
    // Write access to the table must not be sufficient to run commands with the relay's token.
    if (task?.worker !== true || task.kind !== kind || ["after", "ref", "job"].some((name) => name in task))
      throw new Error("the document is not a single worker task of the row's kind");
    if (isInDoubt && task.on_lost === "fail") throw new Error(`${IN_DOUBT}; on_lost forbids a second run`);
    if (isInDoubt) this.#log("warning", `task ${id} may run twice: ${IN_DOUBT}`);
    else if (doubt_ms > retainedMs && "unique" in task)
      this.#log("warning", `task ${id} may run twice: ${MERGED}`);
    if ("delay" in task) task.delay = `${Math.max(Math.round(-late_ms), 0)}ms`;
    return JSON.stringify({ ...task, id });
  }

  async #submit(tasks: Task[], rejections: Map<string, Rejection>): Promise<void> {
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
    for (const [index, { row }] of tasks.entries()) {
      const { id, error } = results[index] as Result;
      const isDenied = error?.code === "forbidden";
      if (!error) sent[row.id] = id as string;
      else if (isInvalid(error)) invalid.push([row.id, error.message]);
      else {
        rejections.set(row.kind, { message: error.message, isDenied });
        if (isDenied || ["full", "no_leader"].includes(error.kind)) this.#noteAbsent(row);
      }
    }
    await this.#table.markSent(sent);
    await this.#markInvalid(invalid);
  }

  async #markInvalid(errors: [string, string][]): Promise<void> {
    // PostgreSQL rejects NUL and lone surrogates.
    const clean = errors.map(
      ([id, error]) => [id, clip(error.replace(/\0|\p{Surrogate}/gu, ""), 1024)] as const,
    );
    await this.#table.markInvalid(Object.fromEntries(clean));
    for (const [id, error] of clean.slice(0, 3)) this.#log("error", `outbox row ${id} is invalid: ${error}`);
  }
}
