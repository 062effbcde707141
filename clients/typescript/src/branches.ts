// Observes the promises that a workflow function creates, to find its unhandled errors and the losers of its races.

import v8 from "node:v8";

import { currentAttempt, detached } from "./context.js";

interface Observed {
  /** The promises that `then` and `await` have derived from this one. */
  readonly children: Observed[];
  /** The step whose outcome the promise waits for first, if that is known. */
  source: string | undefined;
  /** The position in the order in which the promises were resolved. */
  resolvedAt: number;
  isSettled: boolean;
}

let observesRaces = false;

/** Reports the calls of `Promise.race` and `Promise.any` to the running replay. Other callers are not affected. */
function observeRaces(): void {
  if (observesRaces) return;
  observesRaces = true;
  for (const name of ["race", "any"]) {
    const original = Reflect.get(Promise, name) as (members: unknown) => unknown;
    Reflect.set(Promise, name, function (this: unknown, members: unknown): unknown {
      const replay = currentAttempt.getStore()?.replay;
      if (!replay || !(Symbol.iterator in Object(members))) return original.call(this, members);
      const list = [...(members as Iterable<unknown>)];
      const race = original.call(this, list);
      replay.race(race, list, Array.isArray(members));
      return race;
    });
  }
}

/**
 * The promises of one replay. Their states are current after `watch` and one further microtask.
 *
 * @internal
 */
export class Branches {
  readonly #promises = new Map<unknown, Observed>();
  readonly #unwatched: [Promise<unknown>, Observed][] = [];
  /** The last promise that each error has rejected. An error that is passed on rejects several. */
  readonly #rejections = new Map<unknown, Observed>();
  readonly #races: { race: unknown; members: readonly unknown[] }[] = [];
  #resolutions = 0;

  /** Observes the promises that are created while `isOwn` returns true. Returns a function that ends the observation. */
  observe(isOwn: () => boolean): () => void {
    observeRaces();
    return v8.promiseHooks.createHook({
      init: (promise, parentPromise) => {
        if (!isOwn()) return;
        const parent = this.#promises.get(parentPromise);
        const observed = { children: [], source: parent?.source, resolvedAt: Infinity, isSettled: false };
        parent?.children.push(observed);
        this.#promises.set(promise, observed);
        this.#unwatched.push([promise, observed]);
      },
      settled: (promise) => {
        const observed = this.#promises.get(promise);
        if (observed) observed.resolvedAt = this.#resolutions++;
      },
    }) as () => void;
  }

  /** Subscribes to the new promises. This hides their rejections from Node.js, because a branch can fail long before it is awaited. */
  watch(onSettled: () => void): void {
    detached(() => {
      for (const [promise, observed] of this.#unwatched.splice(0)) {
        const settle = (): void => {
          observed.isSettled = true;
          onSettled();
        };
        void promise.then(settle, (error: unknown) => {
          const last = this.#rejections.get(error);
          if (!last || last.resolvedAt < observed.resolvedAt) this.#rejections.set(error, observed);
          settle();
        });
      }
    });
  }

  /** Declares that a promise, and each one that is derived from it, waits for a step. */
  setSource(promise: unknown, name: string): void {
    const observed = this.#promises.get(promise);
    if (observed) observed.source = name;
  }

  sourceOf(promise: unknown): string | undefined {
    return this.#promises.get(promise)?.source;
  }

  isPending(promise: unknown): boolean {
    return this.#promises.get(promise)?.isSettled === false;
  }

  addRace(race: unknown, members: readonly unknown[]): void {
    this.#races.push({ race, members });
  }

  /** Returns the pending members of the races that have settled. */
  losers(): unknown[] {
    const decided = this.#races.filter(({ race }) => !this.isPending(race));
    return decided.flatMap(({ members }) => members.filter((member) => this.isPending(member)));
  }

  /** Returns the errors that no code has received. */
  unhandledErrors(): unknown[] {
    // V8 also reports the promise of an async function as the parent of each plain value that it awaits. Such a child is resolved first.
    const isHandled = ({ children, resolvedAt }: Observed): boolean =>
      children.some((child) => child.resolvedAt >= resolvedAt);
    return [...this.#rejections].flatMap(([error, last]) => (isHandled(last) ? [] : [error]));
  }
}
