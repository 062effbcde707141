// The history of a workflow as one replay consumes it.

import { type History, MESSAGES_LEVEL, type StepRecord } from "../protocol.js";

export const UPGRADE_HINT = "upgrade all nodes to taskd 0.5, and run `taskd cluster finish-upgrade`";

/** The outcomes of the steps, which are delivered in the order in which they finished, and the events that no step has received. */
export class Timeline {
  readonly finished: readonly StepRecord[];
  /** True if the cluster has messages, published values, children, restarts, times and large payloads. */
  readonly isUpgraded: boolean;
  readonly #history: History;
  /** The position of each step in the history. */
  readonly #indexes: Map<string, number>;
  readonly #signals = new Set<string>();
  /** The topic of each wait for a message. */
  readonly #topics = new Map<string, string>();
  /** The waits for messages whose outcomes have not been delivered. */
  readonly #openReceives = new Set<string>();
  #deliveredCount = 0;
  #isRepeating: boolean;
  #nowMs: number;

  constructor(history: History) {
    const { steps = [], level = 0, seen, started_ms: startedMs = 0 } = history;
    this.finished = steps.filter(({ state }) => state);
    this.isUpgraded = level >= MESSAGES_LEVEL;
    this.#history = history;
    this.#indexes = new Map(steps.map(({ name }, index) => [name, index]));
    this.#isRepeating = seen !== undefined;
    this.#nowMs = startedMs;
  }

  /** True while the function runs code that an earlier decision has run. */
  get isRepeating(): boolean {
    return this.#isRepeating;
  }

  get nowMs(): number {
    return this.#nowMs;
  }

  requireUpgrade(feature: string): void {
    if (!this.isUpgraded) throw new Error(`${feature} requires feature level 5: ${UPGRADE_HINT}`);
  }

  declareSignal(name: string): void {
    this.#signals.add(name);
  }

  declareReceive(name: string, topic: string): void {
    this.#topics.set(name, topic);
    if (!this.isDelivered(name)) this.#openReceives.add(name);
  }

  /** Returns the topic, if the step waits for a message. */
  topicOf(name: string): string | undefined {
    return this.#topics.get(name);
  }

  /** Returns true if the step has taken a message. */
  hasMessage(name: string): boolean {
    return this.#topics.has(name) && this.step(name)?.state === "succeeded";
  }

  step(name: string): StepRecord | undefined {
    return this.#history.steps?.[this.#indexOf(name)];
  }

  /** Makes the next outcome available to the function, and returns the name of its step. */
  deliverNext(): string | undefined {
    const step = this.finished[this.#deliveredCount];
    if (!step) return undefined;
    this.#deliveredCount++;
    this.#openReceives.delete(step.name);
    return step.name;
  }

  isDelivered(name: string): boolean {
    return this.#indexOf(name) < this.#deliveredCount;
  }

  /** Returns true if the step had finished before the previous decision. */
  isSeen(name: string): boolean {
    return this.#indexOf(name) < (this.#history.seen ?? 0);
  }

  /** Records that the function continues with the outcome of a step. */
  consume(name: string): void {
    if (!this.isSeen(name)) this.#isRepeating = false;
    this.#nowMs = Math.max(this.#nowMs, this.step(name)?.finished_ms ?? 0);
  }

  /** Returns the position of the event that has finished a step or is about to, or `Infinity` if it has not arrived. */
  arrivalOf(name: string): number {
    const index = this.#indexOf(name);
    const step = this.finished[index];
    // The outcomes that release 0.4 has recorded have no sequence, and precede all others.
    return step ? (step.sequence ?? index - this.finished.length) : this.#unreadArrivalOf(name);
  }

  /**
   * Returns the undelivered steps that have taken a message before `arrival`, on the topic of one of `names`. Those messages were
   * unread in an earlier replay, and have delayed the race of `names` there.
   */
  rivalsOf(names: Iterable<string>, arrival: number): string[] {
    const topics = new Set(Array.from(names, (name) => this.#topics.get(name)));
    return [...this.#openReceives].filter(
      (name) =>
        topics.has(this.#topics.get(name)) &&
        this.step(name)?.state === "succeeded" &&
        this.arrivalOf(name) < arrival,
    );
  }

  /** Returns the step whose event arrived first, if any has arrived. */
  earliest(names: Iterable<string>): string | undefined {
    let earliest: string | undefined;
    let earliestArrival = Infinity;
    for (const name of names) {
      const arrival = this.arrivalOf(name);
      if (arrival >= earliestArrival) continue;
      earliest = name;
      earliestArrival = arrival;
    }
    return earliest;
  }

  /** Returns the position of the unread signal or message that an unfinished step would receive, or `Infinity`. */
  #unreadArrivalOf(name: string): number {
    const { unread_signals: signals = {}, unread_messages: messages = {} } = this.#history;
    const topic = this.#topics.get(name);
    if (topic !== undefined) return lookUp(messages, topic);
    return this.#signals.has(name) ? lookUp(signals, name) : Infinity;
  }

  #indexOf(name: string): number {
    return this.#indexes.get(name) ?? Infinity;
  }
}

function lookUp(sequences: Record<string, number>, name: string): number {
  return Object.hasOwn(sequences, name) ? (sequences[name] as number) : Infinity;
}
