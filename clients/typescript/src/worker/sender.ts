// Sends the output of attempts to the leader, one request at a time. Nothing else waits for it.

import { type Connection, isTransient, isUnsupported, NOT_FROM_NODE } from "../client/connection.js";
import { RequestError } from "../errors.js";
import type { OutputSizes } from "../protocol.js";
import { backoffMs } from "../time.js";
import { log } from "./log.js";
import type { OutputEvent } from "./messages.js";
import { type Batch, Tails } from "./tails.js";

/** The protocol's limit on the text in a request, and the least to which a proxy can reduce it. */
const REQUEST_BYTES_MAX = 256 * 1024;
const REQUEST_BYTES_MIN = 8 * 1024;
const INTERVAL_MS = 40;
/** The rate of full requests, which leaves CPU time to others during a flood. */
const BYTES_PER_MS_MAX = (8 * 1024 * 1024) / 1000;
const RETRY_FIRST_MS = 25;
const RETRY_MS_MAX = 1000;
/** The pause after all nodes have rejected a request. */
const REJECTED_PAUSE_MS = 30_000;
const FLUSH_MS_MAX = 2000;
const EXPIRE_INTERVAL_MS = 5000;

export class OutputSender {
  readonly #connection: Connection;
  readonly #path: string;
  readonly #name: string;
  readonly #tails = new Tails();
  #phase: "idle" | "busy" | "paused" | "closed" = "idle";
  /** Starts the next request. */
  #timer: NodeJS.Timeout | undefined;
  #expiryTimer: NodeJS.Timeout | undefined;
  /** The earliest time of the next request. */
  #nextAt = 0;
  #requestBytesMax = REQUEST_BYTES_MAX;
  #failures = 0;
  #rejections = 0;
  #hasWarned = false;
  #onFlushed: (() => void) | undefined;

  /** `connection` must not be that of the syncs. */
  constructor(connection: Connection, session: string, name: string) {
    this.#connection = connection;
    this.#path = `/v1/workers/${session}/output`;
    this.#name = name;
  }

  /** Discards the output of an earlier task with the same ID. */
  start(key: string): void {
    this.#tails.forget(key);
  }

  write(event: OutputEvent): void {
    if (this.#phase === "closed") return;
    this.#tails.write(event);
    this.#expiryTimer ??= setInterval(() => this.#expire(), EXPIRE_INTERVAL_MS).unref();
    this.#wake();
  }

  /** Returns the final sizes of an attempt, unless it has written nothing. */
  end(key: string): OutputSizes | undefined {
    return this.#tails.end(key);
  }

  /** Sends a new leader the retained output that it lacks. */
  resend(): void {
    this.#tails.query();
    if (this.#phase === "paused") {
      clearTimeout(this.#timer);
      this.#phase = "idle";
    }
    this.#wake();
  }

  /** Sends the remaining output for at most `timeoutMs`, and then stops. */
  async close(timeoutMs = FLUSH_MS_MAX): Promise<void> {
    if (this.#phase === "busy") {
      let timer: NodeJS.Timeout | undefined;
      await new Promise<void>((resolve) => {
        this.#onFlushed = resolve;
        timer = setTimeout(resolve, timeoutMs);
      });
      clearTimeout(timer);
    }
    this.#phase = "closed";
    clearTimeout(this.#timer);
    clearInterval(this.#expiryTimer);
  }

  #expire(): void {
    this.#tails.expire(performance.now());
    if (!this.#tails.isEmpty) return;
    clearInterval(this.#expiryTimer);
    this.#expiryTimer = undefined;
  }

  #wake(): void {
    if (this.#phase === "idle" && this.#tails.isDue) this.#schedule("busy", this.#nextAt - performance.now());
  }

  #schedule(phase: "busy" | "paused", delayMs: number): void {
    this.#phase = phase;
    this.#timer = setTimeout(() => void this.#send(), Math.max(delayMs, 0));
  }

  /** Never rejects. */
  async #send(): Promise<void> {
    if (!this.#tails.isDue) return this.#proceed();
    const sentAt = performance.now();
    const batch = this.#tails.take(this.#requestBytesMax);
    const response = await this.#request(batch);
    if (this.#phase === "closed") return;
    if (response instanceof RequestError) {
      this.#tails.settle(batch);
      return this.#retry(response);
    }
    this.#tails.settle(batch, response);
    this.#failures = this.#rejections = 0;
    this.#hasWarned = false;
    this.#nextAt = sentAt + (batch.isFull ? batch.bytes / BYTES_PER_MS_MAX : INTERVAL_MS);
    this.#proceed();
  }

  async #request({ pieces }: Batch): Promise<(number | null)[] | RequestError> {
    const body = JSON.stringify({ name: this.#name, pieces });
    const response = await this.#connection
      .send<{ next?: unknown }>({ method: "POST", path: this.#path, body })
      .catch((error: RequestError) => error);
    if (response instanceof RequestError) return response;
    const { next } = response;
    const isValid = Array.isArray(next) && next.length === pieces.length && next.every(isOffset);
    return isValid ? next : new RequestError(NOT_FROM_NODE, 200);
  }

  #proceed(): void {
    this.#phase = "idle";
    if (this.#tails.isDue) this.#wake();
    else this.#onFlushed?.();
  }

  #retry(error: RequestError): void {
    if (isTransient(error)) {
      // A node that has responded may accept the next request.
      if (error.status !== undefined) this.#rejections = 0;
      return this.#schedule("busy", backoffMs(++this.#failures, RETRY_FIRST_MS, RETRY_MS_MAX));
    }
    if (error.status === 413 && this.#requestBytesMax > REQUEST_BYTES_MIN) {
      this.#requestBytesMax /= 2;
      return this.#schedule("busy", 0);
    }
    this.#connection.avoid(error);
    if (++this.#rejections < this.#connection.nodeCount) return this.#schedule("busy", 0);
    const hint = isUnsupported(error) ? " (live output requires taskd 0.7 on all nodes)" : "";
    if (!this.#hasWarned) log("warning", `cannot send the output of handlers: ${error.message}${hint}`);
    this.#hasWarned = true;
    this.#rejections = 0;
    this.#schedule("paused", REJECTED_PAUSE_MS);
    this.#onFlushed?.();
  }
}

function isOffset(value: unknown): value is number | null {
  return value === null || (Number.isSafeInteger(value) && (value as number) >= 0);
}
