import { setTimeout as sleep } from "node:timers/promises";

import { type Backend, isFinal } from "../backend.js";
import { RequestError, ResultExpired } from "../errors.js";
import type { Status } from "../handle.js";
import { randomId } from "../id.js";
import type { Message } from "../message.js";
import { followRows } from "../outbox/following.js";
import type { NewRun, Published, Submission, TaskDocument, TaskResult } from "../protocol.js";
import { isReference } from "../reference.js";
import type { Follow } from "../stream.js";
import { backoffMs } from "../time.js";
import { type Caller, Connection, type Request } from "./connection.js";
import type { Settings } from "./settings.js";
import { Streams } from "./streams.js";
import { Submitter } from "./submitter.js";
import { isLost, Transfers } from "./transfers.js";
import { Waiter } from "./waiter.js";

/** The bounds of the interval at which a published value is polled. */
const POLL_MS_MIN = 50;
const POLL_MS_MAX = 1000;

interface TaskView {
  id: string;
  state: string;
  attempt_count: number;
  progress?: { percent?: number | null; message?: string | null } | null;
}

/** The backend that uses a cluster's HTTP API. */
export class Cluster implements Backend {
  readonly hasOutbox: boolean;
  readonly follow: Follow;
  readonly #connection: Caller;
  readonly #submitter: Submitter;
  readonly #waiter: Waiter;
  readonly #settings: Settings;
  #transfers: Transfers | undefined;
  #streams: Streams | undefined;

