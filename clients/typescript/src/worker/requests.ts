// Tracks what attempts pass to libuv's thread pool, to native addons, to thread pools and to subprocesses.

import * as hooks from "node:async_hooks";
import childProcess from "node:child_process";
import { syncBuiltinESMExports } from "node:module";

import type { Activity } from "./activity.js";
import { leaseClockMs } from "./system.js";
import { currentWork, type Work, wrap } from "./work.js";

const PRUNE_SIZE_MIN = 64;
/** Bounds the memory of a long attempt, because an `AsyncResource` may never be called. The oldest jobs are dropped first. */
const JOBS_MAX = 10_000;

/** The type of the worker's own `AsyncResource`s. */
export const OWN_RESOURCE = "taskd-worker";

/** A `job` is an `AsyncResource`, with which thread pools represent both their queued and their running jobs. */
type Kind = "file" | "crypto" | "zlib" | "addon" | "job" | "subprocess";

/** The kinds of the built-in types, or `null` for those that use no other thread. */
const KINDS = new Map<string, Kind | null>(
  [
    ...Object.keys(hooks.asyncWrapProviders),
    ...["Timeout", "Immediate", "TickObject", "Microtask", OWN_RESOURCE],
  ].map((type) => [type, kindOf(type)]),
);

interface Resource {
  /** The callback of a crypto request or a file job. A synchronous request has none. */
  ondone?: unknown;
  /** The input that a zlib stream is processing. */
  buffer?: unknown;
  /** Missing if a subprocess could not be started. */
  pid?: number;
}

const byWork = new Map<Work, Requests>();
const byAsyncId = new Map<number, Requests>();
/** Enabled only while it is needed, because Node.js 20 also calls it for every promise. */
const completions = hooks.createHook({
  before: (id: number) => byAsyncId.get(id)?.remove(id),
  trackPromises: false,
} as hooks.HookCallbacks);
let awaitsCompletions = false;

/** The requests of one attempt that have not called back. */
export class Requests {
  /** The time on the lease clock at which the attempt started its first subprocess. */
  spawnedAt: number | undefined;
  readonly #pending = new Map<number, { kind: Kind; resource: Resource }>();
  readonly #jobs = new Set<number>();
  #pruneSize = PRUNE_SIZE_MIN;

  get hasJobs(): boolean {
    return this.#jobs.size > 0;
  }

  get usesLibuv(): boolean {
    this.#prune();
    if (this.of("crypto").length > 0 || this.of("zlib").some(({ buffer }) => buffer)) return true;
    // Node.js 26 reads and writes whole files in jobs that it does not list as active resources.
    if (this.of("file").some(({ ondone }) => ondone)) return true;
    // A call with invalid arguments creates a file request, but never submits it.
    return (
      this.of("file").length > 0 &&
      process.getActiveResourcesInfo().some((name) => /^(FSReq|CloseReq)/.test(name))
    );
  }

  of(kind: Kind): Resource[] {
    return [...this.#pending.values()].flatMap((each) => (each.kind === kind ? [each.resource] : []));
  }

  add(id: number, kind: Kind, resource: Resource): void {
    if (this.#pending.size >= this.#pruneSize) this.#prune();
    if (kind !== "job") this.#pending.set(id, { kind, resource });
    else if (this.#jobs.add(id).size > JOBS_MAX) this.remove(this.#jobs.values().next().value as number);
    if (kind === "subprocess") this.spawnedAt ??= leaseClockMs();
    // A zlib stream uses one resource for all its requests.
    if (kind === "zlib") return;
    byAsyncId.set(id, this);
    if (!awaitsCompletions) completions.enable();
    awaitsCompletions = true;
  }

  remove(id: number): void {
    byAsyncId.delete(id);
    if (!this.#pending.delete(id)) this.#jobs.delete(id);
  }

  clear(): void {
    for (const id of [...this.#pending.keys(), ...this.#jobs]) this.remove(id);
  }

  /** Removes the resources that will never call back. */
  #prune(): void {
    for (const [id, { kind, resource }] of this.#pending)
      if (kind === "crypto" ? !resource.ondone : kind === "zlib" && isStreamClosed(resource)) this.remove(id);
    this.#pruneSize = PRUNE_SIZE_MIN + 2 * this.#pending.size;
  }
}

export function trackRequests(activity: Activity): void {
  const init = (id: number, type: string, _trigger: number, resource: Resource): void => {
    const kind = type === "PROMISE" ? null : KINDS.get(type);
    if (kind === null) return;
    currentRequests()?.add(id, kind ?? (resource instanceof hooks.AsyncResource ? "job" : "addon"), resource);
  };
  hooks.createHook({ init, trackPromises: false } as hooks.HookCallbacks).enable();
  // A synchronous command can leave a background process behind, and a probe cannot interrupt it.
  for (const method of ["spawnSync", "execSync", "execFileSync"])
    wrap(childProcess, method, (_, call) => {
      const requests = currentRequests();
      if (requests) requests.spawnedAt ??= leaseClockMs();
      const outer = activity.running;
      activity.running = currentWork()?.ticket ?? 0;
      try {
        return call();
      } finally {
        activity.running = outer;
      }
    });
  syncBuiltinESMExports();
}

export function requestsOf(work: Work): Requests | undefined {
  return byWork.get(work);
}

export function releaseRequests(work: Work): void {
  work.hasEnded = true;
  if (byWork.size === 0) return;
  byWork.get(work)?.clear();
  byWork.delete(work);
}

/** Called periodically, because switching a hook for each request would cost more than it saves. */
export function disableUnusedHook(): void {
  awaitsCompletions = byAsyncId.size > 0;
  if (!awaitsCompletions) completions.disable();
}

function currentRequests(): Requests | undefined {
  const work = currentWork();
  if (!work || work.hasEnded) return undefined;
  if (!byWork.has(work)) byWork.set(work, new Requests());
  return byWork.get(work);
}

function kindOf(type: string): Kind | null {
  if (type === "ZLIB") return "zlib";
  if (type === "PROCESSWRAP") return "subprocess";
  if (/^(FSREQ|FILEHANDLECLOSEREQ)/.test(type)) return "file";
  return /^(?!HTTP).*REQUEST$/.test(type) ? "crypto" : null;
}

function isStreamClosed(handle: object): boolean {
  const key = Object.getOwnPropertySymbols(handle).find(({ description }) => description === "owner_symbol");
  return !(key && (Reflect.get(handle, key) as { _handle?: unknown } | undefined)?._handle);
}
