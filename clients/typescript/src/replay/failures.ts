// The errors of failed steps, and the outcome that follows if the function does not catch one.

import { describeError, Fail, MessageTimeout, SignalTimeout, TaskFailed } from "../errors.js";
import { shorten } from "../json.js";
import type { FailedOutcome, StepRecord } from "../protocol.js";
import { unwrapLimit } from "./limits.js";

/** The errors of steps that one replay has passed to its function. */
export class Failures {
  readonly #steps = new Map<unknown, string>();
  /** For the error of a result that has no JSON form, the one that suspends the workflow if it is not caught. */
  readonly #explanations = new Map<unknown, Error>();

  /** Creates the error of a step that did not succeed. `topic` is that of a wait for a message. */
  create({ name, id, kind, state = "", error }: StepRecord, topic: string | undefined): Error {
    let failure: Error;
    if (state === "timed_out" && topic !== undefined) failure = new MessageTimeout(topic);
    else if (state === "timed_out" && kind === "signal") failure = new SignalTimeout(name);
    else failure = new TaskFailed(id, state, error);
    this.#steps.set(failure, name);
    return failure;
  }

  explain(error: unknown, explanation: Error): void {
    this.#explanations.set(error, explanation);
  }

  /** Returns true if `thrown` is the error of a step. */
  has(thrown: unknown): boolean {
    return this.#steps.has(this.#unwrap(thrown));
  }

  /** Returns the steps whose errors are among `unhandled`, and the `required` ones for which the function has received no error. */
  ignoredSteps(required: Iterable<string>, unhandled: readonly unknown[]): Set<string> {
    const errors = new Set(unhandled.map((error) => this.#unwrap(error)));
    const ignored = new Set(required);
    for (const [error, name] of this.#steps) if (errors.has(error)) ignored.add(name);
    for (const [error, name] of this.#steps) if (!errors.has(error)) ignored.delete(name);
    return ignored;
  }

  /** Returns the outcome for an error that fails the workflow, and throws any other. */
  outcomeOf(thrown: unknown): FailedOutcome {
    const cause = unwrapLimit(this.#unwrap(thrown));
    // `Fail` can wrap the error of a step, which a retry of the workflow then repeats.
    const step = this.#steps.get(cause instanceof Fail ? cause.cause : cause);
    if (step === undefined && !(cause instanceof Fail)) throw this.#explanations.get(thrown) ?? thrown;
    const error = describeError(cause);
    if (!(cause instanceof TaskFailed)) return { error, step };
    const message = shorten(`step ${step} failed: ${cause.message}`, 512);
    return { error: { ...error, type: cause.type, message }, step };
  }

  /** Returns the first error of a `Promise.any` whose members are failed steps, and otherwise `thrown`. */
  #unwrap(thrown: unknown): unknown {
    const isAny = thrown instanceof AggregateError && thrown.errors.every((error) => this.#steps.has(error));
    return isAny ? thrown.errors[0] : thrown;
  }
}