  constructor(settings: Settings, router?: Caller) {
    this.hasOutbox = router !== undefined;
    this.#connection = router ?? new Connection(settings);
    this.#settings = settings;
    this.#submitter = new Submitter(this.#connection, () => this.#useTransfers(), settings.requestTimeoutMs);
    this.#waiter = new Waiter(this.#connection);
    const follow: Follow = (...args) =>
      (this.#streams ??= new Streams(new Connection(settings))).follow(...args);
    this.follow = router ? followRows(follow, (id, signal) => this.#view(id, signal)) : follow;
  }

  async submit(tasks: Submission[]): Promise<(string | RequestError)[]> {
    const [first] = tasks;
    return first && tasks.length === 1 ? [await this.#submitter.one(first)] : this.#submitter.many(tasks);
  }

  async startRun(job: string, run: NewRun): Promise<string> {
    const { id } = await this.#connection.call<{ id?: string }>({
      method: "POST",
      path: `/v1/jobs/${job}/runs`,
      body: JSON.stringify(run),
    });
    if (!id) throw new RequestError("the response to a submission is not from a taskd node");
    return id;
  }

  watch(id: string, listener: (outcome: TaskResult | Error) => void): () => void {
    let download: AbortController | undefined;
    const stop = this.#waiter.watch(id, (outcome) => {
      if (outcome instanceof Error || !isReference(outcome.result)) return listener(outcome);
      const { signal } = (download = new AbortController());
      const notify = (downloaded: TaskResult | Error): void => {
        if (!signal.aborted) listener(downloaded);
      };
      this.#download(outcome, signal).then(notify, notify);
    });
    return () => {
      stop();
      download?.abort();
    };
  }

  async peek(id: string): Promise<TaskResult | undefined> {
    const [outcome] = await this.#waiter.fetch([id], 0);
    return outcome && isReference(outcome.result) ? this.#download(outcome) : outcome;
  }

  async status(id: string): Promise<Status> {
    const { state, attempt_count, progress } = await this.#view(id);
    return {
      state,
      attempts: attempt_count,
      percent: progress?.percent ?? undefined,
      message: progress?.message ?? undefined,
    };
  }

  async signal(id: string, name: string, value: string): Promise<void> {
    const path = `/v1/tasks/${id}/signals/${encodeURIComponent(name)}`;
    const body = `{"value":${value}}`;
    try {
      // The workflow can read the signal and restart before a retry arrives.
      await this.#connection.call({ method: "PUT", path, body, idempotencyKey: randomId() });
    } catch (error) {
      throw error instanceof RequestError && error.status === 404 ? new ResultExpired(id) : error;
    }
  }

  async send(id: string, { topic, text, key }: Message): Promise<void> {
    const path = `/v1/tasks/${id}/messages/${encodeURIComponent(topic)}`;
    const body = `{"value":${text},"key":${JSON.stringify(key)}}`;
    await this.#callWorkflow(id, "messages", { method: "POST", path, body });
  }

  async sendOrStart(task: TaskDocument, { topic, text, key }: Message): Promise<string> {
    const path = `/v1/messages/${encodeURIComponent(topic)}`;
    const body = `{"task":${JSON.stringify(task)},"value":${text},"key":${JSON.stringify(key)}}`;
    try {
      const { run } = await this.#connection.call<{ run?: string }>({ method: "POST", path, body });
      if (!run) throw new RequestError("the response to a message is not from a taskd node");
      return run;
    } catch (error) {
      if (!(error instanceof RequestError && error.status === 404)) throw error;
      throw new RequestError(`${error.message} (sendOrStart requires taskd 0.6)`, 404);
    }
  }

  async published(id: string, name: string, waits: boolean, signal: AbortSignal): Promise<Published> {
    const path = `/v1/runs/${id}/published/${encodeURIComponent(name)}`;
    for (let polls = 1; ; polls++) {
      const published = await this.#callWorkflow<Published>(id, "published values", {
        method: "GET",
        path,
        signal,
      });
      if (!waits || published.value !== undefined || isFinal(published.state)) return published;
      await sleep(backoffMs(polls, POLL_MS_MIN, POLL_MS_MAX), undefined, { signal });
    }
  }

  async cancel(id: string, isStep = false): Promise<void> {
    try {
      await this.#connection.call({ method: "POST", path: `/v1/tasks/${id}/cancel`, body: "{}" });
    } catch (error) {
      // The task has finished (409), or has finished and been purged (404).
      if (!(error instanceof RequestError && (error.status === 409 || error.status === 404))) throw error;
      if (error.status === 409 || !this.hasOutbox || isStep) return;
      // An uncommitted row is also unknown, and its task would still run.
      const [outcome] = await this.#waiter.fetch([id], 0);
      if ((outcome?.state ?? "unknown") === "unknown") throw new ResultExpired(id);
    }
  }

  async #view(id: string, signal?: AbortSignal): Promise<TaskView> {
    try {
      return await this.#connection.call<TaskView>({ method: "GET", path: `/v1/tasks/${id}`, signal });
    } catch (error) {
      throw error instanceof RequestError && error.status === 404 ? new ResultExpired(id) : error;
    }
  }

  #useTransfers(): Transfers {
    return (this.#transfers ??= new Transfers(this.#settings));
  }

  /** Replaces the reference in an outcome by the result. */
  async #download(outcome: TaskResult, signal?: AbortSignal): Promise<TaskResult> {
    const { id, result = "" } = outcome;
    try {
      return { ...outcome, result: await this.#useTransfers().download(result, { signal }) };
    } catch (error) {
      if (isLost(error)) throw new ResultExpired(id, error as RequestError);
      if (!(error instanceof RequestError)) throw error;
      throw new RequestError(`cannot download the result of task ${id}: ${error.message}`, error.status);
    }
  }

  /** Sends a request for a feature of workflows. A node of release 0.4 responds with 404 even if the workflow exists. */
  async #callWorkflow<T>(id: string, feature: string, request: Request): Promise<T> {
    try {
      return await this.#connection.call<T>(request);
    } catch (error) {
      if (!(error instanceof RequestError && error.status === 404)) throw error;
      if (isFinal((await this.status(id)).state)) throw new ResultExpired(id);
      throw new RequestError(`${error.message} (${feature} require a workflow and taskd 0.5)`, 404);
    }
  }
}
