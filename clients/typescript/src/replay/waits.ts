// The waits of one replay, and the condition that follows from those that remain.

import type { Decision } from "../protocol.js";
import type { Branch } from "./branch.js";
import type { Timeline } from "./timeline.js";

/** The steps that end a wait. */
export interface Selection {
  readonly mode: "all" | "any";
  readonly names: readonly string[];
  /** Finished steps that a wait for `all` also waits for, without receiving their outcomes. */
  readonly after?: readonly string[];
}

/** A wait for steps. */
export interface Wait extends Selection {
  /** The promise through which the function receives the outcomes. */
  readonly branch: Branch;
  /** True if a timeout runs whether or not the function awaits the promise. */
  readonly hasTimeout?: boolean;
  /** Set if the selection depends on the history. Returns the current one. */
  readonly select?: () => Selection;
}

interface Waiter extends Wait {
  missing: Set<string>;
  /** True if the function had received a message when the wait began. */
  followsMessage: boolean;
  resolve(): void;
}

export class Waits {
  /** True if the latest delivery has stopped only because the history ends. */
  isExhausted = false;
  /** True if a race was delayed by a wait whose selection a longer history can change. */
  hasProvisionalDelay = false;
  readonly #timeline: Timeline;
  readonly #waiters = new Set<Waiter>();
  /** The promises that have received the outcome of each step. */
  readonly #readers = new Map<string, Branch[]>();
  /** The steps that the workflow waits for after its function has returned. */
  #final: Set<string> | undefined;
  /** Set after a restart: the code that is still unwinding. */
  #unwinding: readonly Branch[] | undefined;
  #hasReceived = false;

  constructor(timeline: Timeline) {
    this.#timeline = timeline;
  }

  /** Calls `resolve` when the outcomes have been delivered. */
  add(wait: Wait, resolve: () => void): void {
    const { mode, names, branch, hasTimeout, select } = wait;
    const missing = this.#missingOf(wait);
    const followsMessage = this.#hasReceived;
    const waiter = { mode, names, branch, hasTimeout, select, missing, followsMessage, resolve };
    if (isOver(waiter)) this.#finish(waiter);
    else this.#waiters.add(waiter);
  }

