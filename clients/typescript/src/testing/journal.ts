// The history of a workflow in test mode. It follows docs/reference/worker-protocol.md.

import { randomId } from "../id.js";
import {
  type Cleanup,
  type Decision,
  type History,
  HISTORY_BYTES_MAX,
  INSTANTS_LEVEL,
  type NewStep,
  PAYLOAD_BYTES_MAX,
  type StepRecord,
  type TaskResult,
} from "../protocol.js";
import { REFERENCE_BYTES_MAX } from "../reference.js";
import type { Arrival, Inbox } from "./inbox.js";

// The cluster's charges for an entry of the history, and for an error.
const ITEM_BYTES = 100;
const ERROR_BYTES = 750;

/** The history since the start of a workflow or its latest restart. */
export class Journal {
  readonly cleanups: Cleanup[] = [];
  readonly finished = new Map<string, StepRecord>();
  readonly unfinished = new Map<string, StepRecord>();
  /** The bytes that count toward the limit of the history. */
  bytes = 0;
  readonly #inbox: Inbox;
  readonly #nowMs: () => number;
  readonly #startedMs: number;
  readonly #values = new Map<string, string>();
  /** The topic of each wait for a message. */
  readonly #topics = new Map<string, string>();
  #version: number | undefined;
  #seen: number | undefined;
  /** The waits for messages that have timed out since the last step was created. */
  #timeouts: string[] = [];
  /** The waits whose time has passed while their topics had unread messages. */
  #overdue: string[] = [];

  constructor(inbox: Inbox, nowMs: () => number) {
    this.#inbox = inbox;
    this.#nowMs = nowMs;
    this.#startedMs = nowMs();
  }

  history(run: string): History {
    const unread = [...this.#inbox.signals].filter(([name]) => this.finished.get(name)?.kind !== "signal");
    return {
      run,
      level: INSTANTS_LEVEL,
      has_storage: true,
      version: this.#version,
      seen: this.#seen,
      started_ms: this.#startedMs,
      values: Object.fromEntries(this.#values),
      cleanups: this.cleanups.map(({ name }) => name),
      steps: [...this.finished.values(), ...this.unfinished.values()],
      unread_signals: Object.fromEntries(unread.map(([name, { sequence }]) => [name, sequence])),
      unread_messages: Object.fromEntries(this.#inbox.oldestMessages),
    };
  }

  /** Stores the parts of a decision that later decisions receive, except for its steps. */
  register({ version, seen, values, cleanups }: Decision): void {
    this.#version ??= version;
    this.#seen = seen;
    for (const [name, text] of Object.entries(values)) {
      this.#values.set(name, text);
      this.bytes += entryBytes(name, text);
    }
    this.cleanups.push(...cleanups);
    for (const { name, task } of cleanups)
      this.bytes += entryBytes(name, "") + this.#storedBytes(task.payload);
  }

  add(step: NewStep): StepRecord {
    const { name, topic, digest } = step;
    const record = { name, kind: kindOf(step), id: randomId(), digest };
    this.unfinished.set(name, record);
    if (topic !== undefined) this.#topics.set(name, topic);
    this.#timeouts = [];
    this.bytes += entryBytes(name, record.kind);
    this.deliverSignal(name);
    return record;
  }

  finish(name: string, { state, result, error }: Omit<TaskResult, "id">, sequence?: number): void {
    this.finished.set(name, {
      ...(this.unfinished.get(name) as StepRecord),
      state,
      result,
      // The history has no tracebacks.
      error: error && { ...error, traceback: undefined },
      sequence: sequence ?? this.#inbox.nextSequence(),
      finished_ms: this.#nowMs(),
    });
    this.unfinished.delete(name);
    if (state === "timed_out" && this.#topics.has(name)) this.#timeouts.push(name);
    if (state !== "succeeded") this.bytes += ERROR_BYTES;
    // Only signals and messages have their own sequence, and they are always inline.
    else
      this.bytes +=
        sequence === undefined ? this.#storedBytes(result ?? "") : Buffer.byteLength(result ?? "");
  }

  /** Ends a wait whose time has passed, as soon as its topic has no unread message. */
  timeOut(name: string): void {
    this.#overdue.push(name);
    this.#finishOverdue();
  }

  /** Finishes the wait for a signal, if both exist. */
  deliverSignal(name: string): void {
    const signal = this.#inbox.signals.get(name);
    if (signal && this.unfinished.get(name)?.kind === "signal") this.#deliver(name, signal);
  }

  /** Returns the oldest unfinished step of a wait for each topic. */
  receivers(wait: NonNullable<Decision["wait"]>): Map<string, string> {
    const names = new Set("all" in wait ? wait.all : wait.any);
    const receivers = new Map<string, string>();
    for (const name of this.unfinished.keys()) {
      const topic = this.#topics.get(name);
      if (topic !== undefined && names.has(name) && !receivers.has(topic)) receivers.set(topic, name);
    }
    return receivers;
  }

  /** Delivers the messages that a decision waits for. Returns true if its wait is over. */
  satisfy(wait: NonNullable<Decision["wait"]>): boolean {
    const isFinished = (name: string): boolean => this.finished.has(name);
    while (!("all" in wait ? wait.all.every(isFinished) : wait.any.some(isFinished))) {
      const receivers = this.receivers(wait);
      const message = this.#inbox.takeMessage([...receivers.keys()]);
      if (!message) return false;
      this.#deliver(receivers.get(message.topic) as string, message);
      this.#finishOverdue();
    }
    return true;
  }

  /** Removes a recent wait for a message that has timed out, if a message has arrived since. Returns true in that case. */
  withdrawTimeout(): boolean {
    const { oldestMessages } = this.#inbox;
    // A decision that has seen a timeout may have registered a cleanup because of it.
    const unseen = [...this.finished.keys()].slice(this.cleanups.length > 0 ? this.#seen : 0);
    const name = this.#timeouts.find(
      (name) => unseen.includes(name) && oldestMessages.has(this.#topics.get(name) as string),
    );
    if (name === undefined) return false;
    this.#timeouts = this.#timeouts.filter((other) => other !== name);
    this.finished.delete(name);
    this.bytes -= ERROR_BYTES + entryBytes(name, "message");
    return true;
  }

  /** Returns the size of a payload or a result in the history, where a reference can replace it. */
  #storedBytes(text: string): number {
    const bytes = Buffer.byteLength(text);
    const isUploaded = bytes > PAYLOAD_BYTES_MAX || this.bytes + bytes > HISTORY_BYTES_MAX;
    return isUploaded ? Math.min(bytes, REFERENCE_BYTES_MAX) : bytes;
  }

  #finishOverdue(): void {
    const { oldestMessages } = this.#inbox;
    for (const name of this.#overdue) {
      const topic = this.#topics.get(name);
      const hasMessage = topic !== undefined && oldestMessages.has(topic);
      if (this.unfinished.has(name) && !hasMessage) this.finish(name, { state: "timed_out" });
    }
    this.#overdue = this.#overdue.filter((name) => this.unfinished.has(name));
  }

  #deliver(name: string, { text, sequence }: Arrival): void {
    this.finish(name, { state: "succeeded", result: text }, sequence);
  }
}

function kindOf({ task, topic, signal }: NewStep): string {
  if (task) return task.kind;
  if (topic !== undefined) return "message";
  return signal ? "signal" : "sleep";
}

function entryBytes(name: string, content: string): number {
  return ITEM_BYTES + Buffer.byteLength(name + content);
}
