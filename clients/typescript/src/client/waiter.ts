// Waits for any number of tasks with a few long-polling requests.

import { setTimeout as sleep } from "node:timers/promises";

import { unknownTask } from "../backend.js";
import { detached } from "../context.js";
import type { TaskResult } from "../protocol.js";
import { backoffMs } from "../time.js";
import type { Caller } from "./connection.js";

/** The protocol's limit. */
export const IDS_MAX = 1000;
/** The time for which a node holds a request. Proxies often close a connection that is silent for 15 s. */
export const WAIT_MS_MAX = 10_000;

const POLLS_MAX = 4;
/** The wait of a full request. It is short so that tasks beyond `POLLS_MAX * IDS_MAX` get their turn. */
const FULL_WAIT_MS = 1000;
/** A request is replaced by a larger one only after this time, because aborting it closes its connection. */
const REPLACE_AFTER_MS = 20;
/** While no request completes, the interval between replacements grows to this, so that a slow node gets few new connections. */
const REPLACE_INTERVAL_MS_MAX = 250;

type Listener = (outcome: TaskResult | Error) => void;

interface Poll {
  ids: Set<string>;
  started: number;
  controller: AbortController;
}

export class Waiter {
  readonly #connection: Caller;
  readonly #listeners = new Map<string, Set<Listener>>();
  /** The tasks that have listeners but are in no request, oldest first. */
  readonly #unpolled = new Set<string>();
  readonly #polls = new Set<Poll>();
  #isScheduled = false;
  #retry: NodeJS.Timeout | undefined;
  /** The number of requests that were replaced since one completed, and the earliest time of the next replacement. */
  #replaced = { count: 0, nextAt: 0 };

  constructor(connection: Caller) {
    this.#connection = connection;
  }

  watch(id: string, listener: Listener): () => void {
    const listeners = this.#listeners.get(id) ?? new Set();
    if (listeners.size === 0) {
      this.#listeners.set(id, listeners);
      this.#unpolled.add(id);
      this.#schedule();
    }
    listeners.add(listener);
    return () => {
      if (listeners.delete(listener) && listeners.size === 0) this.#forget(id);
    };
  }

  /** Returns the outcomes of the tasks that have finished, as soon as there is one or `waitMs` has passed. */
  async fetch(ids: string[], waitMs: number, signal?: AbortSignal): Promise<TaskResult[]> {
    const body = JSON.stringify({ ids, wait_ms: waitMs, references: true });
    const request = { method: "POST", path: "/v1/tasks/wait", body, waitMs, signal } as const;
    const { tasks, unknown } = await this.#connection.call<{ tasks: TaskResult[]; unknown: string[] }>(
      request,
    );
    return [...tasks, ...unknown.map(unknownTask)];
  }

  #forget(id: string): void {
    this.#listeners.delete(id);
    this.#unpolled.delete(id);
    for (const poll of this.#polls) {
      // A request without listeners would keep the process alive.
      if (poll.ids.delete(id) && poll.ids.size === 0) this.#end(poll).abort();
    }
  }

  #schedule(): void {
    if (this.#isScheduled) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      this.#flush();
    });
  }

  #flush(): void {
    clearTimeout(this.#retry);
    while (this.#unpolled.size > 0) {
      if (this.#polls.size >= POLLS_MAX) {
        const now = performance.now();
        const partial = [...this.#polls]
          .filter(({ ids }) => ids.size < IDS_MAX)
          .sort((a, b) => a.ids.size - b.ids.size);
        const smallest = partial.find(({ started }) => started <= now - REPLACE_AFTER_MS);
        if (!smallest || now < this.#replaced.nextAt) {
          if (partial.length > 0) this.#retry = setTimeout(() => this.#flush(), REPLACE_AFTER_MS);
          return;
        }
        this.#end(smallest).abort();
        const intervalMs = backoffMs(++this.#replaced.count, REPLACE_AFTER_MS, REPLACE_INTERVAL_MS_MAX);
        this.#replaced.nextAt = now + intervalMs;
      }
      const ids = new Set<string>();
      for (const id of this.#unpolled) {
        this.#unpolled.delete(id);
        if (ids.add(id).size === IDS_MAX) break;
      }
      const poll = { ids, started: performance.now(), controller: new AbortController() };
      this.#polls.add(poll);
      void detached(() => this.#poll(poll));
    }
  }

  async #poll(poll: Poll): Promise<void> {
    const { ids, controller } = poll;
    try {
      const outcomes = await this.fetch(
        [...ids],
        ids.size === IDS_MAX ? FULL_WAIT_MS : WAIT_MS_MAX,
        controller.signal,
      );
      this.#replaced = { count: 0, nextAt: 0 };
      for (const outcome of outcomes) this.#notify(poll, outcome.id, outcome);
      // Letting results accumulate avoids sending hundreds of IDs again for every single result.
      if (ids.size >= 100) await sleep(ids.size / 50);
    } catch (error) {
      if (!controller.signal.aborted) for (const id of ids) this.#notify(poll, id, error as Error);
    }
    this.#end(poll);
  }

  #notify(poll: Poll, id: string, outcome: TaskResult | Error): void {
    const listeners = this.#listeners.get(id) ?? new Set();
    poll.ids.delete(id);
    this.#forget(id);
    for (const listener of listeners) listener(outcome);
    listeners.clear();
  }

  /** Returns the remaining tasks of a request to the queue. */
  #end(poll: Poll): AbortController {
    if (this.#polls.delete(poll)) {
      for (const id of poll.ids) this.#unpolled.add(id);
      this.#schedule();
    }
    return poll.controller;
  }
}
