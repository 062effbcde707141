// The output that a worker retains, and the part of it that the leader has yet to receive. No I/O.

import {
  type AttemptId,
  type Channel,
  CHANNEL_BYTES_MAX,
  type OutputSizes,
  parseAttemptKey,
  type Piece,
} from "../protocol.js";
import { renewed } from "./maps.js";
import type { OutputEvent } from "./messages.js";
import { Tail } from "./tail.js";

const TOTAL_BYTES_MAX = 16 * 1024 * 1024;
/** An eviction visits all tails, so it frees more than one write needs. */
const EVICTED_BYTES = 1024 * 1024;
/** The bounds on the ended attempts whose tails are retained for a new leader. */
const ENDED_MAX = 4096;
const ENDED_MS = 60_000;
/** The protocol's limit. */
const PIECES_MAX = 1024;

interface Feed {
  readonly attempt: AttemptId;
  readonly channel: Channel;
  readonly tail: Tail;
  /** The offset from which the leader expects the next piece. */
  next: number;
  /** True if bytes are only counted, because the leader accepts none or the attempt was evicted. */
  isDropped: boolean;
}

interface Entry {
  log: Feed | undefined;
  stream: Feed | undefined;
  endedAt: number;
}

/** The content of one request. */
export interface Batch {
  readonly pieces: Piece[];
  readonly feeds: Feed[];
  bytes: number;
  /** True if the limits of a request have left some output out. */
  isFull: boolean;
}

export class Tails {
  #running = new Map<string, Entry>();
  /** Oldest first. */
  #ended = new Map<string, Entry>();
  /** The feeds that need a piece, in the order of their turns. */
  #due = new Set<Feed>();
  #bytes = 0;

  /** The number of retained bytes. */
  get bytes(): number {
    return this.#bytes;
  }

  get isEmpty(): boolean {
    return this.#running.size === 0 && this.#ended.size === 0;
  }

  get isDue(): boolean {
    return this.#due.size > 0;
  }

  /** Drops the tails of an ended attempt. Call this at a start, because a task's ID can be reused. */
  forget(key: string): void {
    const entry = this.#ended.get(key);
    if (!entry) return;
    this.#ended.delete(key);
    for (const feed of feedsOf(entry)) this.#drop(feed);
  }

  write({ key, channel, text, skipped }: OutputEvent): void {
    let entry = this.#running.get(key);
    if (!entry) this.#running.set(key, (entry = { log: undefined, stream: undefined, endedAt: 0 }));
    const feed = (entry[channel] ??= createFeed(key, channel));
    const { length } = feed.tail;
    feed.tail.append(text, skipped);
    this.#bytes += feed.tail.length - length;
    if (feed.isDropped) return this.#trim(feed, 0);
    this.#due.add(feed);
    if (this.#bytes > TOTAL_BYTES_MAX) this.#evict();
  }

  /** Returns the final sizes of an attempt, unless it has written nothing. */
  end(key: string): OutputSizes | undefined {
    const entry = this.#running.get(key);
    if (!entry) return undefined;
    this.#running.delete(key);
    entry.endedAt = performance.now();
    if (this.#ended.set(key, entry).size > ENDED_MAX) this.forget(this.#ended.keys().next().value as string);
    return { log_bytes: entry.log?.tail.end ?? 0, stream_bytes: entry.stream?.tail.end ?? 0 };
  }

  /** Drops the tails of the attempts that ended long ago. */
  expire(now: number): void {
    this.#forgetEnded(({ endedAt }) => now - endedAt > ENDED_MS);
    this.#running = renewed(this.#running);
    this.#ended = renewed(this.#ended);
  }

  /** Schedules a piece for every tail, even an empty one, so that a new leader reports what it lacks. */
  query(): void {
    for (const feed of this.#feeds()) if (!feed.isDropped) this.#due.add(feed);
  }

  /** Divides `bytesMax` equally among the feeds whose turn it is. Pass the batch to `settle` later. */
  take(bytesMax: number): Batch {
    const feeds = [...this.#due];
    this.#due = new Set(feeds.splice(PIECES_MAX));
    // In this order, the room that small pieces leave goes to the large ones.
    feeds.sort((left, right) => unsentBytes(left) - unsentBytes(right));
    const batch: Batch = { pieces: [], feeds, bytes: 0, isFull: this.isDue };
    for (const feed of feeds) {
      const { attempt, channel, tail, next } = feed;
      const offset = Math.max(next, tail.start);
      const share = Math.floor((bytesMax - batch.bytes) / (feeds.length - batch.pieces.length));
      const { text, bytes } = tail.read(offset, share);
      const oldest = offset > 0 && offset === tail.start ? true : undefined;
      batch.pieces.push({ attempt, channel, offset, text, oldest });
      batch.bytes += bytes;
      if (bytes < unsentBytes(feed)) batch.isFull = true;
    }
    return batch;
  }

  /** Applies the offsets of the leader's response. Without them, the batch is repeated. */
  settle({ feeds }: Batch, offsets?: readonly (number | null)[]): void {
    for (const [index, feed] of feeds.entries()) {
      const next = offsets?.[index];
      if (next === null) this.#drop(feed);
      else if (next !== undefined) feed.next = Math.min(next, feed.tail.end);
      if (!feed.isDropped && (next === undefined || feed.next < feed.tail.end)) this.#due.add(feed);
    }
  }

  /** Drops the ended attempts that the leader has received, and then shortens the largest tails. */
  #evict(): void {
    const isOver = (): boolean => this.#bytes > TOTAL_BYTES_MAX - EVICTED_BYTES;
    this.#forgetEnded((entry) => isOver() && feedsOf(entry).every((feed) => unsentBytes(feed) === 0));
    const feeds = this.#feeds();
    for (let bytesMax = CHANNEL_BYTES_MAX; isOver();) {
      bytesMax = Math.floor(bytesMax * 0.875);
      for (const feed of feeds) if (isOver()) this.#trim(feed, bytesMax);
    }
  }

  #forgetEnded(isUnneeded: (entry: Entry) => boolean): void {
    for (const [key, entry] of this.#ended) if (isUnneeded(entry)) this.forget(key);
  }

  #drop(feed: Feed): void {
    feed.isDropped = true;
    this.#due.delete(feed);
    this.#trim(feed, 0);
  }

  #trim({ tail }: Feed, bytesMax: number): void {
    const { length } = tail;
    tail.trim(bytesMax);
    this.#bytes -= length - tail.length;
  }

  #feeds(): Feed[] {
    return [...this.#running.values(), ...this.#ended.values()].flatMap(feedsOf);
  }
}

function createFeed(key: string, channel: Channel): Feed {
  return { attempt: parseAttemptKey(key), channel, tail: new Tail(), next: 0, isDropped: false };
}

function feedsOf({ log, stream }: Entry): Feed[] {
  return [log, stream].filter((feed) => feed !== undefined);
}

function unsentBytes({ tail, next }: Feed): number {
  return tail.end - Math.max(next, tail.start);
}
