// Submits rows under their own IDs, so that a repeated submission creates no second task.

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

const IN_DOUBT =
  "an earlier submission was not confirmed, and the cluster may have purged its task since then";

export type Log = (level: Level, message: string) => void;

/** The reason why rows of a kind have to wait. */
export interface Rejection {
  message: string;
  isDenied: boolean;
}

interface Task {
  row: Claimed;
  body: string;
}

interface Result {
  id?: string | null;
  error?: { kind: string; message: string; code?: string | undefined };
}

export class Delivery {
  readonly #table: Table;
  readonly #connection: Connection;
  readonly #log: Log;
  readonly #check: (() => Promise<void>) | undefined;
  #bytesMax = BATCH_BYTES_MAX;

  /** `check` is called before each submission, and can throw an error to prevent it. */
  constructor(table: Table, connection: Connection, log: Log, check?: () => Promise<void>) {
    this.#table = table;
    this.#connection = connection;
    this.#log = log;
    this.#check = check;
  }

  /** Returns the number of rows that were pending, and the rejections by kind. Rejects with `RequestError`. */
  async deliver(ids: string[]): Promise<{ count: number; rejections: Map<string, Rejection> }> {
    const rows = ids.length > 0 ? await this.#table.claim(ids, BATCH_BYTES_MAX) : [];
    const old = rows.flatMap(({ id, doubt_ms }) => (doubt_ms > DOUBT_MS ? id : []));
    const inDoubt = new Set(old.length > 0 ? await this.#unknown(old) : []);
    const tasks: Task[] = [];
    const errors: [string, string][] = [];
    for (const row of rows) {
      try {
        tasks.push({ row, body: this.#submission(row, inDoubt.has(row.id)) });
      } catch (error) {
        errors.push([row.id, messageOf(error)]);
      }
    }
    await this.#markInvalid(errors);
    const rejections = new Map<string, Rejection>();
    if (tasks.length > 0) await this.#submit(tasks, rejections);
    return { count: rows.length, rejections };
  }

  async #unknown(ids: string[]): Promise<string[]> {
    try {
      const outcomes = await new Waiter(this.#connection).fetch(ids, 0);
      return outcomes.flatMap(({ id, state }) => (state === "unknown" ? id : []));
    } catch (error) {
      // An unavailable archive must not stop the relay.
      if ((error as RequestError).status !== 504) throw error;
      return ids;
    }
  }

  /** Throws an error if the row cannot be submitted. */
  #submission({ id, kind, document, late_ms }: Claimed, isInDoubt: boolean): string {
    if (document === null) throw new Error(`the document is larger than ${BATCH_BYTES_MAX} bytes`);
    const task = JSON.parse(document) as Record<string, unknown> | null;
    // Write access to the table must not be sufficient to run commands with the relay's token.
    if (task?.worker !== true || task.kind !== kind || ["after", "ref", "job"].some((name) => name in task))
      throw new Error("the document is not a single worker task of the row's kind");
    if (isInDoubt && task.on_lost === "fail") throw new Error(`${IN_DOUBT}; on_lost forbids a second run`);
    if (isInDoubt) this.#log("warning", `task ${id} may run twice: ${IN_DOUBT}`);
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
    await this.#check?.();
    const body = `{"tasks":[${tasks.map((task) => task.body).join()}]}`;
    try {
      const response = await this.#connection.call<{ tasks?: Result[] }>({
        method: "POST",
        path: "/v1/tasks",
        body,
      });
      if (response.tasks?.length !== tasks.length)
        throw new RequestError("the response to a submission is not from a taskd node");
      this.#bytesMax = Math.min(this.#bytesMax + (this.#bytesMax >> 4), BATCH_BYTES_MAX);
      return response.tasks;
    } catch (error) {
      const { status = 0, message } = error as RequestError;
      // A proxy or a slow link may pass smaller requests.
      if ([0, 408, 413, 504].includes(status))
        this.#bytesMax = Math.max(Math.min(size, this.#bytesMax) >> 1, BATCH_BYTES_MIN);
      if (![400, 403, 409, 413].includes(status)) throw error;
      const isKindDenied = status === 403 && new Set(tasks.map(({ row }) => row.kind)).size === 1;
      if (tasks.length > 1 && !isKindDenied) return undefined;
      return tasks.map(() => ({
        error: { kind: "invalid", code: isKindDenied ? "forbidden" : undefined, message },
      }));
    }
  }

  async #record(tasks: Task[], results: Result[], rejections: Map<string, Rejection>): Promise<void> {
    const sent: Record<string, string> = {};
    const invalid: [string, string][] = [];
    const absent: string[] = [];
    for (const [index, { row }] of tasks.entries()) {
      const { id, error } = results[index] as Result;
      const isDenied = error?.code === "forbidden";
      if (!error) sent[row.id] = id as string;
      else if (["invalid", "conflict"].includes(error.kind) && !isDenied)
        invalid.push([row.id, error.message]);
      else {
        rejections.set(row.kind, { message: error.message, isDenied });
        if ((isDenied || error.kind === "full") && row.doubt_ms === 0) absent.push(row.id);
      }
    }
    await this.#table.markSent(sent);
    await this.#table.unclaim(absent);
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
