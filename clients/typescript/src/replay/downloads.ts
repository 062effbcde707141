// Downloads the large results that a workflow function reads.
//
// A read is queued, and completes when the function has nothing left to do, before any further outcome is
// delivered. Reads complete one at a time and in order, so neither a cache nor the speed of the storage can
// change what the function observes. No result is retained.
//
// The event loop turns during a download, so foreign work, such as a timer, can resume the function. The
// replay is then repeated, and finds the result in the worker's cache.

import { detached } from "../context.js";
import { PAYLOAD_BYTES_MAX, type StepRecord } from "../protocol.js";
import { isReference } from "../reference.js";
import { DownloadFailed, type Storage } from "../storage.js";
import { FOREIGN } from "./values.js";

interface Read {
  readonly step: StepRecord;
  resolve(text: string): void;
}

export class Downloads {
  /** The storage of the current decision. */
  storage: Storage | undefined;
  /** True if the replay is void, and must be repeated. */
  isAbandoned = false;
  readonly #abort: (error: unknown) => void;
  readonly #queue: Read[] = [];
  /** The steps during whose downloads a replay of this decision was interrupted. */
  readonly #interrupted: Set<string>;
  /** The step whose result is being downloaded. */
  #current: string | undefined;

  constructor(abort: (error: unknown) => void, abandoned: Downloads | undefined) {
    this.#abort = abort;
    this.#interrupted = abandoned ? abandoned.#interrupted : new Set();
  }

  get hasNext(): boolean {
    return this.#queue.length > 0;
  }

  /** Returns the text of a large result, or `undefined` if the step has none. */
  read(step: StepRecord): Promise<string> | undefined {
    const { result = "" } = step;
    // Test mode has no references, but its functions must run in the same order.
    if (!isReference(result) && result.length <= PAYLOAD_BYTES_MAX) return undefined;
    return new Promise((resolve) => this.#queue.push({ step, resolve }));
  }

  /** Ends the replay if a download is running. */
  interrupt(): void {
    const name = this.#current;
    if (name === undefined) return;
    this.#current = undefined;
    this.isAbandoned = !this.#interrupted.has(name);
    this.#interrupted.add(name);
    this.#abort(new Error(`the workflow ${FOREIGN}`));
  }

  /** Completes the oldest read, or ends the replay. */
  async deliverNext(): Promise<true> {
    const { step, resolve } = this.#queue.shift() as Read;
    const { storage } = this;
    const { name, result = "" } = step;
    this.#current = name;
    try {
      const text = await (storage && isReference(result) ? detached(() => storage.download(result)) : result);
      if (this.#current !== undefined) resolve(text);
    } catch (error) {
      this.#abort(new DownloadFailed(`the result of the step ${JSON.stringify(name)}`, error));
    }
    this.#current = undefined;
    return true;
  }
}
