// HTTP requests to the nodes of a cluster.

import { setTimeout as sleep } from "node:timers/promises";

import { messageOf, RequestError, withCode } from "../errors.js";
import { backoffMs, startTimer } from "../time.js";
import { authorizationOf, closeIdle, type Endpoint, endpointsOf } from "./endpoint.js";
import type { Settings } from "./settings.js";

/** The time that a node has to respond, in addition to a requested wait, before the next node is tried. */
export const RESPONSE_TIMEOUT_MS = 5000;

/** Ends the message of an error whose status may be that of a proxy. */
export const NOT_FROM_NODE = "the response is not from a taskd node";

/** A request is not repeated if less time remains. */
const TRY_MS_MIN = 100;

/** Far above the largest response, which contains the payloads and inputs of many attempts. */
const RESPONSE_BYTES_MAX = 256 * 1024 * 1024;

export interface Request {
  method: "GET" | "POST" | "PUT";
  path: string;
  body?: string;
  idempotencyKey?: string;
  /** The time for which the node may hold the request. */
  waitMs?: number;
  signal?: AbortSignal;
}

/** The time for a response, in addition to a requested wait. */
interface Timeouts {
  newMs: number;
  pooledMs: number;
}

/** A request that has timed out. */
class NoResponse extends RequestError {
  /** True if the request had less time because its connection was pooled. */
  readonly isEarly: boolean;

  constructor(message: string, isEarly: boolean) {
    super(message);
    this.isEarly = isEarly;
  }
}

/** A `Connection`, or the router of an outbox. */
export type Caller = Pick<Connection, "call">;

/** Returns true if the request may succeed when it is repeated. */
export function isTransient({ status }: RequestError): boolean {
  return status === undefined || status === 408 || status === 429 || status >= 500;
}

/** Returns true if the node is too old for the request, or if the cluster's upgrade has not finished. */
export function isUnsupported({ status }: RequestError): boolean {
  return status === 404 || status === 405 || status === 409;
}

/**
 * A pool of connections. It uses one node until that node fails. Idle connections do not keep the process
 * alive, and are all closed when a request receives no response.
 */
export class Connection {
  readonly #endpoints: Endpoint[];
  readonly #timeoutMs: number;
  readonly #headers: Record<string, string>;
  #current = 0;
  /** The index of the node that each rejection came from. */
  readonly #rejecters = new WeakMap<RequestError, number>();

  constructor(settings: Settings) {
    this.#headers = authorizationOf(settings);
    this.#endpoints = endpointsOf(settings);
    this.#timeoutMs = settings.requestTimeoutMs;
  }

  get nodeCount(): number {
    return this.#endpoints.length;
  }

  /** Sends later requests to another node than the one that has rejected a request with `error`. */
  avoid(error: RequestError): void {
    this.#leave(this.#rejecters.get(error) ?? this.#current);
  }

