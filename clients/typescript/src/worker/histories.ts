// Retains the histories of workflows between their decisions, so that only what has changed needs to be transferred.

import type { History, Outcome } from "../protocol.js";
import { MergedHistory } from "./merged-history.js";

const VARIABLE = "TASKD_WORKFLOW_CACHE_BYTES";
const DEFAULT_BYTES_MAX = 64 * 1024 * 1024;
/** Bounds the number of short histories, whose overhead the estimate of their size may miss. */
const ENTRIES_MAX = 10_000;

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

/** Returns true if the outcome is a decision that another one follows. */
export function isWaiting({ decision }: Outcome): boolean {
  return decision !== undefined && "wait" in decision;
}

/** Returns the history of a decision, or `undefined` if `received` has the changes to another one than `retained`. */
export function merge(retained: MergedHistory | undefined, received: History): MergedHistory | undefined {
  if (received.base === undefined) return new MergedHistory(received);
  if (retained?.cursor !== received.base) return undefined;
  retained.apply(received);
  return retained;
}

/** The histories of the workflows that have most recently waited. */
export class Histories {
  readonly #bytesMax: number;
  readonly #onRemoved: ((run: string) => void) | undefined;
  /** By the ID of the workflow, oldest first. */
  readonly #entries = new Map<string, { history: MergedHistory; bytes: number }>();
  #bytes = 0;

  constructor(bytesMax: number, onRemoved?: (run: string) => void) {
    this.#bytesMax = bytesMax;
    this.#onRemoved = onRemoved;
  }

  /** Removes and returns the history of a workflow. */
  take(run: string): MergedHistory | undefined {
    const entry = this.#entries.get(run);
    if (!entry) return undefined;
    this.#entries.delete(run);
    this.#bytes -= entry.bytes;
    this.#onRemoved?.(run);
    return entry.history;
  }

  /** Retains a history, and charges it `extraBytes` in addition to its size. Returns false if it is too large. */
  retain(history: MergedHistory, extraBytes = 0): boolean {
    const bytes = history.bytes + extraBytes;
    if (bytes > this.#bytesMax) return false;
    this.take(history.run);
    this.#entries.set(history.run, { history, bytes });
    this.#bytes += bytes;
    for (const run of this.#entries.keys()) {
      if (this.#bytes <= this.#bytesMax && this.#entries.size <= ENTRIES_MAX) break;
      this.take(run);
    }
    return true;
  }
}
