// Runs the decisions of a handler process, and retains their histories and parked functions.

import type { Controls } from "../execute.js";
import type { History, Outcome, Start } from "../protocol.js";
import type { Parking, Runtime } from "../runtime.js";
import { Histories, historyMissing, isWaiting, merge } from "./histories.js";

const PARKED_MAX = 1000;
const PARKED_MS_MAX = 600_000;
/** The memory that a parked function retains for each of its steps, such as promises and branches. */
const STEP_BYTES = 2000;
/** About this many functions that have read very large results can be parked. */
const LARGE_READERS_MAX = 16;

/** A function is retained only together with its history, which it needs if it cannot be resumed. */
export class Decisions {
  readonly #histories: Histories;
  readonly #isEnabled: boolean;
  /**
   * The most that a function is charged for large results. It may have discarded them, and a replay downloads
   * them again.
   */
  readonly #resultBytesMax: number;
  /** By the ID of the workflow, oldest first. */
  readonly #functions = new Map<string, { parked: object; parkedAt: number }>();

  constructor(bytesMax: number) {
    this.#histories = new Histories(bytesMax, (run) => this.#functions.delete(run));
    this.#isEnabled = bytesMax > 0;
    this.#resultBytesMax = bytesMax / LARGE_READERS_MAX;
  }

  /** Runs a decision. The supervisor sends only the changes to a history that this process retains. */
  async run(runtime: Runtime, start: Start, controls: Controls): Promise<Outcome> {
    const received = start.workflow as History;
    const isWhole = received.base === undefined;
    const { parked } = this.#functions.get(received.run) ?? {};
    const retained = this.#histories.take(received.run);
    const history = merge(retained, received);
    if (!history) return historyMissing(received);
    const changes = parked && (isWhole ? retained?.changesTo(received) : received);
    start.workflow = changes ?? (isWhole ? received : { ...history.whole(), isRevisited: true });
    const parking: Parking = { parked: changes && parked, whole: () => history.whole() };
    const outcome = await runtime.execute(start, controls, undefined, this.#isEnabled ? parking : undefined);
    if (!isWaiting(outcome)) return outcome;
    if (parking.parked && !controls.isAborted) {
      const resultBytes = Math.min(history.referencedBytes, this.#resultBytesMax);
      const functionBytes = inputBytes(start) + resultBytes + STEP_BYTES * history.finishedCount;
      if (this.#histories.retain(history, functionBytes)) this.#park(history.run, parking.parked);
    } else if (history.cursor !== undefined) {
      this.#histories.retain(history);
    }
    return outcome;
  }

  /** Discards the functions that have been parked for too long. `now` is a time of `performance.now`. */
  expire(now: number): void {
    for (const [run, { parkedAt }] of this.#functions) {
      if (this.#functions.size <= PARKED_MAX && now - parkedAt < PARKED_MS_MAX) break;
      this.#functions.delete(run);
    }
  }

  #park(run: string, parked: object): void {
    const parkedAt = performance.now();
    this.#functions.set(run, { parked, parkedAt });
    this.expire(parkedAt);
  }
}

/** Returns the size of the arguments, which a parked function retains. */
function inputBytes({ payload, inputs = [] }: Start): number {
  return inputs.reduce((sum, { result = "" }) => sum + result.length, payload.length);
}
