// Spares a replay the encoding of arguments that it does not need, because their steps are recorded.
//
// `task.step()` takes a snapshot of its arguments, and throws if they are invalid. A replay can omit both
// only for a call that is known to succeed, and whose step is not started. Two values, which the Python SDK
// shares, record the first fact. If the second proves false, the replay is abandoned and repeated eagerly.

import type { Additions } from "./additions.js";

/** Recorded once a replay has encoded large arguments without an error. */
const DEFER = "taskd:defer";
/** Recorded if `task.step()` throws after that. */
const ENCODE = "taskd:encode";

/** Smaller arguments are not worth a value in the history. */
const EAGER_BYTES_MAX = 16 * 1024;

/** JSON text, or a function that returns it. */
export type EncodedArguments = string | (() => string);

export class Deferral {
  /** True if the replay has needed arguments of which it has no snapshot. Its decision is then void. */
  isAbandoned = false;
  /** False between decisions. */
  isDeciding = false;
  readonly #additions: Additions;
  readonly #isAllowed: boolean;
  readonly #abort: (error: Error) => void;
  /** The deferred arguments that no recorded step has used. */
  readonly #unused = new Set<EncodedArguments>();
  #encodedBytes = 0;
  #hasFailed = false;

  constructor(additions: Additions, isAllowed: boolean, abort: (error: Error) => void) {
    this.#additions = additions;
    this.#isAllowed = isAllowed;
    this.#abort = abort;
  }

  /** Calls `encode`, unless that can be deferred. */
  encode(encode: () => string, isRepeating: boolean): EncodedArguments {
    const { values } = this.#additions;
    if (!isRepeating || !this.#isAllowed || !values.has(DEFER) || values.has(ENCODE)) {
      const text = encode();
      if (this.#encodedBytes <= EAGER_BYTES_MAX) this.#encodedBytes += Buffer.byteLength(text);
      return text;
    }
    // An application can retain a step for use outside this replay.
    const deferred = (): string => (this.isDeciding ? this.#abandon() : encode());
    this.#unused.add(deferred);
    return deferred;
  }

  /** Notes that `task.step()` has thrown an error. */
  noteFailure(): void {
    this.#hasFailed = true;
  }

  /** Notes that the arguments belong to a recorded step or cleanup. */
  noteRecorded(args: EncodedArguments): void {
    if (typeof args !== "string") this.#unused.delete(args);
  }

  /** Abandons the replay before a value's function that could submit a deferred step. */
  checkUnused(): void {
    if (this.#unused.size > 0) this.#abandon();
  }

  /** Adds the value that later replays need, if any. */
  record(): void {
    const { values } = this.#additions;
    if (values.has(DEFER)) {
      if (this.#hasFailed && !values.has(ENCODE)) this.#additions.addInternalValue(ENCODE, "true");
    } else if (!this.#hasFailed && this.#encodedBytes > EAGER_BYTES_MAX) {
      this.#additions.addInternalValue(DEFER, "true");
    }
  }

  #abandon(): never {
    const error = new Error("the replay is repeated, because it needs the arguments of a step");
    this.isAbandoned = true;
    this.#abort(error);
    throw error;
  }
}
