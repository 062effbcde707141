// Finds the asynchronous code that an attempt has left running, whatever that code is waiting for.
//
// Timers and sockets are no evidence, because connection pools keep both for their own purposes. A pending promise is, unless
// nothing can settle it any more, which the garbage collector proves. Observing every promise is expensive, so only attempts that
// hold a lock pay for it. For the others, the promises are observed that a rejected `Promise.all` stops waiting for.

import { promiseHooks, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import { mayBeLocked } from "./attempt.js";
import { currentWork, type Finish, type Work, wrap } from "./work.js";

/** Bounds the promises that an attempt keeps alive although they may never settle. */
const RECENT_MAX = 1024;
/** The pause between two forced collections, as a multiple of the duration of the first. */
const COLLECTION_PAUSE_FACTOR = 10;
const OWNER = Symbol("taskd-worker.attempt");

type Tracked = Promise<unknown> & { [OWNER]?: Promises };

/** The pending promises of one attempt. The value of each entry is true if a combinator rejected without waiting for it. */
export class Promises {
  /** Most promises settle before they need a `WeakRef`, which is slow and keeps its target until the event loop turns. */
  readonly #recent = new Map<Tracked, boolean>();
  readonly #older = new Map<WeakRef<Tracked>, boolean>();
  #references: WeakMap<Tracked, WeakRef<Tracked>> | undefined;
  #pruneSize = RECENT_MAX;

  get isEmpty(): boolean {
    return !this.#some(true);
  }

  /** A handler that succeeds has detached its other promises on purpose, such as the timeout that lost a race. */
  mayRun(finish: Finish): boolean {
    return this.#some(finish !== "returned");
  }

  add(promise: Tracked, isAbandoned: boolean): void {
    if (this.#recent.set(promise, isAbandoned).size > RECENT_MAX) this.weaken();
  }

  remove(promise: Tracked): void {
    if (this.#recent.delete(promise)) return;
    const reference = this.#references?.get(promise);
    if (reference) this.#older.delete(reference);
  }

  /** Observes a member of a combinator that has settled. */
  addMember(member: Tracked, isAbandoned: boolean): void {
    // A loop can pass the same promise to any number of races.
    const reference = this.#references?.get(member);
    if (reference) {
      if (isAbandoned && this.#older.has(reference)) this.#older.set(reference, true);
    } else if (this.#recent.has(member)) {
      if (isAbandoned) this.add(member, true);
    } else {
      this.add(member, isAbandoned);
      const remove = (): void => this.remove(member);
      void member.then(remove, remove);
    }
  }

  /** Lets the garbage collector discard the promises that nothing can settle. */
  weaken(): void {
    for (const [promise, isAbandoned] of this.#recent) {
      const reference = new WeakRef(promise);
      (this.#references ??= new WeakMap()).set(promise, reference);
      this.#older.set(reference, isAbandoned);
    }
    this.#recent.clear();
    if (this.#older.size < this.#pruneSize) return;
    for (const reference of this.#older.keys()) if (!reference.deref()) this.#older.delete(reference);
    this.#pruneSize = RECENT_MAX + 2 * this.#older.size;
  }

  clear(): void {
    this.#recent.clear();
    this.#older.clear();
  }

  #some(includesDetached: boolean): boolean {
    for (const isAbandoned of this.#recent.values()) if (isAbandoned || includesDetached) return true;
    for (const [reference, isAbandoned] of this.#older)
      if ((isAbandoned || includesDetached) && reference.deref()) return true;
    return false;
  }
}

const byWork = new Map<Work, Promises>();
let lockedAttempts = 0;
let stopHook: (() => void) | undefined;

export function trackCombinators(): void {
  for (const name of ["all", "race", "any"] as const) {
    const original = Promise[name] as (members: Promise<unknown>[]) => Promise<unknown>;
    wrap(Promise, name, (target, call, [values]) => {
      const work = target === Promise ? currentWork() : undefined;
      if (!work || work.hasEnded) return call();
      // The usual loser of a race is a timeout, which can be pending for much longer than a retry should wait.
      if (name !== "all" && !mayBeLocked(work)) return call();
      let list: Promise<unknown>[];
      try {
        // A query builder runs its query for each call of `then`, so it must be converted only once.
        list = [...(values as Iterable<unknown>)].map((value) => Promise.resolve(value));
      } catch (error) {
        return Promise.reject(error as Error);
      }
      const leave = (isAbandoned: boolean): void => {
        if (!work.hasEnded) for (const member of list) open(work).addMember(member, isAbandoned);
      };
      return original.call(Promise, list).then(
        (value) => {
          if (name !== "all") leave(false);
          return value;
        },
        (error: unknown) => {
          leave(true);
          throw error;
        },
      );
    });
  }
}

/** Observes all promises of an attempt that holds a lock, until `releasePromises` is called. */
export function trackPromises(work: Work): void {
  if (!work.locked) return;
  lockedAttempts++;
  stopHook ??= promiseHooks.createHook({ init: onCreated, settled: onSettled }) as () => void;
}

export function releasePromises(work: Work): void {
  if (byWork.size > 0) {
    byWork.get(work)?.clear();
    byWork.delete(work);
  }
  if (!work.locked || --lockedAttempts > 0) return;
  stopHook?.();
  stopHook = undefined;
}

export function promisesOf(work: Work): Promises | undefined {
  return byWork.get(work);
}

function open(work: Work): Promises {
  let promises = byWork.get(work);
  if (!promises) byWork.set(work, (promises = new Promises()));
  return promises;
}

function onCreated(promise: Tracked): void {
  const work = currentWork();
  if (work?.locked && !work.hasEnded) (promise[OWNER] = open(work)).add(promise, false);
}

function onSettled(promise: Tracked): void {
  promise[OWNER]?.remove(promise);
}

let gc: (() => void) | undefined;
let collectAt = 0;

/** Discards the promises that can never settle, such as that of a cleared timer. Returns false if it is too early for that. */
export function collectPromises(): boolean {
  const start = performance.now();
  if (start < collectAt) return false;
  if (!gc) {
    setFlagsFromString("--expose-gc");
    gc = runInNewContext("gc") as () => void;
  }
  gc();
  const end = performance.now();
  collectAt = end + COLLECTION_PAUSE_FACTOR * (end - start);
  return true;
}
