// The unwinding of a function that has called `flow.restart`.
//
// Only a rejection runs the `finally` blocks around an `await` without running the code after it. It also
// runs the `catch` blocks, which programs for release 0.5 do not expect, so it needs edition 0.6.

import type { Branch } from "./branch.js";

/** The error that unwinds the function. */
export class Restart extends Error {
  override name = "Restart";

  constructor() {
    super("flow.restart() is unwinding the workflow function: rethrow this error");
  }
}

/** Returns true for a `Restart`, also if `Promise.any` has wrapped it. */
export function isRestart(error: unknown): boolean {
  return error instanceof Restart || (error instanceof AggregateError && error.errors.some(isRestart));
}

/** The code that a restart leaves: its caller, and everything that waits for the caller or its promise. */
export class Unwinding {
  readonly #caller: Branch;
  readonly #promise: Branch;

  constructor(caller: Branch, promise: Branch) {
    this.#caller = caller;
    this.#promise = promise;
  }

  /** True if an async function awaits the promise, directly or indirectly, instead of returning it. */
  get isAwaited(): boolean {
    const subscriptions = [...this.#promise.dependents()].flatMap((branch) => branch.subscriptions);
    // The SDK's own call of the function, which the root has created, does not count.
    return subscriptions.some(
      ({ isAwait, subscriber }) => subscriber.isErrorHandler || (isAwait && subscriber.creator?.creator),
    );
  }

  /** Returns the unfinished code that waits for something other than the restart, as in `finally`. */
  activeCode(): Branch[] {
    const reached = new Set([...this.#caller.dependents(), ...this.#promise.dependents()]);
    // A branch without a creator has no promise that could settle.
    const unfinished = [...reached].filter(({ creator, settledAt }) => creator && settledAt === undefined);
    const blocked = new Set(
      unfinished.flatMap(({ subscriptions }) => subscriptions.map(({ subscriber }) => subscriber)),
    );
    return unfinished.filter((branch) => !branch.isInternal && !blocked.has(branch));
  }
}
