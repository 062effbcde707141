// Forwards the cancellations of rows that the cluster may have received.

import type { Connection } from "../client/connection.js";
import type { RequestError } from "../errors.js";
import type { Delivery } from "./delivery.js";
import * as sql from "./sql.js";
import type { Cancelling, Table } from "./table.js";

const IN_FLIGHT_MS = sql.number("in_flight_ms");

interface Hooks {
  /** Is called before each cancellation, and can throw an error to prevent it. */
  check(): Promise<void>;
  warn(message: string): void;
}

export class Cancellations {
  readonly #table: Table;
  readonly #connection: Connection;
  readonly #delivery: Delivery;
  readonly #hooks: Hooks;
  #resumeAt = 0;
  /** The cancelling rows for which the cluster named no task, each with the reason if it may have one. */
  #missing = new Map<string, string | null>();

  constructor(table: Table, connection: Connection, delivery: Delivery, hooks: Hooks) {
    this.#table = table;
    this.#connection = connection;
    this.#delivery = delivery;
    this.#hooks = hooks;
  }

  /** Rejects with `RequestError`. */
  async forward(): Promise<void> {
    if (performance.now() < this.#resumeAt) return;
    const rows = await this.#table.cancelling();
    const [states, isComplete] = await this.#delivery.outcomes(rows.map(({ id, task_id }) => task_id ?? id));
    const isUnknown = (id: string): boolean => (states.has(id) ? states.get(id) === "unknown" : !isComplete);
    await this.#recover(rows.filter(({ id, task_id }) => !task_id && isUnknown(id)));
    const tasks: Record<string, string> = {};
    const missing: Cancelling[] = [];
    const start = performance.now();
    for (const row of rows.sort((a, b) => Number(!a.task_id) - Number(!b.task_id))) {
      const { id, task_id, age_ms } = row;
      const task = task_id ?? id;
      if (!states.has(task)) {
        await this.#hooks.check();
        try {
          await this.#connection.send({ method: "POST", path: `/v1/tasks/${task}/cancel`, body: "{}" });
        } catch (error) {
          const { status = 0, message } = error as RequestError;
          if (![403, 404, 409, 504].includes(status)) throw error;
          if (status === 403) {
            this.#hooks.warn(`the outbox cannot cancel a task: ${message}`);
            this.#resumeAt = performance.now() + sql.number("denied_ms");
            continue;
          }
          if (status === 504 || (status === 404 && !isComplete)) {
            // Only the archive can tell whether the task has existed.
            this.#resumeAt = performance.now() + sql.number("archive_ms");
            if (performance.now() > start + sql.number("request_ms")) break;
            continue;
          }
        }
      }
      if (task_id || states.get(task) !== "unknown") tasks[id] = task;
      else if (age_ms > IN_FLIGHT_MS && this.#missing.has(id)) missing.push(row);
    }
    await this.#table.markCancelled(tasks);
    await this.#delivery.settle(missing, this.#missing);
  }

  /** Checks whether rows were merged: immediately, and again when no submission can arrive any more. */
  async #recover(rows: Cancelling[]): Promise<void> {
    const [missing, kinds] = [new Map<string, string | null>(), new Map<string, string[]>()];
    for (const { id, kind, age_ms } of rows) {
      const reason = this.#missing.get(id);
      if (age_ms <= IN_FLIGHT_MS && reason !== undefined) missing.set(id, reason);
      else if (!kinds.get(kind)?.push(id)) kinds.set(kind, [id]);
    }
    this.#missing = missing;
    for (const [kind, ids] of kinds) {
      try {
        for (const [id, reason] of await this.#delivery.recover(kind, ids)) missing.set(id, reason);
      } catch (error) {
        const { status, message } = error as RequestError;
        if (status !== 403) throw error;
        this.#hooks.warn(`the outbox cannot cancel a task: ${message}`);
        this.#resumeAt = performance.now() + sql.number("denied_ms");
      }
    }
  }
}
