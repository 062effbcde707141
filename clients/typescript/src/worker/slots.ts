// Decides how many attempts a worker accepts, and which shared process runs each. No I/O.
//
// With edition 0.7, decisions have slots of their own. They are short and mostly synchronous, so the number
// only bounds the decisions that precede a task in a process.

const DECISION_SLOTS = 32;

/** The state of a handler process. */
export interface Occupancy {
  /** The number of attempts, including `decisions`. */
  readonly load: number;
  readonly decisions: number;
  /** The number of further attempts that the process accepts in its lifetime. */
  readonly capacity: number;
  /** False while the event loop seems to be blocked. */
  readonly isResponsive: boolean;
}

/** Both numbers include the occupied slots. */
export interface Offer {
  readonly slots: number;
  /** Unset if decisions share `slots`. */
  readonly decisionSlots: number | undefined;
}

export class Slots {
  /** True if the app's edition gives decisions their own slots. */
  areSeparate = false;
  readonly #processes: number;
  readonly #concurrency: number;

  constructor(processes: number, concurrency: number) {
    this.#processes = processes;
    this.#concurrency = concurrency;
  }

  /** `isolatedLoad` is the number of attempts that run in an isolated process, or wait for one. */
  offer(shared: readonly Occupancy[], isolatedLoad: number): Offer {
    const spare = this.areSeparate ? shared.reduce((sum, process) => sum + this.#spareOf(process), 0) : 0;
    // If decisions had their own slots but no room, they would never run.
    const isSeparate = spare > 0;
    let slots = isolatedLoad;
    let decisionSlots = spare;
    for (const { load, decisions, capacity } of shared) {
      slots += Math.min(load - (isSeparate ? decisions : 0) + capacity, this.#concurrency);
      decisionSlots += decisions;
    }
    return {
      slots: Math.min(slots, this.#processes * this.#concurrency),
      decisionSlots: isSeparate ? Math.min(decisionSlots, DECISION_SLOTS) : undefined,
    };
  }

  /** Returns the least busy process with a free slot. */
  forTask<P extends Occupancy>(shared: readonly P[]): P | undefined {
    let best: P | undefined;
    let bestLoad = this.#concurrency;
    for (const process of shared) {
      const load = this.#occupiedSlots(process);
      if (process.capacity === 0 || load >= bestLoad) continue;
      best = process;
      bestLoad = load;
    }
    return best;
  }

  /** Returns `holder`, which has made the previous decision, if it can make this one now. */
  forDecision<P extends Occupancy>(shared: readonly P[], holder: P | undefined): P | undefined {
    const ready = shared.filter(({ capacity }) => capacity > 0);
    const isHolderReady = holder !== undefined && ready.includes(holder);
    if (!this.areSeparate)
      return isHolderReady && holder.load < this.#concurrency ? holder : this.forTask(ready);
    if (isHolderReady && holder.isResponsive) return holder;
    // The leader bounds the number of decisions, also if it assigns them to ordinary slots.
    ready.sort((left, right) => left.load - right.load);
    return ready.find(({ isResponsive }) => isResponsive) ?? ready[0];
  }

  #occupiedSlots({ load, decisions }: Occupancy): number {
    return this.areSeparate ? load - decisions : load;
  }

  /** Returns the number of attempts that a process accepts in addition to those for its free slots. */
  #spareOf(process: Occupancy): number {
    const freeSlots = Math.max(this.#concurrency - this.#occupiedSlots(process), 0);
    return process.isResponsive ? Math.max(process.capacity - freeSlots, 0) : 0;
  }
}
