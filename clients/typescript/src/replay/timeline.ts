// The history of a workflow as one replay consumes it.

import { type History, MESSAGES_LEVEL, type StepRecord } from "../protocol.js";

export const UPGRADE_HINT = "upgrade all nodes to taskd 0.5, and run `taskd cluster finish-upgrade`";

/** The outcomes that release 0.4 has recorded have no sequence, and precede all others. */
const FIRST_UNSEQUENCED = -(2 ** 30);

/** The outcomes of the steps, which are delivered in the order in which they finished, and the events that no step has received. */
export class Timeline {
  readonly level: number;
  /** True if the cluster has messages, published values, children, restarts, times and large payloads. */
  readonly isUpgraded: boolean;
  /** The fields of the latest history, other than its lists. */
  #history: History;
  readonly #finished: StepRecord[] = [];
  readonly #steps = new Map<string, StepRecord>();
  /** The position of each step in `#finished`. */
  readonly #indexes = new Map<string, number>();
  readonly #signals = new Set<string>();
  /** The topic of each wait for a message, and the number of such waits that were declared before it. */
  readonly #receives = new Map<string, { topic: string; position: number }>();
  /** The waits for messages whose outcomes have not been delivered. */
  readonly #openReceives = new Set<string>();
  /** For the sequence of each unread message that the function has considered, `receiveCount` at that time. */
  readonly #considered = new Map<number, number>();
  #deliveredCount = 0;
  #isRepeating = false;
  #nowMs: number;

  constructor(history: History) {
    this.level = history.level ?? 0;
    this.isUpgraded = this.level >= MESSAGES_LEVEL;
    this.#history = history;
    this.#nowMs = history.started_ms ?? 0;
    this.extend(history);
  }

  get finished(): readonly StepRecord[] {
    return this.#finished;
  }

  /** True if the cluster stores large values. */
  get hasStorage(): boolean {
    return this.#history.has_storage ?? false;
  }

  /** The number of waits for messages that the function has declared. */
  get receiveCount(): number {
    return this.#receives.size;
  }

  /** Returns true if a replay with these changes would have observed what the function has observed so far. */
  isContinuedBy({ level, started_ms: startedMs, forced, steps = [] }: History): boolean {
    const previous = this.#history;
    if (level !== previous.level || startedMs !== previous.started_ms || forced !== previous.forced)
      return false;
    // An unread message can delay a race. A replay misses that if a later wait has taken the message.
    return steps.every(({ name, sequence }) => {
      const receiveCount = sequence === undefined ? undefined : this.#considered.get(sequence);
      return receiveCount === undefined || this.#positionOf(name) < receiveCount;
    });
  }

  /** Adds the steps that are new or have finished. */
  extend({ steps = [], ...history }: History): void {
    this.#history = history;
    this.#isRepeating = history.seen !== undefined && history.seen >= this.#deliveredCount;
    for (const step of steps) {
      this.#steps.set(step.name, step);
      if (step.state) this.#indexes.set(step.name, this.#finished.push(step) - 1);
    }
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
    this.#receives.set(name, { topic, position: this.#receives.size });
    if (!this.isDelivered(name)) this.#openReceives.add(name);
  }

  /** Returns the topic, if the step waits for a message. */
  topicOf(name: string): string | undefined {
    return this.#receives.get(name)?.topic;
  }

  /** Returns true if the step has taken a message. */
  hasMessage(name: string): boolean {
    return this.#receives.has(name) && this.step(name)?.state === "succeeded";
  }

  step(name: string): StepRecord | undefined {
    return this.#steps.get(name);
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
    return step ? (step.sequence ?? FIRST_UNSEQUENCED + index) : this.#unreadArrivalOf(name);
  }

  /**
   * Returns the undelivered steps that have taken a message before `arrival`, on the topic of one of `names`. Those messages were
   * unread in an earlier replay, and have delayed the race of `names` there. Only the first `receiveCount` waits count.
   */
  rivalsOf(names: Iterable<string>, arrival: number, receiveCount = Infinity): string[] {
    const topics = new Set(Array.from(names, (name) => this.topicOf(name)));
    return [...this.#openReceives].filter(
      (name) =>
        topics.has(this.topicOf(name)) &&
        this.#positionOf(name) < receiveCount &&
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
    const topic = this.topicOf(name);
    if (topic === undefined) return this.#signals.has(name) ? lookUp(signals, name) : Infinity;
    const sequence = lookUp(messages, topic);
    if (!this.#considered.has(sequence)) this.#considered.set(sequence, this.receiveCount);
    return sequence;
  }

  #positionOf(receive: string): number {
    return this.#receives.get(receive)?.position ?? Infinity;
  }

  #indexOf(name: string): number {
    return this.#indexes.get(name) ?? Infinity;
  }
}

function lookUp(sequences: Record<string, number>, name: string): number {
  return Object.hasOwn(sequences, name) ? (sequences[name] as number) : Infinity;
}
