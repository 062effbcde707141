// The access of an attempt to large values.

import { messageOf, type RequestError } from "./errors.js";
import { shorten } from "./json.js";
import type { Outcome, Start, TaskResult } from "./protocol.js";
import { parseReference } from "./reference.js";

/** The delay of a task whose values cannot be downloaded at the moment. */
const OUTAGE_DELAY_MS = 5000;
/** Bounds the memory of an attempt. Inputs beyond it are unavailable, which matters only if they are read. */
const INPUTS_BYTES_MAX = 1024 * 1024 * 1024;

/** The type of the error that reports a `DownloadFailed`. */
export const DOWNLOAD_FAILED = "DownloadFailed";

/** A worker provides this if it transfers large values. Test mode does as well, but has no references. */
export interface Storage {
  /**
   * Resolves to the text of a value. Rejects with `RequestError`, possibly from another copy of this package.
   * Its status is 404 only if the value is lost.
   */
  download(reference: string): Promise<string>;
}

/** A value that an attempt needs could not be downloaded. */
export class DownloadFailed extends Error {
  override name = DOWNLOAD_FAILED;
  /** True unless the value is lost. An error in the access rules, for example, must not fail tasks. */
  readonly isTemporary: boolean;

  constructor(subject: string, cause: unknown) {
    super(`cannot read ${subject}: ${messageOf(cause)}`);
    this.isTemporary = (cause as RequestError).status !== 404;
  }

  /**
   * Returns the outcome of the attempt. A failed decision suspends its workflow, until the value is restored.
   */
  outcomeFor({ workflow }: Start): Outcome {
    const error = { type: this.name, message: shorten(this.message, 512) };
    if (this.isTemporary) return { outcome: "declined", retry_after_ms: OUTAGE_DELAY_MS, error };
    return { outcome: "failed", permanent: !workflow, error };
  }
}

/**
 * Replaces the references in the payload and the inputs of a start by their values.
 *
 * @throws DownloadFailed
 */
export async function downloadInputs(start: Start, storage: Storage): Promise<void> {
  const download = (reference: string, subject: string): Promise<string> =>
    storage.download(reference).catch((error: unknown) => Promise.reject(new DownloadFailed(subject, error)));
  let bytes = 0;
  async function resolve(input: TaskResult): Promise<TaskResult> {
    const { id, state, result = "" } = input;
    const reference = parseReference(result);
    if (!reference) return input;
    bytes += reference.bytes;
    if (bytes > INPUTS_BYTES_MAX) return { id, state, unavailable: "too_large" };
    try {
      return { ...input, result: await download(result, `the result of task ${id}`) };
    } catch (error) {
      const { isTemporary, message } = error as DownloadFailed;
      if (isTemporary || start.workflow) throw error;
      // Only a task that reads the result fails.
      return { id, state, unavailable: "lost", error: { message } };
    }
  }
  const [payload, inputs] = await Promise.all([
    parseReference(start.payload) ? download(start.payload, "the payload") : start.payload,
    start.inputs && Promise.all(start.inputs.map(resolve)),
  ]);
  start.payload = payload;
  start.inputs = inputs;
}
