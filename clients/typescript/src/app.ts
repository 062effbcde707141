import { types } from "node:util";

import type { Backend, Client } from "./backend.js";
import { Cluster } from "./client/cluster.js";
import { resolveSettings } from "./client/settings.js";
import type { Codec } from "./codec.js";
import { type Context, currentAttempt, rejectInWorkflow } from "./context.js";
import {
  checkDefinition,
  checkName,
  type Definition,
  type DefinitionOptions,
  type Handler,
  type WorkflowOptions,
} from "./definition.js";
import { type Defaults, defaultsOf } from "./edition.js";
import { type AroundHook, checkReplay, execute } from "./execute.js";
import type { Flow } from "./flow.js";
import { Handle, type WaitOptions } from "./handle.js";
import { Job } from "./job.js";
import type { Json } from "./json.js";
import type { Outbox } from "./outbox/outbox.js";
import type { Outcome } from "./protocol.js";
import { RUNTIME, type Runtime } from "./runtime.js";
import { Hooks, Site } from "./site.js";
import { hasTracer } from "./span.js";
import { documentOf, Group, Step } from "./steps.js";
import { createTask, type Task } from "./task.js";
import type { Testing } from "./testing/api.js";
import { TestBackend } from "./testing/backend.js";
import type { Duration } from "./time.js";
import { versionProblem } from "./versions.js";

/** The settings of an app. `TASKD_CONNECTION_FILE` supplies the URLs, token and CA that are not set. */
export interface AppOptions {
  /** Selects the recommended defaults of a release, which the other options override. */
  edition?: "0.5" | "0.6" | "0.7" | undefined;
  /** `http://HOST:PORT`, `https://HOST:PORT` or `unix:PATH`; several nodes are separated by commas. The default is `TASKD_URL`. */
  url?: string | undefined;
  /** The bearer token. The default is `TASKD_BEARER`. */
  token?: string | undefined;
  /** A PEM file with the CA certificates for HTTPS. The default is `TASKD_CA_FILE`. */
  caFile?: string | undefined;
  /** The time for which a request is retried, on all nodes in turn. The default is 15 s. */
  requestTimeout?: Duration | undefined;
  /** Converts the arguments and results that are not JSON values. */
  codec?: Codec | undefined;
  /** Stores the last 4 KiB of a failed attempt's output. With edition 0.7, all output is also a live log. */
  captureLogs?: boolean | undefined;
}

/** The time zone and the policies of a schedule. */
export interface ScheduleOptions {
  /** An IANA time zone. The default is UTC. */
  tz?: string;
  /** The policy for a run that is due before the previous one has finished. The default is `allow`. */
  overlap?: "allow" | "forbid" | "replace";
  /** The policy for runs that were missed while the cluster had no leader. The default is `once`. */
  misfire?: "skip" | "once" | "all";
}

/** `A`, but not a source of inference. With the built-in `NoInfer`, key functions could not omit trailing parameters. */
type Given<A> = [A][A extends unknown ? 0 : never];

type SubmitHook = (kind: string, headers: Record<string, Json | undefined>) => void;

const SCHEDULE_NAME = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;
const SCHEDULE_PAYLOAD_BYTES_MAX = 4096;
/** The delay of a task whose definition was removed from the files after the worker started. */
const UNKNOWN_KIND_DELAY_MS = 5000;
/** The delay of a task that needs newer code, which another worker may already have. */
const OLD_VERSION_DELAY_MS = 1000;

/** A set of task definitions, and a client that connects on first use. */
export class App {
  /** The prefix of the task kinds. */
  readonly name: string;
  #options: AppOptions;
  readonly #defaults: Defaults;
  readonly #client: Client;
  readonly #definitions = new Map<string, Definition>();
  readonly #schedules = new Map<string, () => object>();
  /** The site of each task, of each schedule and of the outbox. */
  readonly #sites = new Map<string, Site>();
  readonly #startupHooks = new Hooks<() => unknown>();
  readonly #shutdownHooks = new Hooks<() => unknown>();
  readonly #submitHooks = new Hooks<SubmitHook>();
  readonly #aroundHooks = new Hooks<AroundHook>();
  #cluster: Cluster | undefined;
  #testing: TestBackend | undefined;
  #outbox: Outbox | undefined;

