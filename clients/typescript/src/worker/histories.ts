// Retains the histories of workflows between their decisions, so that only what has changed needs to be transferred.

import type { History, Outcome } from "../protocol.js";

const VARIABLE = "TASKD_WORKFLOW_CACHE_BYTES";
const DEFAULT_BYTES_MAX = 64 * 1024 * 1024;
/** Bounds the number of short histories, whose overhead the estimate of their size may miss. */
const ENTRIES_MAX = 10_000;
/** The estimated size of a step, a value or a cleanup, without its name and its content. */
const ITEM_BYTES = 250;

/** Returns the bound of a cache. Throws if the environment has an invalid one. */
export function cacheBytesMax(): number {
  const text = process.env[VARIABLE] || String(DEFAULT_BYTES_MAX);
  if (/^\d+$/.test(text)) return Number(text);
  throw new TypeError(`invalid ${VARIABLE} ${JSON.stringify(text)}: expected a number of bytes`);
}

/** Returns the outcome that requests the whole history. */
export function historyMissing({ seen }: History): Outcome {
  return { outcome: "succeeded", decision: { history_missing: true, seen } };
}

/** The histories of the workflows that have most recently waited. They contain only JSON text, which each replay parses anew. */
export class Histories {
  readonly #bytesMax: number;
  /** By the ID of the workflow, oldest first. */
  readonly #entries = new Map<string, { history: History; bytes: number }>();
  #bytes = 0;

  constructor(bytesMax: number) {
    this.#bytesMax = bytesMax;
  }

  /** Removes the retained history of a workflow. Returns it if `received` contains only the changes to it. */
  take(received: History): History | undefined {
    const history = this.#remove(received.run);
    return history?.cursor === received.base ? history : undefined;
  }

  /** Retains a whole history if its workflow waits for another decision. Returns true in that case. */
  retain(history: History, { decision }: Outcome): boolean {
    if (history.cursor === undefined || !decision || !("wait" in decision)) return false;
    const bytes = sizeOf(history);
    if (bytes > this.#bytesMax) return false;
    this.#remove(history.run);
    this.#entries.set(history.run, { history, bytes });
    this.#bytes += bytes;
    for (const run of this.#entries.keys()) {
      if (this.#bytes <= this.#bytesMax && this.#entries.size <= ENTRIES_MAX) break;
      this.#remove(run);
    }
    return true;
  }

  #remove(run: string): History | undefined {
    const entry = this.#entries.get(run);
    this.#entries.delete(run);
    this.#bytes -= entry?.bytes ?? 0;
    return entry?.history;
  }
}

/** Returns the whole history that results from the changes to `base`. */
export function applyChanges(base: History, changes: History): History {
  const { values, cleanups = [], steps = [] } = changes;
  const changed = new Set(steps.map(({ name }) => name));
  const all = [...(base.steps ?? []).filter(({ name }) => !changed.has(name)), ...steps];
  return {
    ...changes,
    base: undefined,
    values: { ...base.values, ...values },
    cleanups: [...(base.cleanups ?? []), ...cleanups],
    steps: [...all.filter(({ state }) => state), ...all.filter(({ state }) => !state)],
  };
}

function sizeOf({ values = {}, cleanups = [], steps = [] }: History): number {
  let bytes = ITEM_BYTES * (1 + cleanups.length);
  for (const [name, text] of Object.entries(values)) bytes += ITEM_BYTES + name.length + text.length;
  for (const { name, result = "", error } of steps)
    bytes += ITEM_BYTES + name.length + result.length + (error?.message.length ?? 0);
  return bytes;
}
