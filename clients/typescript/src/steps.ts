// Steps, chains and groups, and their conversion to tasks with dependencies.

import type { Backend, Client } from "./backend.js";
import { type Codec, encodeArguments } from "./codec.js";
import type { RunningReplay } from "./context.js";
import type { Definition } from "./definition.js";
import { RequestError } from "./errors.js";
import { Handle } from "./handle.js";
import { randomId } from "./id.js";
import { encode, TooLarge } from "./json.js";
import { createMessage } from "./message.js";
import { optionOf } from "./options.js";
import {
  MESSAGE_BYTES_MAX,
  PAYLOAD_BYTES_MAX,
  type Payload,
  type Submission,
  type TaskDocument,
} from "./protocol.js";
import { isLarge, LARGE_BYTES_MAX } from "./reference.js";
import type { EncodedArguments } from "./replay/deferral.js";
import { currentTraceparent } from "./trace.js";

/** The node's limit on the dependencies of one task. */
const AFTER_MAX = 10_000;

/**
 * A task with serialized arguments.
 *
 * @internal
 */
export interface Call {
  client: Client;
  definition: Definition;
  /** The options, as fields of the task schema. */
  fields: Record<string, unknown>;
  /** The arguments, as a JSON array. */
  args: EncodedArguments;
  /** The arguments before serialization. */
  values: readonly unknown[];
  traceparent: string | undefined;
  /** True if the result of the previous step is the first argument. */
  piped: boolean;
}

type Part = Call | Group;

/** A task or a chain of tasks that has not been submitted. `R` is the result type of its last task. */
export class Step<R = unknown> {
  /** @internal */
  readonly parts: readonly Part[];

  /** @internal */
  constructor(parts: readonly Part[]) {
    this.parts = parts;
  }

  /** Submits all tasks and returns the handle of the last one. */
  async submit(): Promise<Handle<R>> {
    const [handle] = await new Group<R>([this]).submit();
    return handle as Handle<R>;
  }

  /**
   * Sends a message to the open workflow with this step's `unique` key, and starts the step if there is none.
   * If that workflow ends without reading the message, and is not canceled, the next one receives it.
   */
  async sendOrStart(
    topic: string,
    value?: unknown,
    options: { key?: string | undefined } = {},
  ): Promise<Handle<R>> {
    const call = singleTask(this);
    if (!call?.definition.version) throw new TypeError("sendOrStart requires a single workflow.step(...)");
    const { client, fields } = call;
    const { kind } = call.definition;
    if (fields.unique === undefined)
      throw new TypeError(`sendOrStart requires the option unique, which is the business key of ${kind}`);
    const [option] = ["idempotency_key", "debounce"].filter((field) => field in fields).map(optionOf);
    if (option)
      throw new TypeError(
        `sendOrStart does not support the option ${option}: add using({ ${option}: undefined })`,
      );
    const message = createMessage(topic, value, options, client.codec);
    const backend = client.backend();
    const traceparent = call.traceparent ?? currentTraceparent();
    const task = documentOf(call, traceparent, undefined, client.headers(kind));
    if (Buffer.byteLength(task.payload) > MESSAGE_BYTES_MAX)
      throw new TooLarge(`the payload of ${kind}`, MESSAGE_BYTES_MAX);
    return new Handle(backend, client.codec, await backend.sendOrStart(task, message));
  }
}

/** Steps that run in parallel. */
export class Group<R = unknown> {
  /** @internal */
  readonly members: readonly Step<R>[];

  /** @internal */
  constructor(members: readonly Step<R>[]) {
    this.members = members;
  }

  /** Submits all tasks and returns one handle for each member. */
  async submit(): Promise<Handle<R>[]> {
    const plan = new Plan();
    const last = new Set(plan.addGroup(this, { after: [] }));
    const { backend, tasks, codecs } = plan;
    if (!backend) return [];
    const answers = await backend.submit(tasks);
    const error = answers.find((answer) => typeof answer !== "string");
    if (error) {
      const accepted = answers.flatMap((answer, index) =>
        typeof answer === "string"
          ? new Handle(backend, codecs[index], answer, answer !== tasks[index]?.id)
          : [],
      );
      throw new RequestError(error.message, error.status, accepted);
    }
    // The tasks of a member are consecutive.
    const handles: Handle<R>[] = [];
    let start = 0;
    let created: string[] = [];
    for (const [index, { id }] of tasks.entries()) {
      const answer = answers[index] as string;
      if (answer === id) created.push(id);
      if (!last.has(id)) continue;
      handles.push(
        new Handle(backend, codecs[index], answer, answer !== id, index > start ? created : undefined),
      );
      start = index + 1;
      created = [];
    }
    return handles;
  }
}

