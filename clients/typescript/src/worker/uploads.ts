// Uploads the large values of ends, and retains them until the leader has acknowledged those.
//
//   attach* ──► begin ──► uploading ──► sent ──► release
//                            ▲            │
//                            └── repeat ──┘
//
// The supervisor does this, so that a result outlives its handler process and leaves that free for other
// attempts. No code of the attempt is running, so an upload also outlasts the lease, like a small result.

import { setMaxListeners } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { isTransient } from "../client/connection.js";
import { lacksStorage, REUPLOADS_MAX, type Transfers } from "../client/transfers.js";
import { messageOf, RequestError } from "../errors.js";
import { NoStorage, shorten } from "../json.js";
import type { End, Outcome, RemoteError } from "../protocol.js";
import { REFERENCE_BYTES_MAX } from "../reference.js";
import { backoffMs, startTimer } from "../time.js";
import { log } from "./log.js";
import { textsOf } from "./texts.js";

/** The time for which a temporarily failing upload is retried. */
const RETRY_FOR_MS = 3_600_000;
const RETRY_FIRST_MS = 100;
const RETRY_MS_MAX = 10_000;
/** Beyond these bounds, an attempt that waits for an upload occupies a slot. */
const SPARE_BYTES_MAX = 256 * 1024 * 1024;
const SPARE_SLOTS_MAX = 1024;
/** The bound on the concurrent uploads of one end, which leaves connections for the others. */
const LANES = 4;

interface Entry {
  /** By the position in `textsOf`. */
  readonly values: Map<number, Buffer>;
  bytes: number;
  repetitions: number;
  /** Set once the end is known, unless it is a decision. */
  task?: string;
  /** True if the leader has cancelled the attempt, but may accept its late success. */
  isLost?: boolean;
  /** Set after any other cancellation. It stops the timer of the grace period. */
  cancelGrace?: (() => void) | undefined;
  /** Set while the values are being uploaded. */
  upload?: Upload | undefined;
}

interface Upload {
  readonly end: End;
  readonly controller: AbortController;
  /** Aborting it ends the pauses between tries. */
  pauses: AbortController;
}

export class Uploads {
  readonly #transfers: Pick<Transfers, "upload">;
  readonly #graceMs: number;
  readonly #onEnd: (key: string, end: End) => void;
  /** By the key of the attempt, oldest first. */
  readonly #entries = new Map<string, Entry>();

  /** `onEnd` receives the end that is to be sent. */
  constructor(transfers: Pick<Transfers, "upload">, graceMs: number, onEnd: (key: string, end: End) => void) {
    this.#transfers = transfers;
    this.#graceMs = graceMs;
    this.#onEnd = onEnd;
  }

  /** The numbers of tasks and of decisions that only wait for an upload, and need not occupy a slot. */
  get spare(): { tasks: number; decisions: number } {
    const spare = { tasks: 0, decisions: 0 };
    let bytes = 0;
    for (const entry of this.#entries.values()) {
      bytes += entry.bytes;
      if (bytes > SPARE_BYTES_MAX || spare.tasks + spare.decisions === SPARE_SLOTS_MAX) break;
      // The leader counts no slot for a lost attempt.
      if (entry.upload && !entry.isLost) spare[entry.upload.end.decision ? "decisions" : "tasks"]++;
    }
    return spare;
  }

