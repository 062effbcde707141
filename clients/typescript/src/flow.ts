// The interface between a workflow function and its history.

import { createHash } from "node:crypto";
import { types } from "node:util";

import type { Client } from "./backend.js";
import { type Codec, decode, encodeValue } from "./codec.js";
import { checkStepName, type Definition } from "./definition.js";
import { OverLimit } from "./json.js";
import {
  INSTANTS_LEVEL,
  type NewStep,
  OLD_STEP_PAYLOAD_BYTES_MAX,
  PUBLISHED_BYTES_MAX,
  type StepRecord,
  type TaskDocument,
  VALUE_BYTES_MAX,
} from "./protocol.js";
import { digestOf } from "./replay/digest.js";
import type { Replay } from "./replay/replay.js";
import { applyCodec, parseResult } from "./replay/results.js";
import { UPGRADE_HINT } from "./replay/timeline.js";
import type { Selection } from "./replay/waits.js";
import { type Call, documentOf, serializeArguments, singleTask, type Step } from "./steps.js";
import { type Duration, milliseconds } from "./time.js";
import { currentTraceparent } from "./trace.js";

/** Ten years, the longest delay that the cluster accepts. */
const DELAY_MS_MAX = 10 * 366 * 86_400_000;

/** The options that can merge a task with another one, and their fields in the task schema. */
const DEDUPLICATING_OPTIONS = {
  key: "idempotency_key",
  unique: "unique",
  debounce: "debounce",
  debounceMax: "debounce_max",
};

/** A step, a sleep, or a wait for a signal or a message that a workflow has started. */
export interface Pending<R = unknown> {
  /** The name of the step. */
  readonly name: string;
  /** Waits for the step and resolves to its result. Rejects with `TaskFailed` or `SignalTimeout`. */
  result(): Promise<R>;
}

/** A timeout is a duration, which starts with the wait, or a point in time. */
type TimeoutOptions = { timeout?: Duration | Date | undefined };

type ResultOf<P> = P extends Pending<infer R> ? R : never;

/** The first argument of a workflow function. Each step, value and cleanup needs a unique name. */
export class Flow {
  /** The ID of the workflow. */
  readonly id: string;
  /** The version of the code that started the workflow. */
  readonly version: number;
  readonly #replay: Replay;
  readonly #client: Client;
  readonly #definition: Definition;
  readonly #started = new Set<Pending>();

  /** @internal */
  constructor(replay: Replay, client: Client, definition: Definition) {
    this.id = replay.id;
    this.version = replay.version;
    this.#replay = replay;
    this.#client = client;
    this.#definition = definition;
  }

  /** Runs a task or a child workflow as a step, and resolves to its result. Rejects with `TaskFailed`. */
  run<R>(name: string, step: Step<R>): Promise<R> {
    return resultOf(() => this.start(name, step));
  }

