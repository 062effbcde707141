// Uploads and downloads large values, on connections that no other request uses.

import { isUtf8 } from "node:buffer";
import { setTimeout as sleep } from "node:timers/promises";

import { codeOf, messageOf, RequestError, withCode } from "../errors.js";
import { parseReference } from "../reference.js";
import { backoffMs } from "../time.js";
import { isTransient, NOT_FROM_NODE, parseObject, responseError } from "./connection.js";
import { authorizationOf, closeIdle, type Endpoint, endpointsOf } from "./endpoint.js";
import { Semaphore } from "./semaphore.js";
import type { Settings } from "./settings.js";
import { type Exchange, type Exchanged, Interrupted, transfer } from "./transfer.js";

/**
 * The number of times that the values of one submission or end are uploaded again at the leader's request.
 */
export const REUPLOADS_MAX = 8;

/** The bound on concurrent uploads, and that on concurrent downloads. */
const TRANSFERS_MAX = 8;
/** The time for which a transfer may make no progress. A node can wait 15 s for memory. */
const STALL_MS_MAX = 30_000;
/** A transfer with the request timeout may make no progress for this much longer than that. */
const STALL_MARGIN_MS = 5000;

/** The codes that this module assigns to errors. Only `lost_value` also comes from nodes. */
const LOST = "lost_value";
const CORRUPT = "corrupt_value";
const NO_STORAGE = "no_storage";
const INTERRUPTED = "interrupted";

const UPGRADE_HINT = "large values require taskd 0.7 on all nodes";

/** The kind of the task whose payload a value becomes, or the key of the attempt whose end needs it. */
export type Purpose = { kind: string } | { attempt: string };

export interface TransferOptions {
  signal?: AbortSignal | undefined;
  /** Replaces the request timeout, for which temporary errors are retried. Each node is tried in any case. */
  timeoutMs?: number;
}

/** Returns true if the leader has rejected a reference, whose value must be uploaded again. */
export function isStale(error: unknown): boolean {
  return codeOf(error) === "stale_value";
}

/** Returns true if a value has expired, or is missing or corrupt. */
export function isLost(error: unknown): boolean {
  return codeOf(error) === LOST || codeOf(error) === CORRUPT;
}

/** Returns true if an upload has failed because the cluster does not store large values. */
export function lacksStorage(error: unknown): boolean {
  return codeOf(error) === NO_STORAGE;
}

/**
 * Both methods reject with `RequestError`, for which `isTransient` applies, or with the reason of their
 * signal.
 */
export class Transfers {
  readonly #endpoints: Endpoint[];
  readonly #headers: Record<string, string>;
  readonly #timeoutMs: number;
  readonly #uploads = new Semaphore(TRANSFERS_MAX);
  readonly #downloads = new Semaphore(TRANSFERS_MAX);
  #current = 0;

  constructor(settings: Settings) {
    this.#headers = authorizationOf(settings);
    this.#endpoints = endpointsOf(settings);
    this.#timeoutMs = settings.requestTimeoutMs;
  }

