// The OpenTelemetry span of an attempt.

import { detached } from "./context.js";
import { describeError, Snooze } from "./errors.js";
import type { RemoteError, Start, StopReason } from "./protocol.js";
import { openTelemetry, type Span, type TraceContext, withTraceparent } from "./trace.js";

// The values of `SpanKind.CONSUMER` and `SpanStatusCode.ERROR`.
const CONSUMER = 4;
const ERROR = 2;

/** The key of the active span in a context, which all copies of the API share. */
const SPAN_KEY = Symbol.for("OpenTelemetry Context Key SPAN");

/** Equals `INVALID_SPAN_CONTEXT`, whose children start a new trace. */
const NO_PARENT = { traceId: "0".repeat(32), spanId: "0".repeat(16), traceFlags: 0 };

type Identity = Pick<Start, "kind" | "attempt">;

/** An attempt that could not end its own span. */
export interface LostSpan extends Identity {
  traceparent: string | undefined;
  startedMs: number;
  endedMs: number;
  outcome: string;
  error: RemoteError | undefined;
}

/**
 * Starts when it is first used, and at the latest with the handler. If a hook has opened a span around the handler by then, that
 * span represents the attempt instead.
 */
export class AttemptSpan {
  readonly #identity: Identity;
  readonly #parent = openTelemetry().context?.active();
  readonly #startedMs = Date.now();
  #span: Span | undefined;
  #isAdopted = false;
  #hasEnded = false;

  /** The active span in hooks. Creating a child span needs only its context, which does not start it. */
  readonly #placeholder = new Proxy({} as Span, {
    get: (_, name): unknown => {
      if (name === "spanContext")
        return () => (this.#span ?? spanIn(this.#parent))?.spanContext() ?? NO_PARENT;
      const span = this.#started();
      const value: unknown = span && Reflect.get(span, name);
      return typeof value === "function" ? value.bind(span) : value;
    },
  });

  constructor(identity: Identity) {
    this.#identity = identity;
  }

  async aroundHooks(callback: () => unknown): Promise<unknown> {
    try {
      return await withActive(this.#placeholder, callback);
    } catch (error) {
      if (!this.#isAdopted) this.#fail(error);
      throw error;
    } finally {
      if (!this.#isAdopted) this.#end();
    }
  }

  /** Selects the span, after all hooks have been entered. */
  async aroundHandler(callback: () => unknown): Promise<unknown> {
    const active = spanIn(openTelemetry().context?.active());
    if (!active || active === this.#placeholder) return withActive(this.#started(), callback);
    if (this.#span) return callback();
    this.#span = active;
    this.#isAdopted = true;
    active.setAttributes(attributesOf(this.#identity));
    try {
      return await callback();
    } catch (error) {
      this.#fail(error);
      throw error;
    }
  }

  /** Ends the span of a handler that may never settle. */
  stop(reason: StopReason): void {
    if (!this.#hasEnded) setError(this.#started(), reason);
    this.#end();
  }

  #started(): Span | undefined {
    // A sampler or a processor that used the placeholder would start the span again.
    return (this.#span ??= withActive(spanIn(this.#parent), () =>
      start(this.#identity, this.#startedMs, this.#parent),
    ));
  }

  #fail(error: unknown): void {
    if (this.#hasEnded || error instanceof Snooze) return;
    const details = describeError(error);
    const cause = details.type || "Error";
    setError(this.#started(), cause);
    // A hook records the errors that pass through its own span.
    if (!this.#isAdopted) recordError(this.#started(), cause, details);
  }

  #end(): void {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    // The attempt must not wait for the export that this can start.
    detached(() => this.#started()?.end());
  }
}

export function hasTracer(): boolean {
  return openTelemetry().trace !== undefined;
}

/** Creates the span of an attempt whose process has died, or whose handler could not be called. */
export function recordLostSpan(lost: LostSpan): void {
  const span = withTraceparent(lost.traceparent, () => start(lost, lost.startedMs));
  const endedAt = new Date(lost.endedMs);
  setError(span, lost.outcome);
  if (lost.error) recordError(span, lost.outcome, lost.error, endedAt);
  span?.end(endedAt);
}

function attributesOf({ kind, attempt }: Identity): object {
  return {
    "messaging.system": "taskd",
    "messaging.operation.type": "process",
    "messaging.destination.name": kind,
    "messaging.message.id": attempt.task,
    "taskd.attempt": attempt.number,
  };
}

function start(identity: Identity, startedMs: number, parent?: TraceContext): Span | undefined {
  const options = { kind: CONSUMER, attributes: attributesOf(identity), startTime: new Date(startedMs) };
  return openTelemetry().trace?.getTracer("taskd-worker").startSpan(identity.kind, options, parent);
}

function spanIn(context: TraceContext | undefined): Span | undefined {
  return context?.getValue(SPAN_KEY) as Span | undefined;
}

function withActive<T>(span: Span | undefined, callback: () => T): T {
  const { context } = openTelemetry();
  return context ? context.with(context.active().setValue(SPAN_KEY, span), callback) : callback();
}

function setError(span: Span | undefined, cause: string): void {
  span?.setAttributes({ "error.type": cause });
  span?.setStatus({ code: ERROR, message: cause });
}

function recordError(span: Span | undefined, name: string, error: RemoteError, time?: Date): void {
  span?.recordException({ name, message: error.message, stack: error.traceback }, time);
}
