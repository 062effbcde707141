// Attributes callbacks, and requests to libuv's thread pool, to the attempts that caused them.

import * as hooks from "node:async_hooks";

import type { Activity } from "./activity.js";

const OWNER = Symbol("taskd-worker.owner");
const PRUNE_SIZE_MIN = 64;

const FILE_REQUEST = /^(FSREQ|FILEHANDLECLOSEREQ)/;
const CRYPTO_REQUEST = /^(?!HTTP).*REQUEST$/;
/** Any other type of resource belongs to an `AsyncResource` or to a native addon. */
const BUILT_IN = new Set([...Object.keys(hooks.asyncWrapProviders), "Timeout", "Immediate", "TickObject"]);

interface Resource {
  [OWNER]?: Work;
  /** The callback of a crypto request. A synchronous request has none. */
  ondone?: unknown;
  /** The input that a zlib stream is processing. */
  buffer?: unknown;
}

type RequestKind = "file" | "crypto" | "zlib" | "addon";

let current: Work | undefined;

/** The asynchronous work of one attempt. */
export class Work {
  #requests: Map<Resource, RequestKind> | undefined;
  #pruneSize = PRUNE_SIZE_MIN;
  #isClosed = false;

  constructor(readonly ticket: number) {}

  /** True while the thread pool has a request of the attempt. */
  get hasRequests(): boolean {
    this.#prune();
    // A call with invalid arguments creates a file request, but never submits it.
    const usesFiles = process.getActiveResourcesInfo().some((name) => /^(FSReq|CloseReq)/.test(name));
    for (const [resource, kind] of this.#requests ?? [])
      if (kind === "file" ? usesFiles : kind !== "zlib" || resource.buffer) return true;
    return false;
  }

  add(resource: Resource, type: string): void {
    const kind = this.#isClosed ? undefined : kindOf(resource, type);
    if (!kind) return;
    this.#requests ??= new Map();
    if (this.#requests.size >= this.#pruneSize) this.#prune();
    this.#requests.set(resource, kind);
  }

  complete(resource: Resource): void {
    // A zlib stream uses one resource for all its requests.
    if (this.#requests?.get(resource) !== "zlib") this.#requests?.delete(resource);
  }

  /** Stops tracking requests. A connection can refer to this object long after the attempt. */
  close(): void {
    this.#isClosed = true;
    this.#requests = undefined;
  }

  /** Removes the resources that will never call back. */
  #prune(): void {
    if (!this.#requests) return;
    for (const [resource, kind] of this.#requests) {
      if (kind === "crypto" ? !resource.ondone : kind === "zlib" && isStreamClosed(resource))
        this.#requests.delete(resource);
    }
    this.#pruneSize = PRUNE_SIZE_MIN + 2 * this.#requests.size;
  }
}

/** Returns the work that the calling code belongs to. */
export function currentWork(): Work | undefined {
  return current;
}

/** Starts tracking. Returns a function that attributes the rest of the running callback to an attempt. */
export function trackWork(activity: Activity): (work: Work) => void {
  const outer: (Work | undefined)[] = [];
  const enter = (work: Work | undefined): void => {
    current = work;
    activity.running = work?.ticket ?? 0;
  };
  const hook = hooks.createHook({
    init(_id, type, _trigger, resource: Resource) {
      resource[OWNER] = current;
      if (type !== "PROMISE") current?.add(resource, type);
    },
    before() {
      const resource: Resource = hooks.executionAsyncResource();
      outer.push(current);
      enter(resource[OWNER]);
      current?.complete(resource);
    },
    after() {
      current = outer.pop();
      // A loop of microtasks must also be attributed to its attempt between two of them.
      if (current) enter(current);
    },
  });
  hook.enable();
  return enter;
}

function kindOf(resource: Resource, type: string): RequestKind | undefined {
  if (resource instanceof hooks.AsyncResource) return undefined;
  if (!BUILT_IN.has(type)) return "addon";
  if (type === "ZLIB") return "zlib";
  if (FILE_REQUEST.test(type)) return "file";
  return CRYPTO_REQUEST.test(type) ? "crypto" : undefined;
}

function isStreamClosed(handle: object): boolean {
  const key = Object.getOwnPropertySymbols(handle).find(({ description }) => description === "owner_symbol");
  return !(key && (Reflect.get(handle, key) as { _handle?: unknown } | undefined)?._handle);
}
