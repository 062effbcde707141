// Reports failures to Sentry if the application has initialized it. The SDK is found through the global that its packages share
// since version 8, because importing it could load another copy than the application's.

import type { AttemptId, RemoteError } from "./protocol.js";

const FLUSH_MS = 2000;

interface Scope {
  getClient(): { flush(timeoutMs: number): PromiseLike<boolean> } | undefined;
  setTags(tags: Record<string, string | number>): unknown;
  setTransactionName(name: string): unknown;
  captureException(error: unknown, hint: object): unknown;
}

interface ContextStrategy {
  getCurrentScope(): Scope;
  withIsolationScope<T>(callback: (scope: Scope) => T): T;
}

type Carrier = { version?: string } & Record<string, { acs?: ContextStrategy } | undefined>;

/** An attempt that timed out or whose process died. */
export interface Incident {
  kind: string;
  attempt: AttemptId;
  outcome: string;
  error: RemoteError | undefined;
}

function strategy(): ContextStrategy | undefined {
  const carrier = (globalThis as { __SENTRY__?: Carrier }).__SENTRY__;
  const found = carrier?.[carrier.version ?? ""]?.acs;
  return typeof found?.withIsolationScope === "function" ? found : undefined;
}

export function hasSentry(): boolean {
  return strategy() !== undefined;
}

/** Calls `callback` in a new scope, so that attempts share no user, tags or breadcrumbs. */
export function withScope<T>({ kind, attempt }: Pick<Incident, "kind" | "attempt">, callback: () => T): T {
  const sentry = strategy();
  if (!sentry) return callback();
  return sentry.withIsolationScope((scope) => {
    scope.setTags({ "taskd.kind": kind, "taskd.task": attempt.task, "taskd.attempt": attempt.number });
    scope.setTransactionName(kind);
    return callback();
  });
}

export function captureError(error: unknown, fingerprint?: string[]): void {
  const hint = { mechanism: { type: "taskd", handled: false }, captureContext: { fingerprint } };
  try {
    strategy()?.getCurrentScope().captureException(error, hint);
  } catch {
    // A failure to report must not change the outcome of the attempt.
  }
}

export function captureIncident(incident: Incident): void {
  const { kind, outcome, error: cause } = incident;
  const error = new Error(`${kind}: ${cause?.message ?? outcome}`);
  error.name = outcome === "lost" ? "TaskLost" : "TimeoutError";
  error.stack = cause?.traceback ?? "";
  withScope(incident, () => captureError(error, [kind, outcome]));
}

export async function flushSentry(): Promise<void> {
  await strategy()?.getCurrentScope().getClient()?.flush(FLUSH_MS);
}
