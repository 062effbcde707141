// Sends tasks in batches. Every task has its ID before it is sent, so repeating a request never duplicates it.

import { checkMembers } from "../backend.js";
import { detached } from "../context.js";
import { messageOf, RequestError, withCode } from "../errors.js";
import { PAYLOAD_BYTES_MAX, type Submission } from "../protocol.js";
import { isLarge, REFERENCE_BYTES_MAX } from "../reference.js";
import { type Caller, isTransient } from "./connection.js";
import { type Answer, LargePayloads } from "./large-batch.js";
import type { Transfers } from "./transfers.js";

/** The node's limit on the tasks in a request, including those that it adds for long lists of dependencies. */
const BATCH_TASKS_MAX = 1000;
/** Keeps a request well below the node's limit of 4 MiB of payloads, and quick enough to be retried. */
const BATCH_BYTES_MAX = 2 * 1024 * 1024;
/**
 * Bounds the uploads that precede a request, because the cluster limits unsubmitted values in size and age.
 */
const BATCH_UPLOAD_BYTES_MAX = 64 * 1024 * 1024;
/** While this many requests are in flight, further single submissions accumulate into one batch. */
const REQUESTS_MAX = 4;

const STATUS_OF_KIND: Record<string, number> = {
  invalid: 400,
  not_found: 404,
  conflict: 409,
  full: 429,
  no_leader: 503,
  unknown: 504,
};

interface Accepted {
  id: string | null;
  error?: { kind: string; message: string; code?: string };
}

interface Queued {
  task: Submission;
  queuedAt: number;
  resolve(answer: Answer): void;
}

export class Submitter {
  readonly #connection: Caller;
  readonly #transfers: () => Transfers;
  readonly #timeoutMs: number;
  #queue: Queued[] = [];
  #requests = 0;

  constructor(connection: Caller, transfers: () => Transfers, timeoutMs: number) {
    this.#transfers = transfers;
    this.#connection = connection;
    this.#timeoutMs = timeoutMs;
  }