  /** Returns true if the leader has yet to acknowledge a success of the task. */
  hasResult(task: string): boolean {
    for (const entry of this.#entries.values()) if (entry.task === task) return true;
    return false;
  }

  /** Adds a value that belongs to the coming end of an attempt. */
  attach(key: string, position: number, value: Buffer): void {
    const entry = this.#open(key);
    entry.values.set(position, value);
    entry.bytes += value.length;
  }

  /** Starts the upload of the attached values. Returns false if the end can be sent as it is. */
  begin(key: string, end: End): boolean {
    const entry = this.#entries.get(key);
    if (!entry) return false;
    if (end.outcome !== "succeeded") {
      this.release(key);
      return false;
    }
    void this.#run(key, entry, end);
    return true;
  }

  /** Uploads the values of an end that the leader has not accepted, including those that were inline. */
  repeat(key: string, end: End): void {
    const entry = this.#open(key);
    if (++entry.repetitions > REUPLOADS_MAX)
      return this.#fail(key, end, {
        message: `the leader did not accept the values after ${REUPLOADS_MAX} uploads`,
      });
    for (const [position, { value }] of textsOf(end).entries()) {
      if (!entry.values.has(position) && Buffer.byteLength(value) > REFERENCE_BYTES_MAX)
        this.attach(key, position, Buffer.from(value));
    }
    void this.#run(key, entry, end);
  }

  /** Discards the values of an attempt. */
  release(key: string): void {
    const entry = this.#entries.get(key);
    if (!entry) return;
    this.#entries.delete(key);
    entry.cancelGrace?.();
    entry.upload?.controller.abort();
    entry.upload?.pauses.abort();
  }

  /** Leaves an upload the grace period of a handler, or all its time for a late success. */
  cancel(key: string, mayBeLost: boolean): void {
    const entry = this.#entries.get(key);
    // Every response repeats a cancellation.
    if (!entry?.upload || entry.isLost || entry.cancelGrace) return;
    endPauses(entry.upload);
    // Repeating a decision has no effects.
    entry.isLost = mayBeLost && !entry.upload.end.decision;
    if (entry.isLost) return;
    entry.cancelGrace = startTimer(this.#graceMs, () => {
      entry.cancelGrace = undefined;
      this.#stop(key, "cancelled");
    });
  }

  retryNow(): void {
    for (const { upload } of this.#entries.values()) if (upload) endPauses(upload);
  }

  /** Ends the attempts whose values are being uploaded. */
  stopAll(): void {
    for (const key of this.#entries.keys()) this.#stop(key, "released");
  }

  close(): void {
    for (const key of this.#entries.keys()) this.release(key);
  }

  #stop(key: string, outcome: "cancelled" | "released"): void {
    const upload = this.#entries.get(key)?.upload;
    if (upload) this.#replace(key, upload.end, { outcome });
  }

  #open(key: string): Entry {
    const entry = this.#entries.get(key) ?? { values: new Map(), bytes: 0, repetitions: 0 };
    this.#entries.set(key, entry);
    return entry;
  }

  /** Never rejects. `release` ends it. */
  async #run(key: string, entry: Entry, end: End): Promise<void> {
    const upload = { end, controller: new AbortController(), pauses: new AbortController() };
    const { signal } = upload.controller;
    setMaxListeners(0, signal);
    entry.upload = upload;
    if (!end.decision) entry.task = end.attempt.task;
    const texts = textsOf(end);
    const deadline = performance.now() + RETRY_FOR_MS;
    const remaining = entry.values.entries();
    const runLane = async (): Promise<void> => {
      for (const [position, value] of remaining) {
        const reference = await this.#upload(key, value, deadline, upload);
        texts[position]?.replace(reference);
      }
    };
    try {
      await Promise.all(Array.from({ length: LANES }, runLane));
    } catch (error) {
      if (!signal.aborted) this.#fail(key, end, describeFailure(end, error));
    }
    if (signal.aborted) return;
    entry.upload = undefined;
    this.#onEnd(key, end);
  }

  async #upload(key: string, value: Buffer, deadline: number, upload: Upload): Promise<string> {
    const { signal } = upload.controller;
    for (let failures = 1; ; failures++) {
      try {
        return await this.#transfers.upload(value, { attempt: key }, { signal, timeoutMs: 0 });
      } catch (error) {
        if (!isRetried(error) || performance.now() >= deadline) throw error;
        if (failures === 1) log("warning", `cannot upload a value of ${key}: ${error.message}; retrying`);
        const pauseMs = backoffMs(failures, RETRY_FIRST_MS, RETRY_MS_MAX);
        await sleep(pauseMs, undefined, { signal: upload.pauses.signal }).catch(() => undefined);
      }
    }
  }

  /** A retry would repeat the handler's effects. A decision has none, and must not fail its workflow. */
  #fail(key: string, end: End, error: RemoteError): void {
    log("warning", `${key} failed: ${error.message}`);
    this.#replace(key, end, { outcome: "failed", permanent: !end.decision, error });
  }

  #replace(key: string, { attempt, checkpoint, started_ms, output }: End, outcome: Outcome): void {
    this.release(key);
    this.#onEnd(key, { attempt, checkpoint, started_ms, output, ...outcome });
  }
}

function endPauses(upload: Upload): void {
  upload.pauses.abort();
  upload.pauses = new AbortController();
}

/** Like a sync request, an upload is also retried after a mistake in the access rules. */
function isRetried(error: unknown): error is RequestError {
  return (
    error instanceof RequestError && (isTransient(error) || error.status === 401 || error.status === 403)
  );
}

function describeFailure({ decision }: End, cause: unknown): RemoteError {
  const subject = decision ? "a value of the decision" : "result";
  if (lacksStorage(cause))
    return { type: "RangeError", message: shorten(new NoStorage(subject, { cause }).message, 512) };
  const message = `cannot upload ${decision ? subject : "the result"}: ${messageOf(cause)}`;
  return { type: "RequestError", message: shorten(message, 512) };
}
