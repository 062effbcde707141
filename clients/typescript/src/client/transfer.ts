// One HTTP exchange that carries a large value. It fails when it makes no progress, instead of after a fixed
// time.

import { createHash } from "node:crypto";
import type { ClientRequest, IncomingMessage } from "node:http";

import { messageOf } from "../errors.js";
import { startTimer } from "../time.js";
import { RESPONSE_TIMEOUT_MS } from "./connection.js";
import type { Endpoint } from "./endpoint.js";

/** Hashing and writing a chunk takes about a millisecond, after which the event loop can turn. */
const CHUNK_BYTES = 256 * 1024;
/** Bounds a response that is not a value. */
const MESSAGE_BYTES_MAX = 64 * 1024;
/** The time after which the body is sent to a proxy that ignores `Expect`. */
const CONTINUE_MS = 1000;
/** Bounds an exchange that keeps making slow progress. */
const EXCHANGE_MS_MAX = 600_000;

export interface Exchange {
  path: string;
  headers: Record<string, string>;
  body: Uint8Array;
  /** True if the body is sent only when the node has accepted the headers. */
  awaitsContinue?: boolean;
  /** The size of the value in a response with the status 200. */
  expectedBytes?: number;
  /** The time for which the exchange may make no progress. */
  stallMs: number;
  signal: AbortSignal | undefined;
}

export interface Exchanged {
  status: number;
  /** It is longer than expected, but incomplete, if the response exceeded the expected size. */
  body: Buffer;
  /** The SHA-256 digests of the two bodies. */
  sentDigest: string;
  receivedDigest: string;
}

/** A response that has ended early. */
export class Interrupted extends Error {}

/** Sends a POST request. Rejects if the connection fails or stalls. */
export function transfer(endpoint: Endpoint, exchange: Exchange): Promise<Exchanged> {
  const { path, body, awaitsContinue, expectedBytes, stallMs, signal } = exchange;
  const headers: Record<string, string> = { ...exchange.headers, "content-length": String(body.length) };
  if (awaitsContinue) headers.expect = "100-continue";
  return new Promise((resolve, reject) => {
    const options = { ...endpoint.options, method: "POST", path: endpoint.prefix + path, headers, signal };
    const request = endpoint.request(options);
    const sent = createHash("sha256");
    let offset = 0;
    let isOver = false;
    let cancelStall = (): void => undefined;
    let cancelContinue = (): void => undefined;
    const cancelLimit = startTimer(EXCHANGE_MS_MAX, () => fail(new Error("the transfer is too slow")));

    function finish(): void {
      isOver = true;
      cancelStall();
      cancelContinue();
      cancelLimit();
    }

    function fail(error: Error): void {
      finish();
      reject(error);
      request.destroy();
    }

    function expectProgress(withinMs: number): void {
      cancelStall();
      if (isOver) return;
      cancelStall = startTimer(withinMs, () => fail(new Error(`no progress for ${Math.round(withinMs)} ms`)));
    }

    function noteProgress(): void {
      if (!request.socket?.connecting) expectProgress(stallMs);
    }

    function writeNext(error?: Error | null): void {
      if (isOver || error) return;
      noteProgress();
      const chunk = body.subarray(offset, offset + CHUNK_BYTES);
      sent.update(chunk);
      offset += chunk.length;
      if (offset === body.length) request.end(chunk);
      // A write that completes synchronously would not let timers run.
      else request.write(chunk, (error) => setImmediate(writeNext, error));
    }

    request.on("error", fail);
    request.on("socket", (socket) => {
      if (!socket.connecting) return;
      // A failed machine does not reject connections.
      expectProgress(RESPONSE_TIMEOUT_MS);
      socket.once("connect", noteProgress);
    });
    request.on("response", (response) => {
      const status = response.statusCode ?? 0;
      const bytesMax = (status === 200 ? expectedBytes : undefined) ?? MESSAGE_BYTES_MAX;
      cancelContinue();
      read(response, bytesMax, noteProgress).then(
        (received) => {
          if (isOver) return;
          finish();
          // A node can reject a request before it has received the body.
          if (offset < body.length || received.body.length > bytesMax) request.destroy();
          resolve({ status, sentDigest: sent.digest("hex"), ...received });
        },
        (cause: unknown) => fail(new Interrupted(messageOf(cause))),
      );
    });
    noteProgress();
    if (awaitsContinue) cancelContinue = onContinue(request, writeNext);
    else writeNext();
  });
}

/** Calls `callback` once, when the body may be sent. Returns a function that prevents the call. */
function onContinue(request: ClientRequest, callback: () => void): () => void {
  const cancelTimer = startTimer(CONTINUE_MS, proceed);
  function cancel(): void {
    cancelTimer();
    request.off("continue", proceed);
  }
  function proceed(): void {
    cancel();
    callback();
  }
  request.on("continue", proceed).flushHeaders();
  return cancel;
}

/** Reads a body until it ends or exceeds `bytesMax`. */
function read(
  response: IncomingMessage,
  bytesMax: number,
  onProgress: () => void,
): Promise<Pick<Exchanged, "body" | "receivedDigest">> {
  return new Promise((resolve, reject) => {
    const buffer = Buffer.allocUnsafe(bytesMax + 1);
    const hash = createHash("sha256");
    let length = 0;
    function finish(): void {
      response.off("data", append).off("end", finish);
      resolve({ body: buffer.subarray(0, length), receivedDigest: hash.digest("hex") });
    }
    function append(chunk: Buffer): void {
      onProgress();
      hash.update(chunk);
      length += chunk.copy(buffer, length);
      if (length > bytesMax) finish();
    }
    response.on("error", reject).on("data", append).on("end", finish);
  });
}
