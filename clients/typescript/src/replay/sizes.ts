// Decides which payloads a replay accepts, and warns about a history that approaches its limits.
//
// `task.step()` and `flow.restart()` reject large arguments without a record, and the function can catch the
// error. It must recur even if the cluster has gained storage since. The first decision that accepts large
// arguments therefore records the number of calls that it has rejected before. Until then, a replay rejects
// them in all code that an earlier decision has run.

import { NoStorage } from "../json.js";
import { type History, HISTORY_BYTES_MAX, STEPS_MAX } from "../protocol.js";
import { isLarge } from "../reference.js";
import type { Additions } from "./additions.js";
import { originOf } from "./limits.js";
import { warnOnce } from "./output.js";
import type { Timeline } from "./timeline.js";

const REJECTED = "taskd:large";

export class Sizes {
  readonly #additions: Additions;
  readonly #timeline: Timeline;
  /** The position of the first call that this replay accepts regardless of earlier decisions. */
  readonly #acceptsFrom: number;
  /** The errors that only repeat a presumed earlier rejection, with the positions of their calls. */
  readonly #presumed = new Map<unknown, number>();
  /** The position of the presumed rejection that has proved wrong. */
  #refuted: number | undefined;
  #rejectedCount = 0;
  #historyBytes = 0;

  constructor(additions: Additions, timeline: Timeline, abandoned: Sizes | undefined) {
    this.#additions = additions;
    this.#timeline = timeline;
    this.#acceptsFrom = abandoned ? (abandoned.#refuted ?? abandoned.#acceptsFrom) : Infinity;
  }

  /** Throws if `text`, which is named `subject`, is large and must be rejected. */
  checkArguments(text: string, subject: string): void {
    if (!isLarge(text)) return;
    const { hasStorage, isRepeating } = this.#timeline;
    const recorded = this.#additions.values.get(REJECTED);
    const position = this.#rejectedCount;
    if (recorded !== undefined && position >= Number(recorded)) return;
    const mayAccept = recorded === undefined && hasStorage;
    if (mayAccept && (!isRepeating || position >= this.#acceptsFrom))
      return this.#additions.addInternalValue(REJECTED, String(position));
    this.#rejectedCount++;
    const error = new NoStorage(subject);
    if (mayAccept) this.#presumed.set(error, position);
    throw error;
  }

  /**
   * Returns true if the error that would suspend the workflow is a presumed rejection. No stored decision can
   * have had it, so the next replay accepts the call.
   */
  refute(error: unknown): boolean {
    this.#refuted = this.#presumed.get(originOf(error));
    return this.#refuted !== undefined;
  }

  /** Counts a history, or the changes to it. `stepCount` is the number of all steps and cleanups. */
  learn(kind: string, { values = {}, steps = [] }: History, stepCount: number): void {
    for (const text of Object.values(values)) this.#historyBytes += text.length;
    // With storage, the results of tasks leave the history when it is full.
    for (const step of steps)
      if (!this.#timeline.hasStorage || step.kind === "message")
        this.#historyBytes += step.result?.length ?? 0;
    if (2 * stepCount > STEPS_MAX || 2 * this.#historyBytes > HISTORY_BYTES_MAX)
      warnOnce(`a workflow ${kind} has used half of its 1,000 steps or its 2 MiB of history`);
  }
}