  /** Starts a task or a child workflow as a step without waiting for it. */
  start<R>(name: string, step: Step<R>): Pending<R> {
    const replay = this.#replay;
    replay.attemptWithinLimits(name, () => {
      const call = singleCall(name, step);
      if (replay.claim(name, call.definition.kind))
        replay.addStep({ name, task: this.#stepDocument(name, call), digest: digestOf(call.values) });
      else replay.compareArguments(name, call.values);
      replay.deferral.noteRecorded(call.args);
      replay.requireTask(name);
    });
    return this.#pending(name, singleTask(step)?.client.codec);
  }

  /** Waits for a duration or until a point in time, without occupying a worker. */
  sleep(name: string, when: Duration | Date): Promise<void> {
    return resultOf(() => this.startSleep(name, when));
  }

  /** Starts a sleep without waiting for it. */
  startSleep(name: string, when: Duration | Date): Pending<void> {
    this.#replay.attemptWithinLimits(name, () => {
      if (this.#replay.claim(name, "sleep"))
        this.#replay.addStep(
          types.isDate(when)
            ? { name, until_ms: this.#instantMs(when, `the end of the sleep ${name}`) }
            : { name, sleep_ms: delayMs(when, "duration") },
        );
    });
    return this.#pending(name, undefined);
  }

  /** Waits for a signal, which may already have arrived. Rejects with `SignalTimeout`, or with `TaskFailed` if the sender rejects it. */
  signal<T = unknown>(name: string, options: TimeoutOptions = {}): Promise<T> {
    return resultOf(() => this.startSignal<T>(name, options));
  }

  /** Starts the wait for a signal without blocking the workflow. */
  startSignal<T = unknown>(name: string, options: TimeoutOptions = {}): Pending<T> {
    const replay = this.#replay;
    replay.attemptWithinLimits(name, () => {
      checkWaitOptions(`signal ${name}`, options);
      if (replay.claim(name, "signal"))
        replay.addStep({ name, signal: true, ...this.#timeoutOf(name, options) });
      replay.timeline.declareSignal(name);
    });
    return this.#pending(name, this.#client.codec);
  }

  /** Waits for the oldest unread message on a topic, and resolves to its value. Rejects with `MessageTimeout`. */
  receive<T = unknown>(name: string, topic: string, options: TimeoutOptions = {}): Promise<T> {
    return resultOf(() => this.#startReceive<T>(name, topic, options));
  }

  /** Starts the wait for a message, for use in `first`. It takes a message only while the workflow waits for it. */
  startReceive<T = unknown>(name: string, topic: string): Pending<T> {
    return this.#startReceive(name, topic, {});
  }

  /** Waits until all steps have finished. Resolves to their results, or rejects for the first one in the list that did not succeed. */
  all<P extends readonly Pending[] | []>(steps: P): Promise<{ -readonly [K in keyof P]: ResultOf<P[K]> }> {
    return this.#replay.branches.internal(async (branch) => {
      const members = this.#members(steps);
      await this.#replay.wait({ mode: "all", names: members.map(({ name }) => name), branch });
      const results: unknown[] = [];
      for (const member of members) results.push(await member.result());
      return results as { -readonly [K in keyof P]: ResultOf<P[K]> };
    });
  }

  /** Resolves to the step whose event arrives first, even if it is a failure. The others run until the workflow ends. */
  first<P extends Pending>(steps: readonly P[]): Promise<P> {
    const replay = this.#replay;
    return replay.branches.internal(async (branch) => {
      const members = new Map(this.#members(steps).map((member) => [member.name, member]));
      const names = [...members.keys()];
      if (names.length === 0) replay.abort(new TypeError("flow.first() needs at least one step"));
      for (const name of names) replay.required.delete(name);
      // The Python SDK derives the same name.
      const record = `first:${createHash("sha256").update(names.join("\n")).digest("hex").slice(0, 32)}`;
      const { timeline } = replay;
      const { values } = replay.additions;
      const { receiveCount } = timeline;
      let winner: string | undefined;
      const select = (): Selection => {
        const recorded = values.get(record);
        winner = recorded ? (JSON.parse(recorded) as string) : timeline.earliest(names);
        // Without a winner, no member has finished, so the wait does not end in this decision.
        if (winner === undefined) return { mode: "any", names };
        const after = timeline.rivalsOf(names, timeline.arrivalOf(winner), receiveCount);
        return { mode: "all", names: [winner], after };
      };
      await replay.wait({ ...select(), branch, select });
      return replay.read(() => {
        if (!values.has(record)) replay.additions.addInternalValue(record, JSON.stringify(winner));
        return members.get(winner as string) as P;
      });
    });
  }

  /** Calls a function once, and records its result of up to 4 KiB for all replays. The function can be async. */
  value<T>(name: string, compute: () => T | Promise<T>): Promise<T> {
    const { codec } = this.#client;
    return this.#replay.branches.internal(async () => {
      const text = await this.#replay.value(name, async () =>
        encodeValue(await compute(), `the value ${name}`, VALUE_BYTES_MAX, codec),
      );
      return this.#replay.read(() => decode(JSON.parse(text), codec) as T);
    });
  }

  /** Returns the time of the latest outcome that the function has received, or else that of its start. It is equal in every replay. */
  now(): Date {
    const { timeline } = this.#replay;
    this.#replay.attempt(() => timeline.requireUpgrade("flow.now()"));
    return new Date(timeline.nowMs);
  }

