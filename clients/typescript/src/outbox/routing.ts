// Responds to the requests of handles whose tasks are still rows. The cluster is asked first, so the database has no effect on the
// handle of a task that the cluster knows.

import { setTimeout as sleep } from "node:timers/promises";

import { Connection, isTransient, type Request } from "../client/connection.js";
import type { Settings } from "../client/settings.js";
import { Transfers } from "../client/transfers.js";
import { RequestError } from "../errors.js";
import type { TaskResult } from "../protocol.js";
import { backoffMs } from "../time.js";
import { TIMEOUT_MS } from "./database.js";
import { Delivery, type Rejection, type Upload } from "./delivery.js";
import { checkOwner } from "./ownership.js";
import { clusterOf } from "./session.js";
import * as sql from "./sql.js";
import { type Found, isOutcomeUnknown, isPending, type Table } from "./table.js";
import { upload } from "./upload.js";

const TASK_PATH = /^\/v1\/(?:tasks|runs)\/([0-9a-f]{32})(\/cancel|\/(?:signals|messages|published)\/.+)?$/;

const QUICK_MS = sql.number("quick_ms");
const POLL_MS_MIN = sql.number("poll_min_ms");
const POLL_MS_MAX = sql.number("poll_max_ms");

interface Waited {
  tasks: TaskResult[];
  unknown: string[];
}

export class Router {
  readonly #table: Table;
  readonly #cluster: Connection;
  readonly #transfers: Transfers;
  readonly #timeoutMs: number;
  #clusterId: string | undefined;

  constructor(table: Table, settings: Settings) {
    this.#table = table;
    this.#cluster = new Connection(settings);
    this.#transfers = new Transfers(settings);
    this.#timeoutMs = settings.requestTimeoutMs;
  }

