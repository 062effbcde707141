// Exchanges a relay's reports for the state of the cluster. See docs/reference/worker-protocol.md.

import { randomBytes } from "node:crypto";

import type { Connection, Request } from "../client/connection.js";
import type { RequestError } from "../errors.js";
import { clip } from "../json.js";
import * as sql from "./sql.js";

const KINDS_MAX = sql.number("sync_kinds");

/** The waiting tasks of a kind: those that count against the window, and all of them. */
export interface Load {
  runnable: number;
  backlog: number;
}

/** The state of the outbox, and the relay's problems. */
export interface Report {
  relay: object;
  problems: string[];
}

interface Response {
  worker?: string;
  cluster?: string | null;
  backlog?: Record<string, number>;
  runnable?: Record<string, number>;
  retained_ms?: number;
}

/** All methods except `leave` reject with `RequestError`. */
export class Session {
  cluster: string | undefined;
  /** The name under which the cluster has last listed the relay. */
  worker: string | undefined;
  reportAt = 0;
  readonly #connection: Connection;
  readonly #name: string;
  readonly #report: () => Report;
  #id = newId();
  #seq = 0;

  constructor(connection: Connection, name: string, report: () => Report) {
    this.#connection = connection;
    this.#name = name;
    this.#report = report;
  }

  /** Updates `cluster` without reporting anything. */
  async identify(): Promise<void> {
    this.cluster = await clusterOf(this.#connection);
  }

  async sync(kinds: string[]): Promise<Response> {
    this.reportAt = performance.now() + sql.number("report_ms");
    const response = await send<Response>(this.#connection, this.#nextRequest(kinds, false));
    this.cluster = response.cluster ?? this.cluster;
    this.worker = response.worker ?? this.worker;
    return response;
  }

  /** Returns the load of each kind that the token may submit. */
  async loads(kinds: string[]): Promise<Map<string, Load>> {
    const loads = new Map<string, Load>();
    for (let start = 0; start < kinds.length; start += KINDS_MAX) {
      const response = await this.sync(kinds.slice(start, start + KINDS_MAX));
      if (!response.backlog) return this.#loadsOfRelease3(kinds);
      // Release 0.4 reports only the backlog.
      const runnable = new Map(Object.entries(response.runnable ?? {}));
      for (const [kind, backlog] of Object.entries(response.backlog))
        loads.set(kind, { runnable: runnable.get(kind) ?? backlog, backlog });
    }
    return loads;
  }

  async isGranted(kind: string): Promise<boolean> {
    return Object.hasOwn((await this.sync([kind])).backlog ?? {}, kind);
  }

  async retainedMs(): Promise<number> {
    return (await this.sync([])).retained_ms ?? 0;
  }

  async leave(): Promise<void> {
    if (this.#seq === 0) return;
    await this.#connection.send(this.#nextRequest([], true), sql.number("quick_ms")).catch(() => undefined);
    this.#id = newId();
    this.#seq = 0;
  }

  #nextRequest(kinds: string[], leaving: boolean): Request {
    const { relay, problems } = this.#report();
    const fields = { seq: ++this.#seq, name: this.#name, leaving, problems: leaving ? [] : problems };
    return syncRequest(this.#id, { ...relay, kinds }, fields);
  }

  async #loadsOfRelease3(kinds: string[]): Promise<Map<string, Load>> {
    const loads = new Map(kinds.map((kind) => [kind, { runnable: 0, backlog: 0 }]));
    const views = await send<{ kinds: { kind: string; queued: number; deferred: number }[] }>(
      this.#connection,
      { method: "GET", path: "/v1/workers" },
    );
    for (const { kind, queued, deferred } of views.kinds ?? [])
      loads.set(kind, { runnable: queued + deferred, backlog: queued + deferred });
    return loads;
  }
}

/** Returns the ID of the cluster, unless an older one hides it from the token. Rejects with `RequestError`. */
export async function clusterOf(connection: Connection): Promise<string | undefined> {
  // A session that leaves immediately needs only a submit grant, and is never listed.
  const { cluster } = await send<Response>(connection, onlyRequest("?", { name: "outbox", leaving: true }));
  if (cluster) return cluster;
  return (await send<Response>(connection, { method: "GET", path: "/v1/status" })).cluster ?? undefined;
}

/** Reports a problem of a relay that is about to exit. Rejects with `RequestError`. */
export async function reportFailure(
  connection: Connection,
  name: string,
  outbox: string,
  problem: string,
): Promise<void> {
  // The session does not leave, so the cluster shows the problem until the lease expires.
  await connection.call(onlyRequest(clip(outbox, 128), { name, problems: [problem] }));
}

/** Returns the only request of a session that has not read its outbox. */
function onlyRequest(outbox: string, fields: object): Request {
  const relay = { outbox, lag_ms: 1, unreadable: true, invalid: 0, kinds: [] };
  return syncRequest(newId(), relay, { seq: 1, ...fields });
}

function newId(): string {
  return randomBytes(16).toString("hex");
}

function syncRequest(session: string, relay: object, fields: object): Request {
  const body = JSON.stringify({ ...fields, kinds: [], slots: 0, relay });
  return { method: "POST", path: `/v1/workers/${session}/sync`, body };
}

/** Returns an empty response if the token lacks a permission, such as the work grant for release 0.3. */
function send<T>(connection: Connection, request: Request): Promise<Partial<T>> {
  return connection.call<T>(request).catch((error: RequestError) => {
    if (error.status !== 400 && error.status !== 403) throw error;
    return {};
  });
}
