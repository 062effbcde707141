// Follows any number of streams with one long-polling request for each 256 of them.

import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import { detached } from "../context.js";
import { RequestError, ResultExpired } from "../errors.js";
import { createEvent, type StreamEvent, type StreamSink, type StreamSource } from "../stream.js";
import { type Connection, isUnsupported, NOT_FROM_NODE } from "./connection.js";
import { WAIT_MS_MAX } from "./waiter.js";

/** The protocol's limit. */
const READERS_MAX = 256;
/** A request is interrupted only after this time, because aborting it closes its connection. */
const INTERRUPT_AFTER_MS = 25;
/** The interval between requests grows with their size, so that they are not repeated for every event. */
const INTERVAL_MS_PER_READER = 0.04;
/** A reader whose application has requested no event for this time is left out. It may be abandoned. */
const IDLE_MS = 5000;

const EVENT_TYPES = ["attempt", "text", "gap", "end"];
const ERROR_STATUSES: Record<string, number> = { invalid: 400, conflict: 409, full: 429, no_leader: 503 };

interface Page {
  reader: number;
  events: (Omit<StreamEvent, "missingBytes"> & { missing_bytes?: number })[];
  cursor?: string;
  error?: { kind: string; message: string; code?: string };
}

interface Reader {
  readonly id: string;
  readonly sink: StreamSink;
  after: string | undefined;
  /** Unset while the sink is full or idle. */
  group: Group | undefined;
  pulledAt: number;
}

export class Streams {
  readonly #connection: Connection;
  #groups: Group[] = [];

  constructor(connection: Connection) {
    this.#connection = connection;
  }

  follow(id: string, after: string | undefined, sink: StreamSink): StreamSource {
    const reader: Reader = { id, sink, after, group: undefined, pulledAt: 0 };
    return {
      pull: () => {
        reader.pulledAt = performance.now();
        if (!reader.group) detached(() => this.#groupWithRoom().add(reader));
      },
      close: () => reader.group?.remove(reader),
    };
  }

  #groupWithRoom(): Group {
    this.#groups = this.#groups.filter(({ size }) => size > 0);
    let group = this.#groups.find(({ size }) => size < READERS_MAX);
    if (!group) this.#groups.push((group = new Group(this.#connection)));
    return group;
  }
}

/** The readers that share a request. A group ends with its last reader. */
class Group {
  readonly #connection: Connection;
  readonly #readers = new Set<Reader>();
  /** Aborts the current request or pause. */
  #controller = new AbortController();
  /** The start of the current request, if it waits for events. */
  #waitingSince: number | undefined;
  #interruption: NodeJS.Timeout | undefined;

  constructor(connection: Connection) {
    this.#connection = connection;
    // The readers that start in the same turn share the first request.
    setImmediate(() => void this.#run());
  }

  get size(): number {
    return this.#readers.size;
  }

  add(reader: Reader): void {
    reader.group = this;
    this.#readers.add(reader);
    if (this.#waitingSince === undefined) return;
    const delayMs = Math.max(this.#waitingSince + INTERRUPT_AFTER_MS - performance.now(), 0);
    this.#interruption ??= setTimeout(() => this.#controller.abort(), delayMs);
  }

  remove(reader: Reader): void {
    reader.group = undefined;
    this.#readers.delete(reader);
    // A request without readers would keep the process alive.
    if (this.size === 0) this.#controller.abort();
  }

  /** Never rejects. */
  async #run(): Promise<void> {
    for (this.#removeIdle(); this.size > 0; this.#removeIdle()) {
      // A replacement does not wait and is not interrupted, so that new readers cannot starve the others.
      const waits = !this.#controller.signal.aborted;
      if (!waits) this.#controller = new AbortController();
      const { signal } = this.#controller;
      const readers = [...this.#readers];
      const startedAt = performance.now();
      try {
        const pages = await this.#poll(readers, waits, signal);
        for (const page of pages) this.#deliver(readers[page.reader], page);
        // If a node keeps returning early without events, immediate repetitions would be a busy loop.
        const isEmpty = waits && pages.length === 0;
        const intervalMs = isEmpty ? INTERRUPT_AFTER_MS : readers.length * INTERVAL_MS_PER_READER;
        const pauseMs = startedAt + intervalMs - performance.now();
        // A reader that is full only until its loop has run takes part in the next request.
        await (pauseMs >= 1 ? sleep(pauseMs, undefined, { signal }) : nextTurn());
      } catch (error) {
        if (signal.aborted) continue;
        for (const { sink, group } of readers) if (group === this) sink.fail(error);
      }
    }
  }

  /** Ends the group if no application waits for an event, so that it does not keep the process alive. */
  #removeIdle(): void {
    const idle = [...this.#readers].filter(({ sink }) => !sink.isWaiting);
    const pulledAtMin = idle.length === this.size ? Infinity : performance.now() - IDLE_MS;
    for (const reader of idle) if (reader.pulledAt < pulledAtMin) this.remove(reader);
  }

  async #poll(readers: Reader[], waits: boolean, signal: AbortSignal): Promise<Page[]> {
    const waitMs = waits ? WAIT_MS_MAX : 0;
    const body = JSON.stringify({
      readers: readers.map(({ id, after }) => ({ id, after })),
      wait_ms: waitMs,
    });
    const request = { method: "POST", path: "/v1/streams/read", body, waitMs, signal } as const;
    if (waits) this.#waitingSince = performance.now();
    try {
      for (let tries = 1; ; tries++) {
        try {
          const { pages } = await this.#connection.call<{ pages?: Page[] }>(request);
          if (Array.isArray(pages)) return pages;
          throw new RequestError(`cannot read streams: ${NOT_FROM_NODE}`, 502);
        } catch (error) {
          if (!(error instanceof RequestError && isUnsupported(error))) throw error;
          if (tries >= this.#connection.nodeCount)
            throw new RequestError(`${error.message} (streams require taskd 0.7 on all nodes)`, error.status);
          this.#connection.avoid(error);
        }
      }
    } finally {
      clearTimeout(this.#interruption);
      this.#waitingSince = this.#interruption = undefined;
    }
  }

  #deliver(reader: Reader | undefined, { events, cursor, error }: Page): void {
    if (reader?.group !== this) return;
    const { id, sink } = reader;
    reader.after = cursor ?? events.at(-1)?.cursor ?? reader.after;
    for (const event of events)
      if (EVENT_TYPES.includes(event.type))
        sink.push(createEvent({ ...event, missingBytes: event.missing_bytes }));
    if (error) sink.fail(errorOf(id, error));
    else if (sink.isFull) this.remove(reader);
  }
}

function errorOf(id: string, { kind, message, code }: NonNullable<Page["error"]>): Error {
  if (kind === "not_found") return new ResultExpired(id);
  const status = code === "forbidden" ? 403 : (ERROR_STATUSES[kind] ?? 500);
  return new RequestError(`cannot read the stream of task ${id}: ${message}`, status);
}
