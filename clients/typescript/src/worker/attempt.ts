// The supervisor's record of an attempt, and the end that follows from it.

import { clip, tail } from "../json.js";
import { traceparentOf } from "../payload.js";
import { type End, LOG_BYTES_MAX, type Outcome, type Start, type StopReason } from "../protocol.js";
import type { LostSpan } from "../span.js";
import type { Timeouts } from "./timeouts.js";

const OLD_PROCESS_DELAY_MS = 1000;

export interface Attempt {
  start: Start;
  startedMs?: number;
  /** Identifies a started attempt in a `Snapshot`. */
  ticket?: number;
  checkpoint?: string;
  log?: string;
  stop?: StopReason;
  /** True once the handler has settled or its signal is aborted, either of which ends its span. */
  hasSpanEnded?: boolean;
  /** Set if the event loop was blocked when a time limit expired. `stack` is missing while native code blocks it. */
  blocked?: { by: "itself" | "other" | "unknown"; stack?: string };
  /** True while only the work that the handler left behind in its process is running. */
  hasLeftovers?: boolean;
  /** The final outcome of an attempt that only waits for the work that its handler left behind. */
  held?: Outcome;
  /** True if a held attempt waits for the termination of its process. */
  awaitsExit?: boolean;
  /** The end of the grace period, according to `performance.now`. */
  killAt?: number;
  /** True once the process has begun a download for the attempt. */
  hasDownloads?: boolean;
  timeouts?: Timeouts | undefined;
  /** Functions that cancel the attempt's timers. */
  timers: Partial<Record<"probe" | "kill" | "hold", () => void>>;
}

/** Returns the end of an attempt that needs a process with a newer version of the SDK. */
export function declineReferences({ attempt }: Start): End {
  const error = { message: "the task has large values, which require the app to use taskd-worker 0.7" };
  return { attempt, outcome: "declined", retry_after_ms: OLD_PROCESS_DELAY_MS, error };
}

export function isTimeout(outcome: Outcome["outcome"]): boolean {
  return outcome === "timed_out" || outcome === "no_progress";
}

export function isFailure({ outcome, snoozed }: Outcome): boolean {
  return (outcome === "failed" && !snoozed) || outcome === "lost" || isTimeout(outcome);
}

/** A 0.3 node reports neither field, so any of its tasks may hold a lock. */
export function mayBeLocked(start: Start): boolean {
  return start.locked ?? start.isolate === undefined;
}

/** Returns true if work that a handler left behind could overlap with a retry, or with the next holder of a lock. */
export function mayOverlap(start: Start, { outcome, permanent, snoozed }: Outcome): boolean {
  const isFinalFailure = outcome === "failed" && !snoozed && (permanent || start.retries_left === 0);
  return outcome === "succeeded" || isFinalFailure ? mayBeLocked(start) : outcome !== "declined";
}

/** Returns true if a kill cannot interrupt a task that must not be repeated. A 0.3 node does not reveal which tasks those are. */
export function survivesKill({ start, hasLeftovers, held }: Attempt): boolean {
  return start.isolate === false || hasLeftovers === true || held !== undefined;
}

/** `natural` is the outcome of the handler, or the one that follows from the death of its process. */
export function endOf(attempt: Attempt, natural: Outcome): End {
  const outcome = outcomeOf(attempt, natural);
  // Spreading `outcome` would be several times slower.
  return {
    attempt: attempt.start.attempt,
    outcome: outcome.outcome,
    result: outcome.result,
    decision: outcome.decision,
    error: outcome.error,
    permanent: outcome.permanent,
    retry_after_ms: outcome.retry_after_ms,
    snoozed: outcome.snoozed,
    isolate: outcome.isolate,
    log: attempt.log && isFailure(outcome) ? tail(attempt.log, LOG_BYTES_MAX) : undefined,
    checkpoint: attempt.checkpoint,
    started_ms: attempt.startedMs,
    output: undefined,
  };
}

/** Retains the end of an attempt's log, in case the attempt fails. */
export function noteLog(attempt: Attempt, text: string): void {
  // A slice of a large text would keep all of it in memory.
  const last = text.length > LOG_BYTES_MAX ? tail(text, LOG_BYTES_MAX) : text;
  attempt.log = ((attempt.log ?? "") + last).slice(-LOG_BYTES_MAX);
}

/** Returns the lines with which the live log of a failed attempt ends. */
export function failureLines(end: End): string | undefined {
  const details = isFailure(end) && (end.error?.traceback || end.error?.message);
  if (!details) return undefined;
  return `${end.log && !end.log.endsWith("\n") ? "\n" : ""}${details}\n`;
}

/** Describes the span of an attempt whose process has died, unless that process has ended it. */
export function lostSpanOf(record: Attempt, natural: Outcome): LostSpan | undefined {
  const { start, startedMs, hasSpanEnded } = record;
  if (startedMs === undefined || hasSpanEnded) return undefined;
  const { kind, attempt, payload } = start;
  const { outcome, error } = outcomeOf(record, natural);
  return {
    kind,
    attempt,
    traceparent: traceparentOf(payload),
    startedMs,
    endedMs: Date.now(),
    outcome,
    error,
  };
}

export function outcomeOf(attempt: Attempt, natural: Outcome): Outcome {
  const { startedMs, stop, blocked, held } = attempt;
  if (held) return held;
  if (startedMs === undefined) return outcomeBeforeStart(attempt, natural);
  if (!stop) return natural;
  // A handler that was told to stop may have returned early, so its result does not count.
  if (!blocked) return { outcome: stop, isolate: natural.isolate };
  if (blocked.by !== "itself") {
    const message = "the time limit expired while the event loop of a shared process was blocked";
    return { outcome: "released", isolate: true, error: { message } };
  }
  if (!blocked.stack) return { outcome: stop, isolate: true };
  const message = "the time limit expired while the handler blocked the event loop";
  return {
    outcome: stop,
    isolate: true,
    error: { message, traceback: clip(`${message}\n${blocked.stack}`, 4096) },
  };
}

function outcomeBeforeStart({ stop, hasDownloads }: Attempt, natural: Outcome): Outcome {
  if (stop || !hasDownloads) return { outcome: "declined" };
  // The download has failed.
  if (natural.outcome === "failed" || natural.outcome === "declined") return natural;
  // The values may have exhausted the memory of the process. Declining would repeat that without a limit.
  return natural.isolate ? { ...natural, outcome: "released" } : { outcome: "declined" };
}
