// Sends tasks in batches. Every task has its ID before it is sent, so repeating a request never duplicates it.

import { checkMembers } from "../backend.js";
import { detached } from "../context.js";
import { messageOf, RequestError } from "../errors.js";
import type { Submission } from "../protocol.js";
import { type Caller, isTransient } from "./connection.js";

/** The node's limit on the tasks in a request, including those that it adds for long lists of dependencies. */
const BATCH_TASKS_MAX = 1000;
/** Keeps a request well below the node's limit of 4 MiB of payloads, and quick enough to be retried. */
const BATCH_BYTES_MAX = 2 * 1024 * 1024;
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

type Answer = string | RequestError;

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
  readonly #timeoutMs: number;
  #queue: Queued[] = [];
  #requests = 0;

  constructor(connection: Caller, timeoutMs: number) {
    this.#connection = connection;
    this.#timeoutMs = timeoutMs;
  }

  /** Submits a task without dependencies, together with others that are submitted concurrently. */
  one(task: Submission): Promise<Answer> {
    return new Promise((resolve) => {
      if (this.#queue.push({ task, queuedAt: performance.now(), resolve }) === 1)
        queueMicrotask(() => detached(() => this.#flush()));
    });
  }

  /** Submits tasks in order, and stops after a batch in which a task was rejected. */
  async many(tasks: Submission[]): Promise<Answer[]> {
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
      const received = await this.#send(batch).catch((error: unknown) => [asRequestError(error)]);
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
      return new RequestError(`cannot submit ${tasks[index]?.kind}: ${error?.message}`, status);
    });
  }
}

/** Returns the number of leading tasks that can be sent in one request, which is at least 1. */
function batchLength(tasks: Submission[]): number {
  const replaceable = new Set<string>();
  let count = 0;
  let bytes = 0;
  for (const [index, { id, payload, after = [], idempotency_key: key, unique }] of tasks.entries()) {
    // The node adds one task for every 64 dependencies, and does so recursively.
    count += 1 + (after.length > 64 ? Math.ceil(after.length / 63) + 1 : 0);
    bytes += Buffer.byteLength(payload) + 35 * after.length;
    const needsAnswer = replaceable.size > 0 && after.some((other) => replaceable.has(other));
    if (index > 0 && (count > BATCH_TASKS_MAX || bytes > BATCH_BYTES_MAX || needsAnswer)) return index;
    if (key !== undefined || unique !== undefined) replaceable.add(id);
  }
  return tasks.length;
}

function asRequestError(error: unknown): RequestError {
  return error instanceof RequestError ? error : new RequestError(messageOf(error));
}
