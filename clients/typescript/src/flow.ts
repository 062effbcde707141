// The interface between a workflow function and its history.

import { createHash } from "node:crypto";

import { type Codec, decode, encodeValue } from "./codec.js";
import { checkStepName } from "./definition.js";
import { TooLarge } from "./json.js";
import { type TaskDocument, VALUE_BYTES_MAX, WORKFLOW_PAYLOAD_BYTES_MAX } from "./protocol.js";
import type { Replay } from "./replay.js";
import { type Call, documentOf, singleTask, type Step } from "./steps.js";
import { type Duration, milliseconds } from "./time.js";
import { currentTraceparent } from "./trace.js";

/** Ten years, the longest delay that the cluster accepts. */
const DELAY_MS_MAX = 10 * 366 * 86_400_000;

/** A step, a sleep or a wait for a signal that a workflow has started. */
export interface Pending<R = unknown> {
  /** The name of the step. */
  readonly name: string;
  /** Waits for the step and resolves to its result. Rejects with `TaskFailed` or `SignalTimeout`. */
  result(): Promise<R>;
}

type ResultOf<P> = P extends Pending<infer R> ? R : never;

/** The first argument of a workflow function. Each step, value and cleanup needs a unique name. */
export class Flow {
  /** The ID of the workflow. */
  readonly id: string;
  /** The version of the code that started the workflow. */
  readonly version: number;
  readonly #replay: Replay;
  readonly #codec: Codec | undefined;
  readonly #started = new Set<Pending>();

  /** @internal */
  constructor(replay: Replay, codec: Codec | undefined) {
    this.id = replay.id;
    this.version = replay.version;
    this.#replay = replay;
    this.#codec = codec;
  }

  /** Runs a task as a step, and resolves to its result. Rejects with `TaskFailed`. */
  run<R>(name: string, step: Step<R>): Promise<R> {
    return this.start(name, step).result();
  }