  /** Stores a value of up to 32 MiB, and returns its reference. */
  upload(value: string | Uint8Array, purpose: Purpose, options: TransferOptions = {}): Promise<string> {
    const path = `/v1/values?${new URLSearchParams(purpose).toString()}`;
    const headers = { "content-type": "application/octet-stream" };
    return this.#uploads.run(options.signal, () => {
      const body = typeof value === "string" ? Buffer.from(value) : value;
      return this.#retry(options, async (endpoint, previous) => {
        // A node that rejects an upload early can reset the connection before its response is read.
        const awaitsContinue = previous !== undefined && previous.status === undefined;
        const response = await this.#send(endpoint, { path, headers, body, awaitsContinue }, options);
        return referenceOf(endpoint, response, body.length);
      });
    });
  }

  /** Returns the text of a value, after verifying its length and digest. */
  async download(reference: string, options: TransferOptions = {}): Promise<string> {
    const expected = parseReference(reference);
    if (!expected) throw new TypeError("invalid reference to a large value");
    const request = {
      path: "/v1/values/read",
      headers: { "content-type": "application/json" },
      body: Buffer.from(JSON.stringify({ reference })),
      expectedBytes: expected.bytes,
    };
    const read = async (endpoint: Endpoint, previous: RequestError | undefined): Promise<string> => {
      const { status, body, receivedDigest } = await this.#send(endpoint, request, options);
      if (status !== 200) throw downloadError(responseError(endpoint, status, parseObject(body.toString())));
      if (body.length === expected.bytes && receivedDigest === expected.sha256) return textOf(body);
      // The first mismatch can be a fault of the path to one node.
      const isConfirmed = codeOf(previous) === CORRUPT;
      const message = `the value from ${endpoint.url} is corrupt: its length or digest differs`;
      throw withCode(new RequestError(message, isConfirmed ? 404 : 502), CORRUPT);
    };
    return this.#downloads.run(options.signal, () => this.#retry(options, read));
  }

  /** Tries all nodes in turn, and once more, because a pooled connection may have died silently. */
  async #retry<T>(
    { signal, timeoutMs = this.#timeoutMs }: TransferOptions,
    attempt: (endpoint: Endpoint, previous: RequestError | undefined) => Promise<T>,
  ): Promise<T> {
    const deadline = performance.now() + timeoutMs;
    const { length } = this.#endpoints;
    let previous: RequestError | undefined;
    let repeated: number | undefined;
    for (let failures = 0, index = this.#current; ;) {
      try {
        return await attempt(this.#endpoints[index] as Endpoint, previous);
      } catch (error) {
        signal?.throwIfAborted();
        if (!(error instanceof RequestError && isTransient(error))) throw error;
        // A node that has interrupted a download verifies the value before its next response.
        const repeatsNode = codeOf(error) === INTERRUPTED && repeated !== index;
        repeated = repeatsNode ? index : undefined;
        previous = error;
        if (repeatsNode) continue;
        this.#current = index = (index + 1) % length;
        // A worker's download has no timeout, and a pause would occupy its slot.
        const pauseMs = ++failures < length || timeoutMs === 0 ? 0 : backoffMs(failures, 25, 1000);
        if (failures > length && performance.now() + pauseMs >= deadline) throw error;
        await sleep(pauseMs, undefined, { signal }).catch(() => signal?.throwIfAborted());
      }
    }
  }

  async #send(
    endpoint: Endpoint,
    request: Omit<Exchange, "stallMs" | "signal">,
    { signal, timeoutMs }: TransferOptions,
  ): Promise<Exchanged> {
    const stallMs = Math.min(
      timeoutMs === undefined ? this.#timeoutMs + STALL_MARGIN_MS : Infinity,
      STALL_MS_MAX,
    );
    const headers = { ...this.#headers, ...request.headers };
    try {
      return await transfer(endpoint, { ...request, headers, stallMs, signal });
    } catch (cause) {
      if (!signal?.aborted) closeIdle(this.#endpoints);
      const error = new RequestError(`the transfer with ${endpoint.url} failed: ${messageOf(cause)}`);
      throw cause instanceof Interrupted ? withCode(error, INTERRUPTED) : error;
    }
  }
}

/** Returns the reference in the response to an upload, or throws its error. */
function referenceOf(endpoint: Endpoint, { status, body, sentDigest }: Exchanged, bytes: number): string {
  const fields = parseObject(body.toString());
  if (status >= 300) throw uploadError(responseError(endpoint, status, fields));
  const reference = typeof fields?.reference === "string" ? fields.reference : "";
  const stored = parseReference(reference);
  if (stored?.bytes === bytes && stored.sha256 === sentDigest) return reference;
  const problem = stored ? "the value was damaged in transit" : NOT_FROM_NODE;
  throw new RequestError(`${endpoint.url} responded with ${status}: ${problem}`, 502);
}

function textOf(value: Buffer): string {
  if (!isUtf8(value)) throw withCode(new RequestError("the value is not UTF-8 text", 404), CORRUPT);
  return value.toString();
}

/** Makes the error transient if the node, or a proxy, lacks the route. Another one may have it. */
function downloadError(error: RequestError): RequestError {
  if (isLost(error) || (error.status !== 404 && error.status !== 405)) return error;
  return new RequestError(`${error.message} (${UPGRADE_HINT})`, 502);
}

function uploadError(error: RequestError): RequestError {
  const { message, status } = error;
  // The leader has changed during the upload.
  if (isStale(error)) return new RequestError(message, 503);
  if (status === 400 && message.includes("archive.url")) return withCode(error, NO_STORAGE);
  if (codeOf(error) !== undefined || ![404, 405, 409].includes(status ?? 0)) return error;
  return withCode(new RequestError(`${message} (${UPGRADE_HINT})`, status), NO_STORAGE);
}
