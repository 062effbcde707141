// A workflow's history in a form to which changes apply in time proportional to their size.

import { isDeepStrictEqual } from "node:util";

import type { History, StepRecord } from "../protocol.js";
import { parseReference } from "../reference.js";

/** The estimated size of a step, a value or a cleanup, without its name and its content. */
const ITEM_BYTES = 250;

/** It contains only JSON text, which each replay parses anew. */
export class MergedHistory {
  /** The estimated size in memory. */
  bytes = ITEM_BYTES;
  /** The size of the results that references replace. */
  referencedBytes = 0;
  /** The fields that each decision receives in full. */
  #latest: History;
  readonly #values = new Map<string, string>();
  readonly #cleanups = new Set<string>();
  readonly #finished: StepRecord[] = [];
  readonly #unfinished = new Map<string, StepRecord>();

  constructor(whole: History) {
    this.#latest = whole;
    this.apply(whole);
  }

  get run(): string {
    return this.#latest.run;
  }

  get finishedCount(): number {
    return this.#finished.length;
  }

  get cursor(): string | undefined {
    return this.#latest.cursor;
  }

  apply({ values = {}, cleanups = [], steps = [], ...latest }: History): void {
    this.#latest = latest;
    for (const [name, text] of Object.entries(values)) {
      this.#values.set(name, text);
      this.bytes += ITEM_BYTES + name.length + text.length;
    }
    for (const name of cleanups) this.#cleanups.add(name);
    this.bytes += ITEM_BYTES * cleanups.length;
    for (const step of steps) {
      const { name, state, result = "", error } = step;
      if (!this.#unfinished.delete(name)) this.bytes += ITEM_BYTES + name.length;
      this.bytes += result.length + (error?.message.length ?? 0);
      this.referencedBytes += parseReference(result)?.bytes ?? 0;
      if (state) this.#finished.push(step);
      else this.#unfinished.set(name, step);
    }
  }

  whole(): History {
    return {
      ...this.#latest,
      base: undefined,
      values: Object.fromEntries(this.#values),
      cleanups: [...this.#cleanups],
      steps: [...this.#finished, ...this.#unfinished.values()],
    };
  }

  /** Returns the changes that lead to a whole history, or `undefined` unless that extends this one. */
  changesTo(whole: History): History | undefined {
    const { steps = [], cleanups = [] } = whole;
    const values = new Map(Object.entries(whole.values ?? {}));
    const later = steps.slice(this.#finished.length);
    const ids = new Map(later.map(({ name, id }) => [name, id]));
    const addedCleanups = cleanups.filter((name) => !this.#cleanups.has(name));
    const isExtended =
      this.#finished.every((step, index) => isDeepStrictEqual(step, steps[index])) &&
      [...this.#unfinished.values()].every(({ name, id }) => ids.get(name) === id) &&
      [...this.#values].every(([name, text]) => values.get(name) === text) &&
      cleanups.length - addedCleanups.length === this.#cleanups.size;
    if (!isExtended) return undefined;
    return {
      ...whole,
      values: Object.fromEntries([...values].filter(([name]) => !this.#values.has(name))),
      cleanups: addedCleanups,
      steps: later.filter(({ name, state }) => state || !this.#unfinished.has(name)),
    };
  }
}
