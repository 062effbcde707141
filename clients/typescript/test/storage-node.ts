// A scripted node with storage for large values, and a leader for one worker.

import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { type AttemptId, attemptKey, type End, type Start, type Submission } from "../dist/protocol.js";
import { until } from "./support.js";

/** A problem response, or a way to mishandle a transfer. `hang` lasts until the client gives up. */
export type Fault = { status: number; code?: string; detail?: string } | "hang" | "slow" | "cut" | "corrupt";

export const OUTAGE = { status: 503, detail: "the storage is unavailable" };
export const LOST = { status: 404, code: "lost_value", detail: "the value is missing" };
export const NO_STORAGE = { status: 400, detail: "large values require shared storage: set archive.url" };

export const SLOW_MS = 700;

export interface Sync {
  slots: number;
  references: boolean;
  holding: AttemptId[];
  transferring?: AttemptId[];
  ends: End[];
  wait_ms: number;
}

export class StorageNode {
  url = "";
  leaseMs = 60_000;
  /** The faults of the next transfers. */
  readonly faults = { upload: [] as Fault[], download: [] as Fault[] };
  /** The paths of all uploads, and the number of downloads. */
  readonly uploads: string[] = [];
  downloads = 0;
  readonly values = new Map<string, Buffer>();
  readonly batches: Submission[][] = [];
  /** Returns the code of the error with which a task is rejected, if any. */
  reject: (task: Submission) => string | undefined = () => undefined;
  /** The result of every task. */
  result = "null";
  lastSync: Sync | undefined;
  /** The number of times that the end of each task is listed in `upload`. */
  readonly rounds = new Map<string, number>();
  readonly cancel: AttemptId[] = [];
  /** The cancelled attempts whose tasks are lost. */
  readonly lost: AttemptId[] = [];
  /** True while sync requests fail. */
  isLeaderless = false;
  readonly #hanging = new Set<ServerResponse>();
  readonly #starts: Start[] = [];
  readonly #ends = new Map<string, End>();
  readonly #server = createServer((request, response) => {
    this.#serve(request, response).catch(() => response.destroy());
  });

  static async start(): Promise<StorageNode> {
    const node = new StorageNode();
    await once(node.#server.listen(0, "127.0.0.1"), "listening");
    node.url = `http://127.0.0.1:${(node.#server.address() as AddressInfo).port}`;
    return node;
  }

  close(): void {
    this.#server.close().closeAllConnections();
  }

  /** The number of hanging transfers. */
  get hanging(): number {
    return this.#hanging.size;
  }

  dropHanging(): void {
    for (const response of this.#hanging) response.destroy();
  }

  store(value: string | Buffer): string {
    const bytes = Buffer.from(value);
    const digest = createHash("sha256").update(bytes).digest("hex");
    const id = `${"0".repeat(32)}:1:${randomBytes(16).toString("hex")}`;
    const reference = `taskd-value:1:${id}:${bytes.length}:${digest}::`;
    this.values.set(reference, bytes);
    return reference;
  }

  /** Returns the parsed value of a reference. */
  read(reference: string | undefined): unknown {
    return JSON.parse(String(this.values.get(reference ?? "")));
  }

  /** Assigns an attempt to the worker, and resolves to its accepted end. */
  run(task: string, kind: string, payload: string, fields: Partial<Start> = {}): Promise<End> {
    const { attempt = { task, number: 1 } } = fields;
    this.#starts.push({ attempt, kind, payload, token: "", retries_left: 3, isolate: false, ...fields });
    return until(`the end of ${task}`, () => this.#ends.get(attemptKey(attempt)));
  }

  async #serve(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const path = request.url ?? "";
    const send = (status: number, body: object): void =>
      void response.writeHead(status).end(JSON.stringify(body));
    const isDownload = path === "/v1/values/read";
    const isUpload = path.startsWith("/v1/values?");
    if (isUpload) this.uploads.push(path);
    if (isDownload) this.downloads++;
    const fault = isUpload || isDownload ? this.faults[isUpload ? "upload" : "download"].shift() : undefined;
    // Like a node, it rejects an upload without reading it.
    if (typeof fault === "object") return send(fault.status, fault);
    const body = await buffer(request);
    if (fault === "slow") await sleep(SLOW_MS);
    if (fault === "hang") {
      this.#hanging.add(response);
      response.on("close", () => this.#hanging.delete(response));
    } else if (isUpload) {
      send(201, { reference: this.store(fault === "corrupt" ? Buffer.alloc(body.length) : body) });
    } else if (isDownload) {
      const value = this.values.get((JSON.parse(String(body)) as { reference: string }).reference);
      if (!value) return send(404, LOST);
      response.writeHead(200, { "content-length": value.length });
      if (fault === "cut") response.write(value.subarray(0, 1000), () => response.destroy());
      else response.end(fault === "corrupt" ? Buffer.alloc(value.length) : value);
    } else if (path === "/v1/tasks") {
      const { tasks } = JSON.parse(String(body)) as { tasks: Submission[] };
      this.batches.push(tasks);
      const answer = (task: Submission, code = this.reject(task)): object =>
        code ? { id: null, error: { kind: "conflict", message: code, code } } : { id: task.id };
      send(200, { tasks: tasks.map((task) => answer(task)) });
    } else if (path === "/v1/tasks/wait") {
      const { ids, references } = JSON.parse(String(body)) as { ids: string[]; references?: boolean };
      const outcome = references ? { result: this.result } : { unavailable: "too_large" };
      send(200, { tasks: ids.map((id) => ({ id, state: "succeeded", ...outcome })), unknown: [] });
    } else if (this.isLeaderless) {
      send(503, { detail: "no leader" });
    } else {
      send(200, await this.#sync(JSON.parse(String(body)) as Sync));
    }
  }

  async #sync(sync: Sync): Promise<object> {
    this.lastSync = sync;
    const lists = { acknowledged: [] as AttemptId[], upload: [] as AttemptId[] };
    for (const end of sync.ends) {
      const rounds = this.rounds.get(end.attempt.task) ?? 0;
      const isAccepted = rounds === 0 || end.outcome !== "succeeded";
      lists[isAccepted ? "acknowledged" : "upload"].push(end.attempt);
      if (isAccepted) this.#ends.set(attemptKey(end.attempt), end);
      else this.rounds.set(end.attempt.task, rounds - 1);
    }
    // Starts are repeated until the worker holds them, because it can discard a response.
    if (sync.wait_ms > 0 && sync.ends.length === 0) await sleep(10);
    const held = new Set(sync.holding.map(attemptKey));
    const known = new Set([
      ...held,
      ...this.#ends.keys(),
      ...sync.ends.map(({ attempt }) => attemptKey(attempt)),
    ]);
    const cancel = this.cancel.filter((attempt) => held.has(attemptKey(attempt)));
    const free = Math.max(sync.slots - held.size + cancel.length, 0);
    const starts = this.#starts.filter(({ attempt }) => !known.has(attemptKey(attempt))).slice(0, free);
    const { leaseMs, lost } = this;
    return { worker: "test", registered: false, lease_ms: leaseMs, starts, cancel, lost, ...lists };
  }
}