  /** Submits a task without dependencies, together with others that are submitted concurrently. */
  one(task: Submission): Promise<Answer> {
    // An upload must not delay the other tasks.
    if (isLarge(task.payload)) return this.many([task]).then(([answer]) => answer as Answer);
    return new Promise((resolve) => {
      if (this.#queue.push({ task, queuedAt: performance.now(), resolve }) === 1)
        queueMicrotask(() => detached(() => this.#flush()));
    });
  }

  /** Submits tasks in order, and stops after a batch in which a task was rejected. */
  async many(tasks: Submission[]): Promise<Answer[]> {
    const firstLarge = tasks.find(({ payload }) => isLarge(payload));
    const large = firstLarge && (await LargePayloads.begin(this.#transfers(), firstLarge));
    const answers: Answer[] = [];
    // A task with `key` or `unique` can resolve to an existing task, which its dependents must then refer to.
    const replaced = new Map<string, string>();
    let tasksMax = BATCH_TASKS_MAX;
    while (answers.length < tasks.length) {
      const candidates = tasks.slice(answers.length, answers.length + tasksMax);
      const batch: Submission[] = [];
      for (const task of candidates.slice(0, batchLength(candidates))) {
        const after = task.after?.map((id) => replaced.get(id) ?? id);
        const error = after && checkMembers(task, after);
        if (error) return [...answers, error];
        // The node rejects duplicate dependencies.
        batch.push(after ? { ...task, after: [...new Set(after)] } : task);
      }
      const sent = large ? large.submit(batch, (each) => this.#send(each)) : this.#send(batch);
      const received = await sent.catch((error: unknown) => [asRequestError(error)]);
      if (batch.length > 1 && received[0] instanceof RequestError && received[0].status === 413) {
        // A proxy limits the size of requests.
        tasksMax = batch.length >> 1;
        continue;
      }
      tasksMax = Math.min(Math.ceil(tasksMax * 1.25), BATCH_TASKS_MAX);
      answers.push(...received);
      if (received.some((answer) => typeof answer !== "string")) break;
      for (const [index, { id }] of batch.entries()) {
        if (received[index] !== id) replaced.set(id, received[index] as string);
      }
    }
    return answers;
  }

  #flush(): void {
    while (this.#queue.length > 0 && this.#requests < REQUESTS_MAX) {
      const length = batchLength(this.#queue.slice(0, BATCH_TASKS_MAX).map(({ task }) => task));
      this.#requests++;
      void this.#deliver(this.#queue.splice(0, length)).then(() => {
        this.#requests--;
        this.#flush();
      });
    }
  }

  async #deliver(batch: Queued[]): Promise<void> {
    try {
      const answers = await this.#send(batch.map(({ task }) => task));
      for (const [index, { resolve }] of batch.entries()) resolve(answers[index] as Answer);
    } catch (cause) {
      const error = asRequestError(cause);
      if (batch.length > 1 && [400, 403, 413].includes(error.status ?? 0)) {
        // One invalid task must not fail the unrelated tasks that share its request, and neither must a proxy's size limit.
        const half = batch.length >> 1;
        await this.#deliver(batch.slice(0, half));
        await this.#deliver(batch.slice(half));
        return;
      }
      for (const { resolve } of batch) resolve(error);
      if (isTransient(error)) this.#expire(error);
    }
  }

  /** Fails the submissions that have spent their whole timeout behind failing requests. */
  #expire(error: RequestError): void {
    const cutoff = performance.now() - this.#timeoutMs;
    for (const { queuedAt, resolve } of this.#queue) if (queuedAt <= cutoff) resolve(error);
    this.#queue = this.#queue.filter(({ queuedAt }) => queuedAt > cutoff);
  }

  async #send(tasks: Submission[]): Promise<Answer[]> {
    const body = JSON.stringify({ tasks });
    const response = await this.#connection.call<{ tasks?: Accepted[] }>({
      method: "POST",
      path: "/v1/tasks",
      body,
    });
    if (response.tasks?.length !== tasks.length)
      throw new RequestError("the response to a submission is not from a taskd node");
    return response.tasks.map(({ id, error }, index) => {
      if (id) return id;
      const status = error?.code === "forbidden" ? 403 : (STATUS_OF_KIND[error?.kind ?? ""] ?? 500);
      const message = `cannot submit ${tasks[index]?.kind}: ${error?.message}`;
      return withCode(new RequestError(message, status), error?.code);
    });
  }
}

/** Returns the number of leading tasks that can be sent in one request, which is at least 1. */
function batchLength(tasks: Submission[]): number {
  const replaceable = new Set<string>();
  let count = 0;
  let bytes = 0;
  let uploadBytes = 0;
  for (const [index, { id, payload, after = [], idempotency_key: key, unique }] of tasks.entries()) {
    // The node adds one task for every 64 dependencies, and does so recursively.
    count += 1 + (after.length > 64 ? Math.ceil(after.length / 63) + 1 : 0);
    const payloadBytes = Buffer.byteLength(payload);
    const isUploaded = payloadBytes > PAYLOAD_BYTES_MAX;
    if (isUploaded) uploadBytes += payloadBytes;
    bytes += (isUploaded ? REFERENCE_BYTES_MAX : payloadBytes) + 35 * after.length;
    const isFull = count > BATCH_TASKS_MAX || bytes > BATCH_BYTES_MAX || uploadBytes > BATCH_UPLOAD_BYTES_MAX;
    const needsAnswer = replaceable.size > 0 && after.some((other) => replaceable.has(other));
    if (index > 0 && (isFull || needsAnswer)) return index;
    if (key !== undefined || unique !== undefined) replaceable.add(id);
  }
  return tasks.length;
}

function asRequestError(error: unknown): RequestError {
  return error instanceof RequestError ? error : new RequestError(messageOf(error));
}