  constructor(name: string, options: AppOptions = {}) {
    checkName("app name", name);
    rejectUnknown(options, ["edition", "url", "token", "caFile", "requestTimeout", "codec", "captureLogs"]);
    this.#defaults = defaultsOf(options.edition);
    const { codec } = options;
    if (codec && (typeof codec.serialize !== "function" || typeof codec.deserialize !== "function"))
      throw new TypeError("codec must have the methods serialize and deserialize");
    this.#client = { codec, backend: () => this.backend(), headers: (kind) => this.#headers(kind) };
    this.name = name;
    this.#options = { ...options };
  }

  /** Defines the task `APP.NAME`. The handler can be synchronous or asynchronous. */
  task<A extends unknown[], R>(name: string, handler: (...args: A) => R | Promise<R>): Task<A, R>;
  task<A extends unknown[], R>(
    name: string,
    options: DefinitionOptions<Given<A>>,
    handler: (...args: A) => R | Promise<R>,
  ): Task<A, R>;
  task(name: string, second: DefinitionOptions | Handler, third?: Handler): Task {
    const [options, handler] = overloaded<DefinitionOptions>("task", name, second, third);
    return this.#define(new Site(App.prototype.task), name, options, handler);
  }

  /**
   * Defines the workflow `APP.NAME`. Its function takes a `Flow` before its arguments. The function can be replayed at any wait, so it
   * must be deterministic, await only its flow, and leave all effects to its steps.
   */
  workflow<A extends unknown[], R>(
    name: string,
    handler: (flow: Flow, ...args: A) => R | Promise<R>,
  ): Task<A, R>;
  workflow<A extends unknown[], R>(
    name: string,
    options: WorkflowOptions<Given<A>>,
    handler: (flow: Flow, ...args: A) => R | Promise<R>,
  ): Task<A, R>;
  workflow(name: string, second: unknown, third?: unknown): Task {
    const [{ version = 1, ...options }, handler] = overloaded<WorkflowOptions>(
      "workflow",
      name,
      second,
      third,
    );
    if (!Number.isInteger(version) || version < 1 || version >= 2 ** 32)
      throw new TypeError(`workflow ${name}: version must be a positive integer`);
    if ("retryOn" in options)
      throw new TypeError(`the workflow ${name} cannot have the option retryOn: set it on a step`);
    return this.#define(new Site(App.prototype.workflow), name, options, handler, version);
  }

