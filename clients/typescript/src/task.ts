import type { Client } from "./backend.js";
import { currentAttempt } from "./context.js";
import { ATTEMPT_OPTIONS, type Definition, type Failure, type Handler } from "./definition.js";
import type { Handle } from "./handle.js";
import { compileOptions, type TaskOptions } from "./options.js";
import { Site } from "./site.js";
import { Group, serializeArguments, Step } from "./steps.js";

type Tail<A extends unknown[]> = A extends [unknown?, ...infer Rest] ? Rest : never;

/** A task whose handler has the parameters `A` and the result type `R`. */
export interface Task<A extends unknown[] = unknown[], R = unknown> {
  /** Calls the handler directly. */
  (...args: A): R | Promise<R>;
  /** The task kind: the app's name, a dot, and the task's name. */
  readonly kind: string;
  /** Submits the task. Resolves when the cluster has stored it durably. */
  submit(...args: A): Promise<Handle<R>>;
  /** Submits one task for each list of arguments, in batches. */
  submitMany(argumentLists: Iterable<Readonly<A>>): Promise<Handle<R>[]>;
  /** Returns a copy of the task with other options. `undefined` removes an option. */
  using(options: TaskOptions<A>): Task<A, R>;
  /** Returns a step for a chain, a group, a schedule or a workflow. */
  step(...args: A): Step<R>;
  /** Like `step`, but the result of the previous step becomes the first argument. */
  pipe(...args: Tail<A>): Step<R>;
  /** Registers a function that runs as a separate task after the final failure, even if that was a crash or a timeout. */
  onFailure(callback: (failure: Failure<A>) => unknown): void;
}

/** The code of a task, and the app that defines it. */
export interface Implementation {
  /** @internal */
  readonly definition: Definition;
  readonly client: Client;
}

const implementations = new WeakMap<object, Implementation>();

/**
 * Returns the implementation of a task or a workflow in which `handler` runs as an ordinary task.
 *
 * @internal
 */
export function createStub(task: object, handler: Handler): Implementation {
  const original = implementations.get(task);
  if (!original || typeof handler !== "function")
    throw new TypeError("stub expects a task or a workflow, and a function");
  return { ...original, definition: { ...original.definition, handler, version: undefined } };
}

/** @internal */
export function createTask<A extends unknown[], R>(
  client: Client,
  definition: Definition,
  options: TaskOptions<A>,
  register: (definition: Definition, site: Site) => void,
): Task<A, R> {
  const { kind, handler, queue, version } = definition;
  const rejected = version && ATTEMPT_OPTIONS.find((name) => options[name] !== undefined);
  if (rejected)
    throw new TypeError(`the workflow ${kind} cannot have the option ${rejected}: set it on a step`);
  const { traceparent, fieldsOf } = compileOptions(kind, options);

  function step(given: readonly unknown[], piped = false): Step<R> {
    if (!Array.isArray(given))
      throw new TypeError(`${kind}: submitMany expects one array of arguments for each task`);
    const replay = currentAttempt.getStore()?.replay;
    try {
      const { args, values } = serializeArguments(kind, given, client.codec, replay);
      const fields = fieldsOf((piped ? [unknownArgument(kind), ...values] : values) as A);
      if (version) fields.workflow = true;
      return new Step([{ client, definition, fields, args, values, traceparent, piped }]);
    } catch (error) {
      throw replay?.rejectStep(error) ?? error;
    }
  }

  function call(...args: A): R | Promise<R> {
    if (version)
      throw new TypeError(`the workflow ${kind} cannot be called: submit it; in tests, use app.testing()`);
    currentAttempt.getStore()?.replay?.checkDirectCall(kind);
    return handler(...args) as R | Promise<R>;
  }

  function onFailure(callback: (failure: Failure<A>) => unknown): void {
    const failureKind = `${kind}.on_failure`;
    const handler = callback as Handler;
    register({ kind: failureKind, handler, queue, isCallback: true }, new Site(onFailure));
    definition.failureKind = failureKind;
  }

  implementations.set(call, { definition, client });
  return Object.assign(call, {
    kind,
    submit: async (...args: A) => step(args).submit(),
    submitMany: async (lists: Iterable<Readonly<A>>) =>
      new Group(Array.from(lists, (args) => step(args))).submit(),
    using: (changes: TaskOptions<A>) =>
      createTask<A, R>(client, definition, { ...options, ...changes }, register),
    step: (...args: A) => step(args),
    pipe: (...args: Tail<A>) => step(args, true),
    onFailure,
  });
}

/** Returns a placeholder for a piped argument when keys are computed, so that a key cannot silently depend on it. */
function unknownArgument(kind: string): unknown {
  return new Proxy(Object.create(null), {
    get() {
      throw new TypeError(
        `${kind}: a key cannot depend on the piped argument, which is unknown at submission`,
      );
    },
  });
}
