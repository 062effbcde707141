// Transactional enqueue: tasks are rows in the application's database until a relay submits them.

import { randomUUID } from "node:crypto";

import type { App } from "../app.js";
import type { Settings } from "../client/settings.js";
import { Handle } from "../handle.js";
import { checkRanges } from "../options.js";
import { documentOf, singleTask, type Step } from "../steps.js";
import { currentTraceparent } from "../trace.js";
import { Database, type DatabaseClient, type DatabasePool } from "./database.js";
import type { Log } from "./delivery.js";
import { Relay } from "./relay.js";
import { Router } from "./routing.js";
import { insert, Table } from "./table.js";

/** The settings of an outbox. */
export interface OutboxOptions {
  /** Rows stay in the table while this many tasks of their kind are waiting in the cluster. The default is 10,000. */
  window?: number | undefined;
}

/** A table of tasks that exist only if the transaction that added them commits. */
export class Outbox {
  /** @internal */
  readonly table: Table;
  readonly #app: App;
  readonly #window: number;

  /** Relays and handles take their connections from `pool`. */
  constructor(app: App, pool: DatabasePool, { window = 10_000 }: OutboxOptions = {}) {
    if (typeof pool?.totalCount !== "number") throw new TypeError("expected a Pool of node-postgres");
    if (!Number.isSafeInteger(window) || window < 1) throw new TypeError("window must be a positive integer");
    this.table = new Table(new Database(pool));
    this.#app = app;
    this.#window = window;
    app.attach(this);
  }

  /** Inserts a task or a workflow in the transaction of `client`, without contacting the cluster. */
  async add<R>(client: DatabaseClient, step: Step<R>): Promise<Handle<R>> {
    const call = singleTask(step);
    if (!call) throw new TypeError("an outbox accepts a single task.step(), but no chain, group or pipe");
    if (typeof client?.escapeLiteral !== "function") {
      throw new TypeError(
        "expected the client of node-postgres that ran BEGIN: a Pool would insert the row outside your transaction",
      );
    }
    checkRanges(call.definition.kind, call.fields);
    const { codec } = call.client;
    const headers = call.client.headers(call.definition.kind);
    const task = documentOf(call, call.traceparent ?? currentTraceparent(), undefined, headers);
    const id = randomUUID().replaceAll("-", "");
    const backend = this.#app.backend();
    // In test mode, the task must not run yet, because the caller's transaction is still open.
    const deferred = backend.defer?.({ ...task, id });
    if (deferred) return new Handle(backend, codec, deferred, deferred !== id);
    await insert(client, id, task);
    return new Handle(backend, codec, id);
  }

  /** Creates the outbox's tables, unless they exist. */
  async createTable(): Promise<void> {
    if (!this.#app.backend().defer) await this.table.create();
  }

  /** @internal */
  router(settings: Settings): Router {
    return new Router(this.table, settings);
  }

  /**
   * Runs a relay until `signal` is aborted. The process must have no other use for the pool.
   *
   * @internal
   */
  relay(settings: Settings, name: string, log: Log, signal: AbortSignal): Promise<void> {
    this.table.database.takeOver();
    return new Relay(this.table, settings, this.#window, name, log).run(signal);
  }
}
