// The signals and the unread messages of a workflow in test mode, which outlast a restart.

import { RequestError } from "./errors.js";

/** The cluster's limit for signals, for unread messages, and for the retained keys of read messages. */
const EVENTS_MAX = 1000;

/** A signal or a message. */
export interface Arrival {
  readonly sequence: number;
  /** The value, as JSON. */
  readonly text: string;
}

interface Message extends Arrival {
  readonly topic: string;
  readonly key: string;
}

export class Inbox {
  readonly signals = new Map<string, Arrival>();
  /** The unread messages, oldest first. */
  readonly #messages: Message[] = [];
  readonly #readKeys: string[] = [];
  #sequence = 0;

  get unreadCount(): number {
    return this.#messages.length;
  }

  /** The sequence of the oldest unread message, by topic. */
  get oldestMessages(): Map<string, number> {
    return new Map(this.#messages.map(({ topic, sequence }) => [topic, sequence] as const).reverse());
  }

  /** Returns the position of a new signal, message or outcome. */
  nextSequence(): number {
    return ++this.#sequence;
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

  hasKey(key: string): boolean {
    return this.#readKeys.includes(key) || this.#messages.some((message) => message.key === key);
  }

  requireRoom(): void {
    if (this.#messages.length >= EVENTS_MAX)
      throw new RequestError(`the workflow has ${EVENTS_MAX} unread messages: try again later`, 429);
  }

  addMessage(topic: string, text: string, key: string): void {
    this.#messages.push({ sequence: this.nextSequence(), text, topic, key });
  }

  /** Removes and returns the oldest message with one of the topics. */
  takeMessage(topics: readonly string[]): Message | undefined {
    const message = this.#messages.find(({ topic }) => topics.includes(topic));
    if (!message) return undefined;
    this.#messages.splice(this.#messages.indexOf(message), 1);
    if (this.#readKeys.push(message.key) > EVENTS_MAX) this.#readKeys.shift();
    return message;
  }
}
