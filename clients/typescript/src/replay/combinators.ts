// `Promise.all`, `allSettled`, `race` and `any` in a workflow function.
//
// A native race goes to the member that settles first, or to the first in the list that has already settled. A signal or a message can
// arrive long before its step finishes, so that member is not always the one whose event arrived first.

import { currentAttempt } from "../context.js";
import type { Branch, Subscription } from "./branch.js";
import type { Branches } from "./branches.js";

const NAMES = ["all", "allSettled", "race", "any"] as const;

type Combinator = (members: unknown) => Promise<unknown>;

const originals = new Map<string, Combinator>();

/** Passes the calls of a workflow function to its replay. Other callers are not affected. */
export function interceptCombinators(): void {
  if (originals.size > 0) return;
  for (const name of NAMES) {
    const original = Reflect.get(Promise, name) as Combinator;
    originals.set(name, original);
    Reflect.set(Promise, name, function (this: unknown, members: unknown): unknown {
      const replay = this === Promise ? currentAttempt.getStore()?.replay : undefined;
      return replay ? replay.combine(name, members) : original.call(this, members);
    });
  }
}

/** A member that has settled in a way that can win its race. */
interface Candidate {
  readonly member: Subscription;
  readonly arrival: number;
  settleRace(): void;
}

interface Race {
  readonly branch: Branch;
  readonly members: readonly Subscription[];
  isDecided: boolean;
}

/** The combinators of one replay. */
export class Combinators {
  readonly #branches: Branches;
  readonly #isByArrival: boolean;
  /** The undecided races that have a candidate, and the earliest candidate of each. */
  readonly #leaders = new Map<Race, Candidate>();

  /** Without `isByArrival`, races have their native winners, after the same number of microtasks. */
  constructor(branches: Branches, isByArrival: boolean) {
    this.#branches = branches;
    this.#isByArrival = isByArrival;
  }

  /** True if a race has a candidate, and is not decided yet. */
  get isRaceDelayed(): boolean {
    return this.#leaders.size > 0;
  }

  combine(name: string, promises: Promise<unknown>[]): Promise<unknown> {
    return this.#branches.internal((branch) => {
      const inputs = promises.map((promise) => this.#branches.of(promise));
      const members = inputs.map((input) => Object.assign(input.subscribe(branch), { isMembership: true }));
      if (promises.length > 0 && (name === "race" || name === "any"))
        return this.#race({ branch, members, isDecided: false }, promises, name === "any");
      branch.members = inputs;
      return (originals.get(name) as Combinator).call(Promise, promises);
    });
  }

  /** Decides the race with the earliest candidate among those that await no earlier event. Returns false if there is none. */
  decideNext(awaitsEventBefore: (race: Branch, arrival: number) => boolean): boolean {
    if (this.#leaders.size === 0) return false;
    const next = [...this.#leaders]
      .sort(([, left], [, right]) => left.arrival - right.arrival)
      .find(([race, { arrival }]) => !awaitsEventBefore(race.branch, arrival));
    if (next) this.#decide(...next);
    return next !== undefined;
  }

  #race(race: Race, promises: Promise<unknown>[], skipsRejections: boolean): Promise<unknown> {
    return new Promise((resolve, reject) => {
      const errors: unknown[] = [];
      let remaining = promises.length;
      for (const [index, member] of race.members.entries()) {
        const onFulfilled = (value: unknown): void => {
          member.input.hasResult = value !== undefined;
          this.#propose(race, member, () => resolve(value));
        };
        const onRejected = (error: unknown): void => {
          if (!skipsRejections) return this.#propose(race, member, () => reject(error));
          errors[index] = error;
          if (--remaining > 0) return;
          for (const { input } of race.members) race.branch.noteArrival(input.arrival);
          reject(new AggregateError(errors, "All promises were rejected"));
        };
        void promises[index]?.then(onFulfilled, onRejected);
      }
    });
  }

  #propose(race: Race, member: Subscription, settleRace: () => void): void {
    if (race.isDecided) return;
    const candidate = { member, arrival: member.input.arrival ?? Infinity, settleRace };
    const leader = this.#leaders.get(race);
    // A member that has not waited for the flow has no arrival, and wins only if it is the first to settle.
    if (!leader && (!this.#isByArrival || candidate.arrival === Infinity)) this.#decide(race, candidate);
    else if (!leader || candidate.arrival < leader.arrival) this.#leaders.set(race, candidate);
  }

  #decide(race: Race, winner: Candidate): void {
    this.#leaders.delete(race);
    race.isDecided = true;
    for (const member of race.members) member.isLost = member !== winner.member;
    race.branch.noteArrival(winner.member.input.arrival);
    winner.settleRace();
  }
}