  /** Returns a reference to a job of the cluster configuration, without contacting the cluster. */
  job<R = Record<string, Json>>(name: string): Job<R> {
    return new Job(this.#client, name);
  }

  /** Returns a handle for an existing task. */
  handle<R = unknown>(id: string): Handle<R> {
    if (!/^[0-9a-f]{32}$/.test(id))
      throw new TypeError(`invalid task ID ${JSON.stringify(id)}: expected 32 hexadecimal digits`);
    return new Handle(this.backend(), this.#client.codec, id);
  }

  /** Waits until all tasks have finished. Returns the results in order, or rejects for the first task that did not succeed. */
  async results<R>(handles: Iterable<Handle<R>>, options: WaitOptions = {}): Promise<R[]> {
    const list = [...handles];
    await Handle.settle(list, options);
    return list.map((handle) => handle.value());
  }

  /** Declares the schedule `APP-NAME`, which each worker creates or updates when it starts. */
  schedule(name: string, cron: string, step: Step, options: ScheduleOptions = {}): void {
    const fullName = `${this.name}-${name}`.toLowerCase().replace(/[._]/g, "-");
    if (!SCHEDULE_NAME.test(fullName)) {
      throw new TypeError(
        `invalid schedule name ${JSON.stringify(fullName)}: expected at most 63 letters, digits or '-'`,
      );
    }
    rejectUnknown(options, ["tz", "overlap", "misfire"]);
    const [call, ...others] = step instanceof Step ? step.parts : [];
    if (!call || call instanceof Group || others.length > 0) {
      throw new TypeError(`schedule ${fullName}: expected a single task, such as task.step()`);
    }
    const task = documentOf(call);
    if (task.idempotency_key ?? task.at)
      throw new TypeError(`schedule ${fullName}: a scheduled task cannot have the option key or at`);
    if (Buffer.byteLength(task.payload) > SCHEDULE_PAYLOAD_BYTES_MAX) {
      throw new RangeError(
        `schedule ${fullName}: the arguments exceed the limit of ${SCHEDULE_PAYLOAD_BYTES_MAX} bytes`,
      );
    }
    const site = new Site(App.prototype.schedule);
    this.#claim(`schedule ${fullName}`, site, `the schedule ${fullName} is already declared`);
    const { tz: zone, overlap, misfire } = options;
    // The task can still receive a failure callback.
    this.#schedules.set(fullName, () => ({ cron, task: documentOf(call), zone, overlap, misfire }));
  }

  /** Registers a function that each handler process calls and awaits before it accepts tasks. */
  onStartup(hook: () => unknown): void {
    this.#startupHooks.add(hook, new Site(App.prototype.onStartup));
  }

  /** Registers a function that each handler process calls and awaits before a graceful exit. Hooks run in reverse order. */
  onShutdown(hook: () => unknown): void {
    this.#shutdownHooks.add(hook, new Site(App.prototype.onShutdown));
  }

  /** Registers a synchronous function that can set the headers of each submitted task. */
  onSubmit(hook: SubmitHook): void {
    this.#submitHooks.add(hook, new Site(App.prototype.onSubmit));
  }

  /** Registers a function that wraps every attempt. It must call `run`, which settles like the handler. Hooks nest in order. */
  aroundTask(hook: (context: Context, run: () => Promise<unknown>) => unknown): void {
    this.#aroundHooks.add(hook, new Site(App.prototype.aroundTask));
  }

  /** Enters test mode, in which tasks run in this process without a node, until `close` is called. */
  testing({ eager = true }: { eager?: boolean } = {}): Testing {
    if (this.#testing) throw new Error("the app is already in test mode: call close() first");
    this.#testing = new TestBackend(this[RUNTIME](), this.#client.codec, eager, () => {
      this.#testing = undefined;
    });
    return this.#testing;
  }

  /** @internal */
  attach(outbox: Outbox, site: Site): void {
    this.#claim("outbox", site, `the app ${this.name} already has an outbox`);
    this.#outbox = outbox;
    this.#cluster = undefined;
  }

  /** @internal */
  backend(): Backend {
    rejectInWorkflow();
    if (this.#testing) return this.#testing;
    if (this.#cluster) return this.#cluster;
    const settings = resolveSettings(this.#options);
    return (this.#cluster = new Cluster(settings, this.#outbox?.router(settings)));
  }

  /** @internal */
  [RUNTIME](): Runtime {
    const environment = { client: this.#client, hooks: this.#aroundHooks, defaults: this.#defaults };
    const captureLogs = this.#options.captureLogs ?? this.#defaults.captureLogs;
    return {
      outbox: this.#outbox,
      describe: () => ({
        name: this.name,
        kinds: [...this.#definitions.keys()],
        versions: Object.fromEntries(
          [...this.#definitions].flatMap(([kind, { version }]) => (version ? [[kind, version]] : [])),
        ),
        queues: Object.fromEntries(Array.from(this.#definitions, ([kind, { queue }]) => [kind, queue])),
        atMostOnce: [...this.#definitions].flatMap(([kind, { onLost }]) => (onLost === "fail" ? kind : [])),
        captureLogs,
        hasLiveLogs: captureLogs && this.#defaults.liveLogs,
        hasSpans: this.#defaults.spans && hasTracer(),
        hasOutbox: this.#outbox !== undefined,
        hasLargeValues: true,
        parks: this.#defaults.parks,
        hasDecisionSlots: this.#defaults.decisionSlots,
        pausesUndeclared: this.#defaults.pausesUndeclared,
        schedules: Array.from(this.#schedules, ([name, body]) => [name, body()]),
        settings: resolveSettings(this.#options),
      }),
      redirect: (url) => {
        this.#options = { ...this.#options, url, token: "" };
        this.#cluster = undefined;
      },
      startUp: async () => {
        for (const hook of this.#startupHooks.list) await hook();
      },
      shutDown: async () => {
        const errors: unknown[] = [];
        for (const hook of this.#shutdownHooks.list.toReversed()) {
          try {
            await hook();
          } catch (error) {
            errors.push(error);
          }
        }
        if (errors.length > 0) throw new AggregateError(errors, "a shutdown hook failed");
      },
      current: () => currentAttempt.getStore()?.start,
      execute: (start, controls, stub, parking) => {
        if (stub) return execute(stub.definition, { ...environment, client: stub.client }, start, controls);
        const definition = this.#definitions.get(start.kind);
        if (!definition)
          return decline(`the app ${this.name} does not define ${start.kind}`, UNKNOWN_KIND_DELAY_MS);
        const problem = versionProblem(start, this.#definitions);
        if (problem) return decline(problem, OLD_VERSION_DELAY_MS);
        return execute(definition, environment, start, controls, parking);
      },
      check: async (start, storage) => {
        const message = versionProblem(start, this.#definitions);
        if (message) return { message };
        return checkReplay(this.#definitions.get(start.kind) as Definition, environment, start, storage);
      },
    };
  }

  #define(site: Site, name: string, options: DefinitionOptions, handler: Handler, version?: number): Task {
    const { queue = "default", retryOn, ...defaults } = options;
    const definition = {
      kind: `${this.name}.${name}`,
      handler,
      queue,
      retryOn,
      onLost: defaults.onLost,
      version,
    };
    const task = createTask(this.#client, definition, defaults, (...args) => this.#register(...args));
    this.#register(definition, site);
    return task;
  }

  #register(definition: Definition, site: Site): void {
    checkDefinition(definition);
    this.#claim(`task ${definition.kind}`, site, `the task ${definition.kind} is already defined`);
    this.#definitions.set(definition.kind, definition);
  }

  /** Throws an error with the message `conflict` if `name` is taken, unless its module has been reloaded. */
  #claim(name: string, site: Site, conflict: string): void {
    site.checkReplaces(this.#sites.get(name), this, conflict);
    this.#sites.set(name, site);
  }

  #headers(kind: string): Record<string, Json> | undefined {
    if (this.#submitHooks.list.length === 0) return undefined;
    const headers: Record<string, Json> = {};
    for (const hook of this.#submitHooks.list) {
      if (types.isPromise(hook(kind, headers))) throw new TypeError("an onSubmit hook must not be async");
    }
    const entries = Object.entries(headers).filter(([, value]) => value !== undefined);
    return entries.length > 0 ? Object.fromEntries(entries) : undefined;
  }
}

function decline(message: string, delayMs: number): Promise<Outcome> {
  return Promise.resolve({ outcome: "declined", retry_after_ms: delayMs, error: { message } });
}

/** Returns the options and the handler of a call whose options can be omitted. */
function overloaded<O extends object>(
  method: string,
  name: string,
  second: unknown,
  third: unknown,
): [Partial<O>, Handler] {
  const [options, handler] = typeof second === "function" ? [{}, second] : [second, third];
  if (typeof name !== "string" || typeof handler !== "function" || (typeof second === "function" && third))
    throw new TypeError(`expected app.${method}(name, handler) or app.${method}(name, options, handler)`);
  checkName(`${method} name`, name);
  return [options as Partial<O>, handler as Handler];
}

function rejectUnknown(options: object, known: string[]): void {
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown) throw new TypeError(`unknown option ${unknown}: expected one of ${known.join(", ")}`);
}
