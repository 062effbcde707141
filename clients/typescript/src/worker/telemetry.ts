// Exports the telemetry that a handler process has buffered, before the process exits or is killed.

import { setTimeout as sleep } from "node:timers/promises";

import { flushSentry } from "../sentry.js";
import { openTelemetry, type Provider } from "../trace.js";

/** Bounds the delay that an unreachable collector causes. It is shorter than the default of `--kill-grace`. */
const FLUSH_MS = 1500;
/** Attempts that are stopped together share one export. */
const COALESCE_MS = 50;

/** The global of `@opentelemetry/api-logs`, which returns the provider for a version of that API. */
const LOGS = Symbol.for("io.opentelemetry.js.api.logs");
const LOGS_VERSION = 1;

let isScheduled = false;

/** Never rejects. */
export async function flushTelemetry(): Promise<void> {
  const { trace, metrics } = openTelemetry();
  const logs = (globalThis as { [LOGS]?: (version: number) => Provider })[LOGS];
  const providers = [trace?.getDelegate?.(), metrics, logs?.(LOGS_VERSION)];
  const exported = Promise.allSettled(providers.map(async (provider) => provider?.forceFlush?.()));
  await Promise.allSettled([flushSentry(), Promise.race([exported, sleep(FLUSH_MS)])]);
}

export function flushTelemetrySoon(): void {
  if (isScheduled) return;
  isScheduled = true;
  setTimeout(() => {
    isScheduled = false;
    void flushTelemetry();
  }, COALESCE_MS);
}