  /** Sets the value that `handle.get(name)` returns once the function waits or ends. */
  publish(name: string, value: unknown): void {
    const replay = this.#replay;
    replay.attemptWithinLimits(undefined, () => {
      checkStepName(name);
      replay.timeline.requireUpgrade("flow.publish()");
      const subject = `the published value ${name}`;
      replay.publish(name, encodeValue(value, subject, PUBLISHED_BYTES_MAX, this.#client.codec));
    });
  }

  /**
   * Ends the function like a return, and calls it again with these arguments and an empty history.
   * Write `return flow.restart(...)`. The promise never resolves, and a `catch` or `finally` block around an
   * `await` of it cannot use the flow.
   */
  restart(...args: unknown[]): Promise<never> {
    const replay = this.#replay;
    const client = this.#client;
    const definition = this.#definition;
    return replay.restart(() => {
      replay.timeline.requireUpgrade("flow.restart()");
      const serialized = serializeArguments(definition.kind, args, client.codec);
      const call = { ...serialized, client, definition, fields: {}, traceparent: undefined, piped: false };
      const { payload } = this.#document(call);
      replay.sizes.checkArguments(payload, `${definition.kind}: the payload`);
      return payload;
    });
  }

  /**
   * Registers a task that runs when the workflow finishes. Cleanups run in reverse order.
   * With `on: "failure"`, it runs only after a failure, a cancellation or a timeout.
   */
  cleanup(name: string, step: Step, options: { on?: "always" | "failure" } = {}): void {
    this.#replay.attemptWithinLimits(name, () => {
      const call = singleCall(name, step);
      const { kind, version } = call.definition;
      if (version) throw new TypeError(`the cleanup ${name} cannot be the workflow ${kind}`);
      const { on = "always", ...unknown } = options;
      if (!["always", "failure"].includes(on) || Object.keys(unknown).length > 0)
        throw new TypeError(`cleanup ${name}: expected { on: "always" } or { on: "failure" }`);
      if (this.#replay.claim(name, "cleanup"))
        this.#replay.addCleanup({ name, task: this.#stepDocument(name, call), on });
      this.#replay.deferral.noteRecorded(call.args);
    });
  }

  /** Lets a replay skip a recorded step or cleanup, or a race discard a received message. It neither cancels nor undoes anything. */
  drop(name: string): void {
    this.#replay.attempt(() => {
      checkStepName(name);
      this.#replay.audit.drop(name);
    });
  }

  #startReceive<T>(name: string, topic: string, options: TimeoutOptions): Pending<T> {
    const replay = this.#replay;
    let hasTimeout = false;
    replay.attemptWithinLimits(name, () => {
      checkStepName(topic, "topic");
      checkWaitOptions(`receive ${name}`, options);
      replay.timeline.requireUpgrade("flow.receive()");
      if (replay.claim(name, "message")) replay.addStep({ name, topic, ...this.#timeoutOf(name, options) });
      replay.timeline.declareReceive(name, topic);
      hasTimeout = options.timeout !== undefined;
    });
    return this.#pending(name, this.#client.codec, hasTimeout);
  }

  /** The number of microtasks that a result takes determines the order of concurrent branches in recorded histories. */
  #pending<R>(name: string, codec: Codec | undefined, hasTimeout = false): Pending<R> {
    const replay = this.#replay;
    const result = (): Promise<R> =>
      replay.branches.internal(async (branch) => {
        branch.source = name;
        await replay.wait({ mode: "all", names: [name], branch, hasTimeout });
        const step = replay.timeline.step(name) as StepRecord;
        const download = replay.downloads.read(step);
        const json = parseResult(replay, step, download && (await download));
        return replay.read(() => applyCodec(replay.id, step, json, codec) as R);
      });
    const pending = { name, result };
    this.#started.add(pending);
    return pending;
  }

  #timeoutOf(name: string, { timeout }: TimeoutOptions): Pick<NewStep, "timeout_ms" | "until_ms"> {
    if (types.isDate(timeout))
      return { until_ms: this.#instantMs(timeout, `the timeout of the step ${name}`) };
    return { timeout_ms: timeout === undefined ? undefined : delayMs(timeout, "timeout") };
  }

  /** Converts a point in time to positive Unix milliseconds. */
  #instantMs(instant: Date, subject: string): number {
    const { level, nowMs } = this.#replay.timeline;
    const ms = instant.getTime();
    if (Number.isNaN(ms)) throw new TypeError(`${subject} is an invalid Date`);
    if (level < INSTANTS_LEVEL)
      throw new Error(
        `${subject} is a Date, which requires feature level ${INSTANTS_LEVEL}: ` +
          "upgrade all nodes to taskd 0.7, and run `taskd cluster finish-upgrade`",
      );
    if (ms - nowMs > DELAY_MS_MAX) throw new RangeError(`${subject} is more than 10 years after flow.now()`);
    return Math.max(ms, 1);
  }

  #stepDocument(name: string, call: Call): TaskDocument {
    const { timeline } = this.#replay;
    if (call.definition.version) timeline.requireUpgrade(`the child workflow ${call.definition.kind}`);
    for (const [option, field] of Object.entries(DEDUPLICATING_OPTIONS)) {
      if (field in call.fields)
        throw new TypeError(
          `the step ${name} cannot have the option ${option}: add using({ ${option}: undefined })`,
        );
    }
    const document = this.#document(call);
    if (timeline.isUpgraded || Buffer.byteLength(document.payload) <= OLD_STEP_PAYLOAD_BYTES_MAX)
      return document;
    throw new OverLimit(
      `the payload of the step ${name} exceeds the limit of ${OLD_STEP_PAYLOAD_BYTES_MAX} bytes: ` +
        `pass the data's location, or ${UPGRADE_HINT}`,
    );
  }

  /** Returns the document of a call, with the current trace context and the headers of the submit hooks. */
  #document(call: Call): TaskDocument {
    const traceparent = call.traceparent ?? currentTraceparent();
    const headers = this.#replay.isCheck ? undefined : call.client.headers(call.definition.kind);
    return documentOf(call, traceparent, undefined, headers);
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

/** Starts a step and returns its result. An exceeded limit rejects the promise. */
function resultOf<R>(start: () => Pending<R>): Promise<R> {
  try {
    return start().result();
  } catch (error) {
    return Promise.reject(error as Error);
  }
}

function checkWaitOptions(subject: string, options: object): void {
  const isOptions = typeof options === "object" && !types.isDate(options);
  if (Object.keys(options).some((option) => option !== "timeout") || !isOptions)
    throw new TypeError(`${subject}: expected options such as { timeout: "7d" }`);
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
