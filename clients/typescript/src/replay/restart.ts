// The unwinding of a function that has called `flow.restart`.
//
// `return flow.restart()` leaves a function like any return. An `await` can be left only through a rejection,
// which runs `catch` and `finally` blocks alike. With edition 0.6, the promise therefore rejects when nothing
// else is left to do, and any reaction other than passing on the error suspends the workflow.

import type { Branch } from "./branch.js";
import type { Branches } from "./branches.js";

export const AWAITED_RESTART =
  "a catch or finally block reacts to an awaited restart, which it cannot distinguish from a failure: " +
  "write `return flow.restart(...)` in the function that has the block";

/** The error that reveals the blocks around an awaited restart. */
class Restart extends Error {
  override name = "Restart";

  constructor() {
    super("flow.restart() has ended the workflow function");
  }
}

/** Returns true for a `Restart`, also if `Promise.any` has wrapped it. */
export function isRestart(error: unknown): boolean {
  return error instanceof Restart || (error instanceof AggregateError && error.errors.some(isRestart));
}

/** The code that a restart leaves: its caller, and everything that waits for the caller or its promise. */
export class Unwinding {
  readonly promise: Promise<never>;
  isRejected = false;
  readonly #branches: Branches;
  readonly #caller: Branch;
  readonly #promise: Branch;
  #reject: (error: Restart) => void = () => undefined;
  #earlierErrors: unknown[] = [];

  constructor(branches: Branches) {
    this.#branches = branches;
    this.#caller = branches.current();
    this.promise = branches.internal(() => new Promise<never>((_, reject) => (this.#reject = reject)));
    this.#promise = branches.of(this.promise);
  }

  reject(): void {
    this.isRejected = true;
    this.#earlierErrors = this.#branches.unhandledErrors();
    this.#reject(new Restart());
  }

  /** True if code has received the rejection, and has then begun to wait or has thrown another error. */
  get hasReaction(): boolean {
    if (!this.isRejected) return false;
    const isNew = (error: unknown): boolean => !this.#earlierErrors.includes(error);
    return this.activeCode().length > 0 || this.#branches.unhandledErrors().some(isNew);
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
