// Passes W3C trace contexts from submitters to handlers, and creates spans. OpenTelemetry is used if the application has registered it.

import { setTimeout as sleep } from "node:timers/promises";

import { currentAttempt } from "./context.js";
import { describeError, Snooze } from "./errors.js";
import type { Start } from "./protocol.js";

// The values of `SpanKind.CONSUMER` and `SpanStatusCode.ERROR`.
const CONSUMER = 4;
const ERROR = 2;

/** The time that a process which exits has to export its spans. */
const FLUSH_MS = 1000;

type Carrier = Record<string, string | undefined>;

interface Span {
  setStatus(status: { code: number; message: string | undefined }): unknown;
  recordException(error: { name: string | undefined; message: string; stack: string | undefined }): void;
  end(): void;
}

interface TracerProvider {
  getTracer(name: string): {
    startActiveSpan<T>(name: string, options: object, callback: (span: Span) => T): T;
  };
  getDelegate?(): { forceFlush?(): Promise<void> };
}

/** The global through which all copies of `@opentelemetry/api` 1.x share the registered SDK. */
interface OpenTelemetry {
  trace?: TracerProvider;
  context?: { active(): unknown; with<T>(context: unknown, callback: () => T): T };
  propagation?: {
    inject(context: unknown, carrier: Carrier, setter: typeof ACCESSORS): void;
    extract(context: unknown, carrier: Carrier, getter: typeof ACCESSORS): unknown;
  };
}

const ACCESSORS = {
  keys: (carrier: Carrier) => Object.keys(carrier),
  get: (carrier: Carrier, key: string) => carrier[key],
  set: (carrier: Carrier, key: string, value: string) => {
    carrier[key] = value;
  },
};

const GLOBAL = Symbol.for("opentelemetry.js.api.1");

function openTelemetry(): OpenTelemetry {
  return (globalThis as { [GLOBAL]?: OpenTelemetry })[GLOBAL] ?? {};
}

/** Returns the trace context of the active span, or else that of the running attempt. */
export function currentTraceparent(): string | undefined {
  const { context, propagation } = openTelemetry();
  const carrier: Carrier = {};
  if (context) propagation?.inject(context.active(), carrier, ACCESSORS);
  return carrier.traceparent ?? currentAttempt.getStore()?.traceparent;
}

/** Calls `callback` with the submitter's span as the active span. */
export function withTraceparent<T>(traceparent: string | undefined, callback: () => T): T {
  const { context, propagation } = openTelemetry();
  if (!traceparent || !context || !propagation) return callback();
  return context.with(propagation.extract(context.active(), { traceparent }, ACCESSORS), callback);
}

/** Calls `callback` in the span of an attempt, which is a child of the active span. */
export function withSpan({ kind, attempt }: Start, callback: () => unknown): unknown {
  const { trace } = openTelemetry();
  if (!trace) return callback();
  const attributes = {
    "messaging.system": "taskd",
    "messaging.operation.type": "process",
    "messaging.destination.name": kind,
    "messaging.message.id": attempt.task,
    "taskd.attempt": attempt.number,
  };
  return trace
    .getTracer("taskd-worker")
    .startActiveSpan(kind, { kind: CONSUMER, attributes }, async (span) => {
      try {
        return await callback();
      } catch (error) {
        if (!(error instanceof Snooze)) {
          const { type, message, traceback } = describeError(error);
          span.setStatus({ code: ERROR, message: type });
          span.recordException({ name: type, message, stack: traceback });
        }
        throw error;
      } finally {
        span.end();
      }
    });
}

/** Exports the finished spans, which `process.exit` would discard. */
export async function flushSpans(): Promise<void> {
  const flushed = openTelemetry().trace?.getDelegate?.().forceFlush?.();
  if (flushed) await Promise.race([flushed, sleep(FLUSH_MS)]);
}
