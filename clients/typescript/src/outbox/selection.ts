// Chooses the rows of a round. The kinds whose due rows fit their room share one line, in which the oldest rows go first.
// Priorities and lanes choose only within a kind that has more due rows than room.

import { BATCH_BYTES_MAX } from "./delivery.js";
import type { Load } from "./session.js";
import * as sql from "./sql.js";
import { CHUNK_ROWS, type Oldest, type Queue, type Table } from "./table.js";

const ORDERED_ROWS = sql.number("ordered_rows");
const ORDERED_ROWS_TOTAL = sql.number("ordered_rows_total");
const SHARE_ROWS_MIN = sql.number("share_rows");

export interface Selection {
  ids: string[];
  /** True if the limits of a round have left out rows for which there is room. */
  hasMore: boolean;
  /** The kinds that have more due rows than room, and therefore hold up no others. */
  backlogged: string[];
}

export class Selector {
  readonly #table: Table;
  readonly #window: number;
  /** The lane that was served last in each kind and priority. */
  readonly #lanes = new Map<string, Map<number, string>>();

  constructor(table: Table, window: number) {
    this.#table = table;
    this.#window = window;
  }

  /** Returns the number of due rows that may be submitted. */
  room(load: Load | undefined): number {
    return load ? Math.min(Math.max(this.#window - load.runnable, 0), ORDERED_ROWS) : 0;
  }

  /** Chooses among the kinds of `queues` that have a load. Rejects with `DatabaseError`. */
  async choose(queues: Queue[], loads: Map<string, Load>): Promise<Selection> {
    const rooms = new Map(queues.map(({ kind }) => [kind, this.room(loads.get(kind))]));
    for (const kind of this.#lanes.keys()) if (!rooms.has(kind)) this.#lanes.delete(kind);
    const backlogged = [...rooms].flatMap(([kind, room]) => (room > 0 ? [] : kind));
    if (backlogged.length === rooms.size) return { ids: [], hasMore: false, backlogged };
    const due = new Set(queues.flatMap(({ kind, is_due }) => (is_due && rooms.get(kind) ? kind : [])));
    const depth = Math.min(Math.max(Math.floor(ORDERED_ROWS_TOTAL / due.size), SHARE_ROWS_MIN), ORDERED_ROWS);
    const half = Math.floor(this.#window / 2);
    const spares = new Map(Array.from(loads, ([kind, { backlog }]) => [kind, Math.min(half - backlog, depth)]));
    const depths = new Map(Array.from(rooms, ([kind, room]) => [kind, Math.min(room, depth)]));
    const rows = await this.#table.oldest(depths, spares);
    const fitting = rows.filter(({ fits }) => fits);
    const selection = line(fitting, rooms);
    const crowded = rows.filter(({ kind, fits }) => !fits && rooms.has(kind));
    for (const { kind } of crowded) {
      const room = this.room(loads.get(kind));
      const share = Math.max(Math.floor(CHUNK_ROWS / crowded.length), SHARE_ROWS_MIN);
      const priorities = new Set(queues.flatMap((queue) => (queue.kind === kind ? queue.priority : [])));
      const ids = await this.#pick(kind, priorities, Math.min(room, share), BATCH_BYTES_MAX / crowded.length);
      selection.ids.push(...ids);
      selection.hasMore ||= ids.length < room;
    }
    return { ...selection, backlogged: [...backlogged, ...crowded.map(({ kind }) => kind)] };
  }

  /** Returns the next rows of a kind by priority and lane. */
  async #pick(kind: string, priorities: Set<number>, count: number, bytesMax: number): Promise<string[]> {
    const lanes = this.#lanes.get(kind) ?? new Map<number, string>();
    this.#lanes.set(kind, lanes);
    // Several priorities can return the same row of a debounced lane.
    const ids = new Set<string>();
    for (const priority of [...priorities].sort((a, b) => b - a)) {
      const rows = await this.#table.pick(kind, priority, lanes.get(priority) ?? "", count - ids.size);
      for (const row of rows) {
        ids.add(row.id);
        lanes.set(priority, row.lane);
        if ((bytesMax -= row.bytes) <= 0) return [...ids];
      }
      // Lower priorities wait while a lane has more rows.
      if (ids.size >= count || rows.some((row) => row.fills_quota)) break;
    }
    return [...ids];
  }
}

/** Returns the first of the ordered rows. */
function line(rows: Oldest[], rooms: Map<string, number>): Omit<Selection, "backlogged"> {
  const ids: string[] = [];
  let size = 0;
  for (const { id, kind, bytes } of rows) {
    // A kind that has appeared during the round has no room yet, and later rows must not overtake it.
    if (!rooms.has(kind) || size >= BATCH_BYTES_MAX) return { ids, hasMore: true };
    ids.push(id);
    size += bytes;
  }
  return { ids, hasMore: ids.length >= CHUNK_ROWS };
}
