// Submits a batch in which some payloads must be uploaded first.

import { setMaxListeners } from "node:events";

import { RequestError } from "../errors.js";
import { NoStorage } from "../json.js";
import type { Submission } from "../protocol.js";
import { isLarge } from "../reference.js";
import { isStale, lacksStorage, REUPLOADS_MAX, type Transfers } from "./transfers.js";

/** The ID of a stored task, or the reason why it was not stored. */
export type Answer = string | RequestError;

/** The large payloads of one call, and the references of those that it has uploaded. */
export class LargePayloads {
  readonly #transfers: Transfers;
  /** By the ID of the task. */
  readonly #references = new Map<string, string>();

  private constructor(transfers: Transfers) {
    this.#transfers = transfers;
  }

  /**
   * Uploads the payload of `first` before any task is sent, so that a cluster without storage receives none.
   *
   * @throws RangeError if the cluster has no storage, or RequestError.
   */
  static async begin(transfers: Transfers, first: Submission): Promise<LargePayloads> {
    const payloads = new LargePayloads(transfers);
    try {
      await payloads.#upload([first]);
    } catch (error) {
      throw lacksStorage(error) ? new NoStorage(`${first.kind}: the payload`, { cause: error }) : error;
    }
    return payloads;
  }

  /** Sends the tasks with their references. Those that a stale reference has held up are sent again. */
  async submit(tasks: Submission[], send: (tasks: Submission[]) => Promise<Answer[]>): Promise<Answer[]> {
    const answers = new Map<Submission, Answer>();
    let pending = tasks;
    for (let round = 0; round <= REUPLOADS_MAX; round++) {
      let received: Answer[];
      try {
        await this.#upload(pending);
        received = await send(pending.map((task) => this.#withReference(task)));
      } catch (error) {
        // Tasks of an earlier round may have been stored.
        if (!(error instanceof RequestError) || (round === 0 && !isStale(error))) throw error;
        received = pending.map(() => error);
      }
      for (const [index, task] of pending.entries()) answers.set(task, received[index] as Answer);
      const stale = pending.filter((task) => isStale(answers.get(task)));
      if (stale.length === 0) break;
      for (const { id } of stale) this.#references.delete(id);
      pending = pending.filter((task) => typeof answers.get(task) !== "string");
    }
    return tasks.map((task) => answers.get(task) as Answer);
  }

  async #upload(tasks: Submission[]): Promise<void> {
    const missing = tasks.filter(({ id, payload }) => !this.#references.has(id) && isLarge(payload));
    const controller = new AbortController();
    const { signal } = controller;
    setMaxListeners(0, signal);
    const uploads = missing.map(async ({ id, kind, payload }) => {
      this.#references.set(id, await this.#transfers.upload(payload, { kind }, { signal }));
    });
    try {
      await Promise.all(uploads);
    } catch (error) {
      controller.abort();
      throw error;
    }
  }

  #withReference(task: Submission): Submission {
    const payload = this.#references.get(task.id);
    return payload === undefined ? task : { ...task, payload };
  }
}
