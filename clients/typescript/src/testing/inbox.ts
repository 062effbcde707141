// The signals and the unread messages of a workflow in test mode, which outlast a restart.

import { RequestError } from "../errors.js";
import type { Message } from "../message.js";
import type { TaskDocument } from "../protocol.js";

/** The cluster's limit for signals, for unread messages, and for the retained keys of read messages. */
const EVENTS_MAX = 1000;

/** A signal or a message. */
export interface Arrival {
  readonly sequence: number;
  /** The value, as JSON. */
  readonly text: string;
}

/** A stored message. */
export interface Unread extends Message, Arrival {
  /** The workflow that `sendOrStart` would have started. */
  readonly task: TaskDocument | undefined;
}

/** All workflows share the counter, so that a message retains its position when it moves to another one. */
let lastSequence = 0;

export class Inbox {
  readonly signals = new Map<string, Arrival>();
  /** The key of the message that has started the workflow. */
  startingKey: string | undefined;
  /** The unread messages, oldest first. */
  #messages: Unread[] = [];
  readonly #readKeys: string[] = [];

  get unreadCount(): number {
    return this.#messages.length;
  }

  /** The sequence of the oldest unread message, by topic. */
  get oldestMessages(): Map<string, number> {
    return new Map(this.#messages.map(({ topic, sequence }) => [topic, sequence] as const).reverse());
  }

  /** Returns the position of a new signal, message or outcome. */
  nextSequence(): number {
    return ++lastSequence;
  }

  /** Returns true for a repetition, and throws if the signal has another value. */
  hasSignal(name: string, text: string): boolean {
    const signal = this.signals.get(name);
    if (signal && signal.text !== text)
      throw new RequestError(`the signal ${name} has already been sent with another value`, 409);
    return signal !== undefined;
  }

  addSignal(name: string, text: string): void {
    if (this.signals.size >= EVENTS_MAX)
      throw new RequestError(`the workflow has ${EVENTS_MAX} signals, and accepts no more signals`, 409);
    this.signals.set(name, { sequence: this.nextSequence(), text });
  }

  hasRead(key: string): boolean {
    return this.#readKeys.includes(key);
  }

  hasKey(key: string): boolean {
    return this.hasRead(key) || this.#messages.some((message) => message.key === key);
  }

  requireRoom(): void {
    if (this.#messages.length >= EVENTS_MAX)
      throw new RequestError(`the workflow has ${EVENTS_MAX} unread messages: try again later`, 429);
  }

  addMessage(message: Message, task: TaskDocument | undefined): void {
    this.#messages.push({ ...message, sequence: this.nextSequence(), task });
  }

  /** Removes and returns the messages of `sendOrStart` that belong to the next workflow. */
  takeForwarded(): Unread[] {
    // A workflow that reads nothing retains the message that started it, which would otherwise loop.
    const retainedKey = this.#readKeys.length > 0 ? undefined : this.startingKey;
    const forwarded = this.#messages.filter(({ task, key }) => task && key !== retainedKey);
    this.#messages = this.#messages.filter((message) => !forwarded.includes(message));
    return forwarded;
  }

  addForwarded(messages: readonly Unread[]): void {
    this.#messages = [...messages, ...this.#messages].sort((left, right) => left.sequence - right.sequence);
  }

  /** Removes and returns the oldest message with one of the topics. */
  takeMessage(topics: readonly string[]): Unread | undefined {
    const message = this.#messages.find(({ topic }) => topics.includes(topic));
    if (!message) return undefined;
    this.#messages.splice(this.#messages.indexOf(message), 1);
    if (this.#readKeys.push(message.key) > EVENTS_MAX) this.#readKeys.shift();
    return message;
  }
}
