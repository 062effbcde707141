// Logs failed attempts, and retains what later attempts and Sentry need to know about them.

import type { End, Start } from "../protocol.js";
import type { Incident } from "../sentry.js";
import { DOWNLOAD_FAILED } from "../storage.js";
import { isFailure } from "./attempt.js";
import { isLogged, log } from "./log.js";

/** More than the attempts that a worker can hold. The oldest suspect is dropped first. */
const SUSPECTS_MAX = 10_000;
/** Bounds the incidents that accumulate while no handler process is ready. */
const INCIDENTS_MAX = 100;

export class Failures {
  /** The timeouts and crashes that have yet to be passed to a handler process, because only those have a Sentry client. */
  readonly incidents: Incident[] = [];
  /** The tasks to isolate. */
  readonly #suspects = new Set<string>();

  /** Replaces `start.isolate` for a 0.3 node. */
  isSuspect({ attempt }: Start): boolean {
    return this.#suspects.has(attempt.task);
  }

  record(key: string, end: End, { kind, attempt }: Start): void {
    const { outcome, error } = end;
    if (isLogged("debug")) log("debug", `${kind} ${key}: ${end.snoozed ? "snoozed" : outcome}`);
    if (end.isolate && this.#suspects.add(attempt.task).size > SUSPECTS_MAX)
      this.#suspects.delete(this.#suspects.keys().next().value as string);
    if (outcome === "declined" && error?.type === DOWNLOAD_FAILED)
      log("warning", `${kind} ${key} is postponed: ${error.message}`);
    if (!isFailure(end)) return;
    const details =
      error?.type === "Retry" ? `Retry: ${error.message}` : (error?.traceback ?? error?.message);
    log("warning", `${kind} ${key} failed: ${details ?? outcome}`);
    if (outcome !== "failed" && this.incidents.length < INCIDENTS_MAX)
      this.incidents.push({ kind, attempt, outcome, error });
  }
}