  async call<T>(request: Request): Promise<T> {
    if (request.path === "/v1/tasks/wait") return (await this.#wait(request)) as T;
    const [, id, action = ""] = TASK_PATH.exec(request.path) ?? [];
    if (!id || (request.method === "PUT" && !action)) return this.#cluster.call(request);
    let row: Found | undefined;
    for (let isQuick = true; !row; isQuick = false) {
      try {
        return await this.#cluster.call(request, isQuick ? QUICK_MS : undefined);
      } catch (error) {
        if (!(error instanceof RequestError)) throw error;
        const isMissing = error.status === 404;
        if (!isMissing && !(isQuick && isTransient(error))) throw error;
        [row] = await this.#find([id], isMissing);
        if (!row && isMissing) throw error;
      }
    }
    const isRead = request.method === "GET";
    if (action === "/cancel" && isPending(row)) {
      await this.#table.cancel(id);
      row = (await this.#find([id], true))[0] ?? row;
    } else if (!isRead && isPending(row)) {
      // Only the cluster stores signals and messages, so the row is submitted without waiting for its turn.
      row = await this.#deliver(row);
    }
    if (row.state === "sent")
      return this.#cluster.call({ ...request, path: request.path.replace(id, `${row.task_id}`) });
    if (isRead || action === "/cancel") return { ...viewOf(row), attempt_count: 0 } as T;
    throw new RequestError(`task ${id} accepts no signals or messages: its outbox row is ${row.state}`, 409);
  }

  /** Submits a row, with retries like a request. Returns the row when it is no longer pending. */
  async #deliver({ id, is_large: isLarge }: Found): Promise<Found> {
    const deadline = performance.now() + this.#timeoutMs;
    const delivery = new Delivery(this.#table, this.#cluster, (level, message) => {
      if (level !== "info") console.warn(message);
    });
    const uploads = new Map<string, Upload>();
    const submit = async (): Promise<Rejection> => {
      await this.#checkOwner();
      if (isLarge && uploads.size === 0) uploads.set(id, await upload(this.#table, this.#transfers, id));
      const [rejection] = (await delivery.deliver([id], { uploads })).rejections.values();
      if (rejection?.isStale) uploads.clear();
      return rejection ?? { message: "its row is locked", isDenied: false };
    };
    for (let failures = 1; ; failures++) {
      const { message, isDenied } = await submit().catch((error: unknown) => {
        if (!(error instanceof RequestError && isTransient(error))) throw error;
        return { message: error.message, isDenied: false };
      });
      const [row] = await this.#find([id], true);
      if (row && !isPending(row)) return row;
      const pauseMs = backoffMs(failures, POLL_MS_MIN, QUICK_MS);
      if (isDenied || performance.now() + pauseMs >= deadline) {
        const status = isDenied ? 403 : 503;
        throw new RequestError(`cannot signal task ${id}, which is still in the outbox: ${message}`, status);
      }
      await sleep(pauseMs);
    }
  }

  async #checkOwner(): Promise<void> {
    const owner = await this.#table.owner();
    if (owner === null || owner === this.#clusterId) return;
    this.#clusterId = await clusterOf(this.#cluster);
    checkOwner(this.#table, owner, this.#clusterId);
  }

  async #wait(request: Request): Promise<Waited> {
    const { ids, ...fields } = JSON.parse(request.body ?? "") as { ids: string[] };
    const { signal, waitMs: waitMsMax = 0 } = request;
    let first: Waited;
    try {
      first = await this.#cluster.call(request);
    } catch (error) {
      const isOutage = error instanceof RequestError && isTransient(error) && !signal?.aborted;
      const rows = isOutage ? await this.#find(ids, false) : [];
      const tasks = finished(rows);
      // The wait for a row that has no task yet continues during an outage.
      if (tasks.length === 0 && !rows.some(isPending)) throw error;
      await sleep(POLL_MS_MIN, undefined, { signal });
      return { tasks, unknown: [] };
    }
    if (first.unknown.length === 0) return first;
    const found = await this.#find(first.unknown, true, signal);
    const rows = new Map(found.map((row) => [row.id, row]));
    const tasks = [...first.tasks, ...finished(found)];
    const unknown = first.unknown.filter((id) => !rows.has(id));
    const answered = new Set([...unknown, ...tasks.map(({ id }) => id)]);
    // The IDs that the caller uses for each task. With `key` or `unique`, several rows can have one task.
    const names = new Map<string, string[]>();
    let waitMs = answered.size > 0 ? 0 : waitMsMax;
    for (const id of ids.filter((id) => !answered.has(id))) {
      const row = rows.get(id);
      const task = row?.task_id ?? id;
      if (!row || row.state === "sent") names.set(task, [...(names.get(task) ?? []), id]);
      // A row is polled more often as it becomes due, and less often the longer it has been waiting.
      else
        waitMs = Math.min(waitMs, Math.max(Math.round(Math.abs(row.late_ms) / 4), POLL_MS_MIN), POLL_MS_MAX);
    }
    if (names.size === 0) return sleep(waitMs, { tasks, unknown }, { signal });
    const body = JSON.stringify({ ...fields, ids: [...names.keys()], wait_ms: waitMs });
    const second = await this.#cluster.call<Waited>({ ...request, body, waitMs });
    return {
      tasks: [
        ...tasks,
        ...second.tasks.flatMap((task) => (names.get(task.id) ?? []).map((id) => ({ ...task, id }))),
      ],
      unknown: [...unknown, ...second.unknown.flatMap((task) => names.get(task) ?? [])],
    };
  }

  /** Reads rows. Retries like a request if the table is required, and otherwise ignores an error. */
  async #find(ids: string[], isRequired: boolean, signal?: AbortSignal): Promise<Found[]> {
    const deadline = performance.now() + this.#timeoutMs;
    for (;;) {
      const timeoutMs = Math.min(Math.max(deadline - performance.now(), QUICK_MS), TIMEOUT_MS);
      try {
        return await this.#table.find(ids, timeoutMs);
      } catch (error) {
        if (!isRequired) return [];
        if (performance.now() >= deadline) throw error;
      }
      await sleep(QUICK_MS / 2, undefined, { signal });
    }
  }
}

/** Describes a row like a task. */
function viewOf({ id, state, error }: Found): TaskResult {
  // Discarding such a row does not change its outcome.
  if (error && isOutcomeUnknown(error)) return { id, state: "failed", error: { message: error } };
  if (state === "invalid")
    return { id, state: "failed", error: { message: `the outbox could not submit the task: ${error}` } };
  if (state === "cancelled") return { id, state, error: { message: "the task was cancelled in the outbox" } };
  return { id, state: state === "ready" ? "queued" : state };
}

function finished(rows: Found[]): TaskResult[] {
  return rows.filter(({ state }) => state === "cancelled" || state === "invalid").map(viewOf);
}
