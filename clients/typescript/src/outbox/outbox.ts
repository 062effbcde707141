// Transactional enqueue: tasks are rows in the application's database until a relay submits them.

import type { App } from "../app.js";
import type { Settings } from "../client/settings.js";
import type { Codec } from "../codec.js";
import { Handle } from "../handle.js";
import { randomId } from "../id.js";
import type { TaskDocument } from "../protocol.js";
import { Site } from "../site.js";
import { documentOf, singleTask, type Step } from "../steps.js";
import { currentTraceparent } from "../trace.js";
import { checkAdmission } from "./admission.js";
import { Database, type DatabaseClient, type DatabasePool } from "./database.js";
import type { Log } from "./delivery.js";
import { executorOf, insert, type OutboxExecutor } from "./insertion.js";
import { Relay } from "./relay.js";
import { Router } from "./routing.js";
import { encode } from "./rows.js";
import { Statements } from "./sql.js";
import { Table } from "./table.js";

/** The settings of an outbox. */
export interface OutboxOptions {
  /** Rows stay in the table while this many tasks of their kind are waiting for a slot. The default is 10,000. */
  window?: number | undefined;
  /** The schema that contains the tables. By default, the `search_path` decides. */
  schema?: string | undefined;
}

/** The result type of a step. Steps of different kinds give a union. */
type ResultOf<S> = S extends Step<infer R> ? R : never;

/** A table of tasks that exist only if the transaction that added them commits. */
export class Outbox {
  /** @internal */
  readonly table: Table;
  readonly #app: App;
  readonly #window: number;

  /** Relays and handles take their connections from `pool`. */
  constructor(app: App, pool: DatabasePool, { window = 10_000, schema }: OutboxOptions = {}) {
    if (typeof pool?.totalCount !== "number") {
      throw new TypeError(
        "expected a Pool of node-postgres: if your library has none, install pg and create one for the outbox",
      );
    }
    if (!Number.isSafeInteger(window) || window < 1) throw new TypeError("window must be a positive integer");
    this.table = new Table(new Database(pool, `app:${app.name}`), new Statements(schema));
    this.#app = app;
    this.#window = window;
    app.attach(this, new Site(new.target));
  }

  /** Inserts a task or a workflow in the transaction of `connection`, without contacting the cluster. */
  async add<R>(connection: DatabaseClient | OutboxExecutor, step: Step<R>): Promise<Handle<R>> {
    const [handle] = await this.addMany(connection, [step]);
    return handle as Handle<R>;
  }

  /** Validates all steps, inserts them with few statements, and returns their handles in order. */
  async addMany<S extends Step>(
    connection: DatabaseClient | OutboxExecutor,
    steps: Iterable<S>,
  ): Promise<Handle<ResultOf<S>>[]> {
    const execute = executorOf(connection);
    // `Array.from` would convert a step or a group, which is not iterable, to an empty array.
    const rows = [...steps].map(prepare);
    const backend = this.#app.backend();
    // In test mode, the tasks must not run yet, because the caller's transaction is still open.
    if (!backend.defer) {
      const encoded = rows.map(({ id, task }) => encode(id, task));
      await insert(execute, this.table.insertion, encoded);
    }
    return rows.map(({ id, task, codec }) => {
      const stored = backend.defer?.({ ...task, id }) ?? id;
      return new Handle(backend, codec, stored, stored !== id);
    });
  }

  /** Creates the outbox's schema and tables, unless they exist. */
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
  relay(settings: Settings, name: string, isDev: boolean, log: Log, signal: AbortSignal): Promise<void> {
    this.table.database.takeOver();
    return new Relay(this.table, settings, this.#window, name, isDev, log).run(signal);
  }
}

/** Runs the submit hooks for a step, and validates its task. */
function prepare(step: Step): { id: string; task: TaskDocument; codec: Codec | undefined } {
  const call = singleTask(step);
  if (!call) throw new TypeError("an outbox accepts a single task.step(), but no chain, group or pipe");
  const headers = call.client.headers(call.definition.kind);
  const task = documentOf(call, call.traceparent ?? currentTraceparent(), undefined, headers);
  checkAdmission(task);
  return { id: randomId(), task, codec: call.client.codec };
}