  /** Sends a request that is safe to repeat, and retries it on all nodes in turn until the request timeout expires. */
  async call<T>(request: Request, timeoutMs = this.#timeoutMs): Promise<T> {
    const { waitMs = 0, signal } = request;
    const start = performance.now();
    let deadline = start + timeoutMs;
    let previous: RequestError | undefined;
    let responseMs = Math.max(RESPONSE_TIMEOUT_MS, timeoutMs / 3);
    let timeouts = 0;
    for (let failures = 1; ; failures++) {
      const sent = performance.now();
      const newMs = Math.min(deadline - sent, responseMs);
      // A pooled connection may have died silently, so it must leave time for a new one.
      const pooledMs = failures === 1 ? Math.min(timeoutMs / 2, newMs) : newMs;
      try {
        return await this.#try<T>(request, { newMs, pooledMs });
      } catch (error) {
        if (!(error instanceof RequestError && isTransient(error)) || signal?.aborted) throw error;
        const now = performance.now();
        // The time for which the node was asked to hold the request is not part of the timeout.
        deadline += Math.min(now - sent, waitMs);
        // Neither is a try that was cut short, because the node may only be slow.
        if (error instanceof NoResponse && error.isEarly) deadline += pooledMs;
        // A timeout closes the connection and makes a slow node repeat its work, so nodes get more time if all of them are slow.
        if (error instanceof NoResponse && ++timeouts % this.#endpoints.length === 0) responseMs *= 2;
        const pauseMs = failures < this.#endpoints.length ? 0 : backoffMs(failures, 25, 1000);
        if (now + pauseMs + TRY_MS_MIN >= deadline) throw finalError(error, previous, now - start);
        previous = error;
        await sleep(pauseMs, undefined, { signal });
      }
    }
  }

  /** Sends a request once. After a transient error, later requests go to the next node. */
  send<T>(request: Request, timeoutMs = RESPONSE_TIMEOUT_MS): Promise<T> {
    return this.#try(request, { newMs: timeoutMs, pooledMs: timeoutMs });
  }

  async #try<T>(request: Request, timeouts: Timeouts): Promise<T> {
    const index = this.#current;
    const endpoint = this.#endpoints[index] as Endpoint;
    let error: RequestError;
    try {
      const { status, text } = await exchange(endpoint, request, this.#headers, timeouts);
      const body = parseObject(text);
      if (status < 300 && body) return body as T;
      error = responseError(endpoint, status, body);
    } catch (cause) {
      const message = `cannot reach taskd at ${endpoint.url}: ${messageOf(cause)}`;
      error =
        cause instanceof NoResponse ? new NoResponse(message, cause.isEarly) : new RequestError(message);
      // Whatever has dropped this connection, such as a NAT or a failed machine, has also hit the others.
      if (!request.signal?.aborted) closeIdle(this.#endpoints);
    }
    if (!isTransient(error)) this.#rejecters.set(error, index);
    else if (!request.signal?.aborted) this.#leave(index);
    throw error;
  }

  #leave(index: number): void {
    if (this.#current === index) this.#current = (index + 1) % this.#endpoints.length;
  }
}

/** Returns the error for a response that is not a success. `body` is its JSON object, if any. */
export function responseError(
  { url }: Endpoint,
  status: number,
  body: Record<string, unknown> | undefined,
): RequestError {
  const fallback = status === 413 ? "the request exceeds the size limit of a proxy" : NOT_FROM_NODE;
  const detail = typeof body?.detail === "string" ? body.detail : fallback;
  return withCode(new RequestError(`${url} responded with ${status}: ${detail}`, status), body?.code);
}

/** Returns the error of a call that has run out of time. The deadline can cut the last try short, which must not hide the cause. */
function finalError(last: RequestError, previous: RequestError | undefined, elapsedMs: number): RequestError {
  const cause = last instanceof NoResponse && previous ? previous : last;
  if (cause.status === undefined) {
    return new RequestError(
      `${cause.message} (retried for ${(elapsedMs / 1000).toFixed(1)} s). Is the node running? ` +
        "Check TASKD_URL or TASKD_CONNECTION_FILE, or run `taskd-worker dev` in the project directory",
    );
  }
  if (cause === last) return last;
  // The last try may have taken effect, which a status below 500 would deny.
  const status = cause.status >= 500 ? cause.status : undefined;
  return new RequestError(`${cause.message} (a further try received no response)`, status);
}

function exchange(
  endpoint: Endpoint,
  { method, path, body, idempotencyKey, waitMs = 0, signal }: Request,
  common: Record<string, string>,
  { newMs, pooledMs }: Timeouts,
): Promise<{ status: number; text: string }> {
  return new Promise((resolve, reject) => {
    const headers = { ...common };
    if (body !== undefined) headers["content-type"] = "application/json";
    if (idempotencyKey !== undefined) headers["idempotency-key"] = idempotencyKey;
    const request = endpoint.request({
      ...endpoint.options,
      method,
      path: endpoint.prefix + path,
      headers,
      signal,
    });
    const fail = (error: Error): void => {
      cancelTimer();
      reject(error);
      request.destroy();
    };
    const isEarly = request.reusedSocket && pooledMs < newMs;
    const timeoutMs = (isEarly ? pooledMs : newMs) + waitMs;
    const cancelTimer = startTimer(timeoutMs, () =>
      fail(new NoResponse(`no response within ${Math.round(timeoutMs)} ms`, isEarly)),
    );
    request.on("error", fail);
    request.on("response", (response) => {
      const chunks: Buffer[] = [];
      let bytes = 0;
      response.on("error", fail);
      response.on("data", (chunk: Buffer) => {
        chunks.push(chunk);
        if ((bytes += chunk.length) > RESPONSE_BYTES_MAX) fail(new Error("the response is too large"));
      });
      response.on("end", () => {
        cancelTimer();
        resolve({ status: response.statusCode ?? 0, text: Buffer.concat(chunks).toString() });
      });
    });
    request.end(body);
  });
}

export function parseObject(text: string): Record<string, unknown> | undefined {
  try {
    return text.startsWith("{") ? (JSON.parse(text) as Record<string, unknown>) : undefined;
  } catch {
    return undefined;
  }
}