/** Returns a step that runs steps and groups in sequence. If a task does not succeed, the later ones are canceled. */
export function chain<R>(...steps: [...(Step | Group)[], Step<R>]): Step<R> {
  if (!(steps.at(-1) instanceof Step)) throw new TypeError("the last element of a chain must be a step");
  return new Step(
    steps.flatMap((step): readonly Part[] => (step instanceof Group ? [step] : checked(step).parts)),
  );
}

/** Returns a group of steps or chains that run in parallel. */
export function group<R>(steps: Iterable<Step<R>>): Group<R> {
  return new Group(Array.from(steps, checked));
}

/**
 * Serializes the arguments of a call. With `replay`, that can be deferred.
 *
 * @internal
 */
export function serializeArguments(
  kind: string,
  given: readonly unknown[],
  codec: Codec | undefined,
  replay?: RunningReplay,
): Pick<Call, "args" | "values"> {
  // An optional parameter can be passed as undefined.
  const values = given.slice(0, given.findLastIndex((value) => value !== undefined) + 1);
  const subject = `${kind}: args`;
  const serialize = (): string => encodeArguments(values, subject, codec);
  return { args: replay ? replay.encodeArguments(serialize, subject) : serialize(), values };
}

/**
 * Returns the task of a `task.step()`, or `undefined` for anything else.
 *
 * @internal
 */
export function singleTask(step: unknown): Call | undefined {
  const [call, ...others] = step instanceof Step ? step.parts : [];
  return call instanceof Group || call?.piped || others.length > 0 ? undefined : call;
}

function checked<R>(step: Step<R>): Step<R> {
  if (!(step instanceof Step))
    throw new TypeError("expected a step: use task.step(), task.pipe() or chain()");
  return step;
}

/** The tasks that precede a step, and the form in which `pipe` receives their results. */
interface Previous {
  after: string[];
  pass?: Payload["pass"] | "empty";
}

/** The tasks of one submission. Dependencies precede their dependents. */
class Plan {
  readonly tasks: Submission[] = [];
  /** The codec of each task. The steps of a chain can belong to different apps. */
  readonly codecs: (Codec | undefined)[] = [];
  backend: Backend | undefined;
  readonly #traceparent = currentTraceparent();

  /** Returns the ID of the last task of each member. */
  addGroup(group: Group, previous: Previous): string[] {
    const ids: string[] = [];
    for (const { parts } of group.members) {
      let last = previous;
      for (const part of parts) last = this.#add(part, last);
      for (const id of last.after) ids.push(id);
    }
    return ids;
  }

  #add(part: Part, previous: Previous): Previous {
    if (part instanceof Group) {
      const after = this.addGroup(part, previous);
      // The step after an empty group still waits for the step before it.
      return after.length > 0 ? { after, pass: "results" } : { after: previous.after, pass: "empty" };
    }
    const { after } = previous;
    const { kind } = part.definition;
    if (after.length > AFTER_MAX) {
      throw new RangeError(`${kind}: a step can follow at most ${AFTER_MAX} tasks, not ${after.length}`);
    }
    this.backend ??= part.client.backend();
    this.codecs.push(part.client.codec);
    const task = documentOf(
      part,
      part.traceparent ?? this.#traceparent,
      previous.pass,
      part.client.headers(kind),
    ) as Submission;
    task.id = randomId();
    if (after.length > 0) task.after = after;
    this.tasks.push(task);
    return { after: [task.id], pass: "result" };
  }
}

/** @internal */
export function documentOf(
  call: Call,
  traceparent?: string,
  pass?: Previous["pass"],
  headers?: Payload["headers"],
): TaskDocument {
  const { kind, failureKind, version = 1 } = call.definition;
  let args = typeof call.args === "string" ? call.args : call.args();
  let rest = traceparent ? `,"traceparent":${JSON.stringify(traceparent)}` : "";
  if (headers) rest += `,"headers":${encode(headers, `${kind}: headers`, PAYLOAD_BYTES_MAX)}`;
  if (call.piped) {
    if (!pass) throw new TypeError(`${kind}: pipe() needs a previous step in a chain: use step() instead`);
    if (pass === "empty") args = args === "[]" ? "[[]]" : `[[],${args.slice(1)}`;
    else rest += `,"pass":"${pass}"`;
  }
  // The leader reads exactly this prefix.
  const prefix = version > 1 ? `{"version":${version},` : "{";
  const payload = `${prefix}"args":${args}${rest}}`;
  if (isLarge(payload) && Buffer.byteLength(payload) > LARGE_BYTES_MAX)
    throw new TooLarge(`${kind}: the payload`, LARGE_BYTES_MAX);
  return { kind, worker: true, payload, on_failure_kind: failureKind, ...call.fields };
}
