// Encodes tasks as the parameter of the insertion.

import { createHash } from "node:crypto";

import type { TaskDocument } from "../protocol.js";
import * as sql from "./sql.js";

const ROWS_MAX = sql.number("chunk_rows");
const CHARACTERS_MAX = sql.number("insert_characters");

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
  const lane = fair ? createHash("sha256").update(fair).digest("hex").slice(0, 16) : "";
  return JSON.stringify({
    id,
    kind,
    priority,
    lane: debounce ? sql.constant("debounced") : lane,
    state: at || delay ? "scheduled" : "ready",
    delay_ms: delay ? parseInt(delay) : 0,
    // Rows with the same start time are due a microsecond apart, which retains their order.
    at_ms: at ? Date.parse(at) + nextPosition(at) / 1000 : 0,
    document: JSON.stringify(task),
  });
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

function nextPosition(at: string): number {
  const position = positions.get(at) ?? 0;
  positions.delete(at);
  positions.set(at, position + 1);
  const [oldest = at] = positions.keys();
  if (positions.size > TIMES_MAX) positions.delete(oldest);
  return position;
}
