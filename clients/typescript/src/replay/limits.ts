// Converts exceeded limits to errors that a workflow function can catch.
//
// Such an error must recur in every replay, although the next one does not call a value's function again, adds fewer steps, or runs
// after an upgrade of the cluster. It is therefore recorded as a value.

import { LimitExceeded } from "../errors.js";
import { OverLimit, shorten } from "../json.js";
import { type Additions, TooManySteps } from "./additions.js";

const PREFIX = "taskd:limit:";

/** The errors that the catchable ones stand for. */
const origins = new WeakMap<LimitExceeded, OverLimit>();

type Entry = [name: string, message: string];

/** The exceeded limits of one replay. */
export class Limits {
  readonly #additions: Additions;
  readonly #isCatchable: boolean;
  /** The messages of the recorded errors that the replay has yet to repeat, by the name of the rejected request. */
  readonly #recorded = new Map<string, string[]>();
  #count = 0;

  constructor(additions: Additions, isCatchable: boolean) {
    this.#additions = additions;
    this.#isCatchable = isCatchable;
  }

  /** Reads the errors that the history has gained. */
  extend(): void {
    for (let text; (text = this.#additions.values.get(PREFIX + this.#count)); this.#count++) {
      const [name, message] = JSON.parse(text) as Entry;
      this.#recorded.set(name, [...(this.#recorded.get(name) ?? []), message]);
    }
  }

  /** Returns the error with which an earlier replay has rejected this request. */
  repeat(name: string): LimitExceeded | undefined {
    const message = this.#recorded.get(name)?.shift();
    return message === undefined ? undefined : new LimitExceeded(message);
  }

  /** Returns the catchable form of `error`, if it has one. With `name`, `repeat` returns it in later replays. */
  convert(error: unknown, name?: string): LimitExceeded | undefined {
    if (!this.#isCatchable) return undefined;
    // The number of steps never falls, so this error recurs without a record.
    if (error instanceof TooManySteps) return new LimitExceeded(error.message, { cause: error });
    if (!(error instanceof OverLimit)) return undefined;
    const message = shorten(error.message, 512);
    if (name !== undefined)
      this.#additions.addInternalValue(
        PREFIX + this.#count++,
        JSON.stringify([name, message] satisfies Entry),
      );
    const converted = new LimitExceeded(message);
    origins.set(converted, error);
    return converted;
  }
}

/** Returns the error from which a `LimitExceeded` was converted, and any other error unchanged. */
export function originOf(error: unknown): unknown {
  return (error instanceof LimitExceeded && origins.get(error)) || error;
}

/** Returns the `Fail` that an uncaught `LimitExceeded` stands for, and any other error unchanged. */
export function unwrapLimit(error: unknown): unknown {
  return error instanceof LimitExceeded && error.cause instanceof TooManySteps ? error.cause : error;
}