  /** Starts a task as a step without waiting for it. */
  start<R>(name: string, step: Step<R>): Pending<R> {
    const codec = this.#replay.attempt(() => {
      const call = singleCall(name, step);
      if (this.#replay.claim(name, call.definition.kind))
        this.#replay.addStep({ name, task: stepDocument(name, call) });
      this.#replay.required.add(name);
      return call.client.codec;
    });
    return this.#pending(name, codec);
  }

  /** Waits for a time, without occupying a worker. */
  sleep(name: string, duration: Duration): Promise<void> {
    return this.startSleep(name, duration).result();
  }

  /** Starts a sleep without waiting for it. */
  startSleep(name: string, duration: Duration): Pending<void> {
    this.#replay.attempt(() => {
      if (this.#replay.claim(name, "sleep"))
        this.#replay.addStep({ name, sleep_ms: delayMs(duration, "duration") });
    });
    return this.#pending(name, undefined);
  }

  /** Waits for a signal, which may already have arrived. Rejects with `SignalTimeout`, or with `TaskFailed` if the sender rejects it. */
  signal<T = unknown>(name: string, options: { timeout?: Duration | undefined } = {}): Promise<T> {
    return this.startSignal<T>(name, options).result();
  }

  /** Starts the wait for a signal without blocking the workflow. */
  startSignal<T = unknown>(name: string, options: { timeout?: Duration | undefined } = {}): Pending<T> {
    this.#replay.attempt(() => {
      if (Object.keys(options).some((option) => option !== "timeout") || typeof options !== "object")
        throw new TypeError(`signal ${name}: expected options such as { timeout: "7d" }`);
      if (!this.#replay.claim(name, "signal")) return;
      const timeout_ms = options.timeout === undefined ? undefined : delayMs(options.timeout, "timeout");
      this.#replay.addStep({ name, signal: true, timeout_ms });
    });
    return this.#pending(name, this.#codec);
  }

  /** Waits until all steps have finished. Resolves to their results, or rejects for the first one in the list that did not succeed. */
  async all<P extends readonly Pending[] | []>(
    steps: P,
  ): Promise<{ -readonly [K in keyof P]: ResultOf<P[K]> }> {
    const members = this.#members(steps);
    await this.#replay.wait(
      "all",
      members.map(({ name }) => name),
    );
    const results: unknown[] = [];
    for (const member of members) results.push(await member.result());
    return results as { -readonly [K in keyof P]: ResultOf<P[K]> };
  }

  /** Resolves to the step that finishes first, even if it fails. The others run until the workflow ends. */
  async first<P extends Pending>(steps: readonly P[]): Promise<P> {
    const replay = this.#replay;
    const members = new Map(this.#members(steps).map((member) => [member.name, member]));
    const names = [...members.keys()];
    if (names.length === 0) replay.abort(new TypeError("flow.first() needs at least one step"));
    for (const name of names) replay.required.delete(name);
    // The Python SDK derives the same name.
    const record = `first:${createHash("sha256").update(names.join("\n")).digest("hex").slice(0, 32)}`;
    const winner = (): string => JSON.parse(replay.values.get(record) as string) as string;
    await replay.wait("any", replay.values.has(record) ? [winner()] : names);
    return replay.read(() => {
      if (!replay.values.has(record)) replay.record(record, JSON.stringify(replay.earliest(members)));
      return members.get(winner()) as P;
    });
  }

  /** Calls a function once, and records its result of up to 4 KiB for all replays. The function can be async. */
  async value<T>(name: string, compute: () => T | Promise<T>): Promise<T> {
    const text = await this.#replay.value(name, async () =>
      encodeValue(await compute(), `the value ${name}`, VALUE_BYTES_MAX, this.#codec),
    );
    return this.#replay.read(() => decode(JSON.parse(text), this.#codec) as T);
  }

  /**
   * Registers a task that runs when the workflow finishes. Cleanups run in reverse order.
   * With `on: "failure"`, it runs only after a failure, a cancellation or a timeout.
   */
  cleanup(name: string, step: Step, options: { on?: "always" | "failure" } = {}): void {
    this.#replay.attempt(() => {
      const call = singleCall(name, step);
      const { on = "always", ...unknown } = options;
      if (!["always", "failure"].includes(on) || Object.keys(unknown).length > 0)
        throw new TypeError(`cleanup ${name}: expected { on: "always" } or { on: "failure" }`);
      if (this.#replay.claim(name, "cleanup"))
        this.#replay.addCleanup({ name, task: stepDocument(name, call), on });
    });
  }

  /** Lets a replay skip a recorded step or cleanup. It neither cancels nor undoes anything. */
  drop(name: string): void {
    this.#replay.attempt(() => {
      checkStepName(name);
      this.#replay.audit.reach(name);
    });
  }

  #pending<R>(name: string, codec: Codec | undefined): Pending<R> {
    const wait = async (): Promise<R> => {
      await this.#replay.wait("all", [name]);
      const json = this.#replay.result(name);
      return this.#replay.read(() => decode(json, codec) as R);
    };
    const result = (): Promise<R> => {
      const promise = wait();
      this.#replay.branches.setSource(promise, name);
      return promise;
    };
    const pending = { name, result };
    this.#started.add(pending);
    return pending;
  }

  #members<P extends Pending>(steps: readonly P[]): P[] {
    const members = this.#replay.attempt(() => {
      if (!Array.isArray(steps) || !steps.every((step: Pending) => this.#started.has(step)))
        throw new TypeError("expected an array of results of flow.start()");
      return [...steps] as P[];
    });
    return members ?? [];
  }
}

/** Converts a duration to positive milliseconds. `due - now` is negative if the time has passed. */
function delayMs(duration: Duration, name: string): number {
  const ms = typeof duration === "number" && duration <= 0 ? 0 : milliseconds(duration, name);
  if (ms > DELAY_MS_MAX) throw new RangeError(`${name} exceeds the limit of 10 years`);
  return Math.max(ms, 1);
}

function singleCall(name: string, step: Step): Call {
  const call = singleTask(step);
  if (!call) throw new TypeError(`the step ${name} must be a single task.step(...)`);
  return call;
}

function stepDocument(name: string, call: Call): TaskDocument {
  const { kind, version } = call.definition;
  if (version) throw new TypeError(`the step ${name} cannot be the workflow ${kind}: submit it from a task`);
  const fields = {
    key: "idempotency_key",
    unique: "unique",
    debounce: "debounce",
    debounceMax: "debounce_max",
  };
  for (const [option, field] of Object.entries(fields)) {
    if (field in call.fields)
      throw new TypeError(
        `the step ${name} cannot have the option ${option}: add using({ ${option}: undefined })`,
      );
  }
  const document = documentOf(
    call,
    call.traceparent ?? currentTraceparent(),
    undefined,
    call.client.headers(kind),
  );
  if (Buffer.byteLength(document.payload) > WORKFLOW_PAYLOAD_BYTES_MAX)
    throw new TooLarge(`the payload of the step ${name}`, WORKFLOW_PAYLOAD_BYTES_MAX);
  return document;
}
