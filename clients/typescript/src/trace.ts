// Passes W3C trace contexts from submitters to handlers. OpenTelemetry is used if the application has registered it.

import { currentAttempt } from "./context.js";

type Carrier = Record<string, string | undefined>;

/** An immutable OpenTelemetry context. */
export interface TraceContext {
  getValue(key: symbol): unknown;
  setValue(key: symbol, value: unknown): TraceContext;
}

export interface Span {
  spanContext(): unknown;
  setAttributes(attributes: object): unknown;
  setStatus(status: { code: number; message: string }): unknown;
  recordException(error: { name: string; message: string; stack: string | undefined }, time?: Date): void;
  end(time?: Date): void;
}

/** The providers of the SDK have this method, but the default ones do not. */
export interface Provider {
  forceFlush?(): Promise<void>;
}

interface TracerProvider {
  getTracer(name: string): { startSpan(name: string, options: object, context?: TraceContext): Span };
  getDelegate?(): Provider;
}

/** The global through which all copies of `@opentelemetry/api` 1.x share the registered SDK. */
interface OpenTelemetry {
  trace?: TracerProvider;
  metrics?: Provider;
  context?: { active(): TraceContext; with<T>(context: unknown, callback: () => T): T };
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

export function openTelemetry(): OpenTelemetry {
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
