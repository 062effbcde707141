// Encodes tasks as the parameter of the insertion.

import { createHash } from "node:crypto";

import type { TaskDocument } from "../protocol.js";
import { isLarge } from "../reference.js";
import * as sql from "./sql.js";

const ROWS_MAX = sql.number("chunk_rows");
const CHARACTERS_MAX = sql.number("insert_characters");
const HOLD_MS = sql.number("hold_ms");

/** The number of recent start times for which the order of rows is retained. */
const TIMES_MAX = 1024;

/** The number of rows with each start time. The least recently used time is first. */
const positions = new Map<string, number>();

/** The parameter of an insertion, and its number of rows. */
export interface Batch {
  rows: string;
  count: number;
}

/** Returns a row. Call this in the order of insertion. */
export function encode(id: string, task: TaskDocument): string {
  const { kind, priority = 0, fair, at, delay, debounce } = task;
  // Unlike the key, its hash always fits into the index.
  const lane = fair ? hash(fair) : "";
  const row = {
    id,
    kind,
    priority,
    lane: debounce ? sql.constant("debounced") : lane,
    state: at || delay ? "scheduled" : "ready",
    delay_ms: delay ? parseInt(delay) : 0,
    // Rows with the same start time are due a microsecond apart, which retains their order.
    at_ms: at ? Date.parse(at) + nextPosition(at) / 1000 : 0,
    document: JSON.stringify(task),
  };
  if (isLarge(task.payload)) {
    row.lane = [sql.constant("large_lane"), ...orderingKeys(task)].join(" ");
    row.state = "scheduled";
    row.delay_ms += HOLD_MS;
    row.at_ms += HOLD_MS;
  }
  return JSON.stringify(row);
}

/** Returns hashes of the keys that make the order of two submissions matter. */
export function orderingKeys(task: {
  lock?: unknown;
  unique?: unknown;
  idempotency_key?: unknown;
}): string[] {
  const keys = Array.isArray(task.lock) ? task.lock.map((key) => `lock ${key}`) : [];
  for (const name of ["unique", "idempotency_key"] as const)
    if (typeof task[name] === "string") keys.push(`${name} ${task[name]}`);
  return keys.map(hash);
}

/** Joins encoded rows. */
export function* batches(rows: string[]): Generator<Batch> {
  let batch: string[] = [];
  let characters = 0;
  for (const [index, row] of rows.entries()) {
    batch.push(row);
    characters += row.length;
    if (batch.length === ROWS_MAX || characters >= CHARACTERS_MAX || index === rows.length - 1) {
      yield { rows: `[${batch.join()}]`, count: batch.length };
      batch = [];
      characters = 0;
    }
  }
}

function hash(key: string): string {
  return createHash("sha256").update(key).digest("hex").slice(0, 16);
}

function nextPosition(at: string): number {
  const position = positions.get(at) ?? 0;
  positions.delete(at);
  positions.set(at, position + 1);
  const [oldest = at] = positions.keys();
  if (positions.size > TIMES_MAX) positions.delete(oldest);
  return position;
}