  /** Updates the selections after the history has grown. Returns false if a replay would already have ended a wait. */
  revise(): boolean {
    for (const waiter of this.#waiters) {
      const selection = waiter.select?.();
      if (!selection) continue;
      const { mode, names } = selection;
      Object.assign(waiter, { mode, names, missing: this.#missingOf(selection) });
      if (isOver(waiter)) return false;
    }
    return true;
  }

  /** Replaces the steps that the workflow waits for after its function has returned or restarted. */
  setFinal(names: readonly string[], unwinding: readonly Branch[] | undefined): void {
    this.#final = new Set(names);
    this.#unwinding = unwinding;
  }

  /** Delivers outcomes until one of them ends a wait. Returns false if there is none to deliver. */
  deliver(): boolean {
    let hasDelivered = false;
    for (let name; (name = this.#timeline.deliverNext()) !== undefined;) {
      hasDelivered = true;
      let hasEndedWait = this.#final?.delete(name) === true && this.#final.size === 0;
      for (const waiter of this.#waiters) {
        if (!waiter.missing.delete(name) || (waiter.mode === "all" && waiter.missing.size > 0)) continue;
        this.#waiters.delete(waiter);
        this.#finish(waiter);
        hasEndedWait = true;
      }
      this.isExhausted = !hasEndedWait;
      if (hasEndedWait) break;
    }
    return hasDelivered;
  }

  readersOf(name: string): readonly Branch[] {
    return this.#readers.get(name) ?? [];
  }

  /** Returns the waits of code that may still be handling a message. Code that waits for a further message has handled its last one. */
  ofHandlers(): Wait[] {
    const waiters = [...this.#waiters];
    const receiving = waiters.filter(({ missing }) => [...missing].some((name) => this.#isReceive(name)));
    const idle = new Set(receiving.flatMap(({ branch }) => branch.blockedCode()));
    return waiters.filter(
      ({ branch, followsMessage }) => followsMessage && branch.blockedCode().some((code) => !idle.has(code)),
    );
  }

  /** Returns true if `branch` waits for an event that has arrived before `arrival`. */
  awaitsEventBefore(branch: Branch, arrival: number): boolean {
    const timeline = this.#timeline;
    for (const waiter of this.#waiters) {
      if (!waiter.branch.leadsTo(branch)) continue;
      const names = [...waiter.missing].filter((name) => !this.#isReceive(name) || wantsMessages(waiter));
      const isEarlier =
        names.some((name) => timeline.arrivalOf(name) < arrival) ||
        timeline.rivalsOf(names, arrival).length > 0;
      if (!isEarlier) continue;
      if (waiter.select && waiter.names.some((name) => !timeline.step(name)?.state))
        this.hasProvisionalDelay = true;
      return true;
    }
    return false;
  }

  /** Returns the condition under which the function can continue, or `undefined` if it does not wait for its flow. */
  condition(withheld: ReadonlySet<string>, isRaceDelayed: boolean): Decision["wait"] {
    const waiters = [...this.#waiters];
    const final = [...(this.#final ?? [])];
    const [first] = waiters;
    if (!first) return final.length > 0 ? { all: final } : undefined;
    if (waiters.length === 1 && first.mode === "all" && final.length === 0 && !isRaceDelayed)
      return { all: [...first.missing] };
    const select = (takesMessages: (waiter: Waiter) => boolean): string[] =>
      [...waiters.flatMap((waiter) => this.#namesOf(waiter, takesMessages)), ...final.slice(-1)].filter(
        (name) => !withheld.has(name),
      );
    // The arguments of the successor are final, so only the unwinding code takes further messages.
    const mayReceive = ({ branch }: Waiter): boolean =>
      this.#unwinding?.some((code) => branch.blockedCode().includes(code)) ?? true;
    let names = select((waiter) => mayReceive(waiter) && wantsMessages(waiter));
    // The function waits for a side effect of a loser, such as a promise that the loser resolves.
    if (names.length === 0) names = select(() => true);
    // No step may take a message while an earlier event can still decide its race.
    const unread = names.some((name) => this.#isReceive(name)) ? this.#timeline.earliest(names) : undefined;
    return { any: unread === undefined ? [...new Set(names)] : [unread] };
  }

  /** Returns the steps that represent a waiter in a wait for `any`. A step receives a message only if it is listed. */
  #namesOf(waiter: Waiter, takesMessages: (waiter: Waiter) => boolean): string[] {
    const missing = [...waiter.missing];
    const receives = missing.filter((name) => this.#isReceive(name));
    const others = missing.filter((name) => !this.#isReceive(name));
    // An unread signal can delay a race, which the next decision then decides.
    const isListed = (name: string): boolean =>
      name === others.at(-1) || this.#timeline.arrivalOf(name) < Infinity;
    const listed = waiter.mode === "all" ? others.filter(isListed) : others;
    return receives.length > 0 && takesMessages(waiter) ? [...receives, ...listed] : listed;
  }

  #missingOf({ names, after = [] }: Selection): Set<string> {
    return new Set([...names, ...after].filter((name) => !this.#timeline.isDelivered(name)));
  }

  #isReceive(name: string): boolean {
    return this.#timeline.topicOf(name) !== undefined;
  }

  #finish({ names, branch, resolve }: Waiter): void {
    for (const name of names) {
      if (!this.#timeline.isDelivered(name)) continue;
      this.#timeline.consume(name);
      this.#hasReceived ||= this.#timeline.hasMessage(name);
      branch.noteArrival(this.#timeline.arrivalOf(name));
      this.#readers.set(name, [...this.readersOf(name), branch]);
    }
    resolve();
  }
}

function isOver({ mode, names, missing }: Waiter): boolean {
  return mode === "all" ? missing.size === 0 : missing.size < names.length;
}

/** A promise that nothing awaits yet can still lose a race, so it must not take a message either. */
function wantsMessages({ branch, hasTimeout }: Waiter): boolean {
  return (hasTimeout || branch.hasSubscriber) && !branch.isLoser;
}
