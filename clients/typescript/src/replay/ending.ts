// Derives the outcome or the restart of a decision from the way in which the function has ended.

import { Fail, LimitExceeded } from "../errors.js";
import type { FailedOutcome } from "../protocol.js";
import type { Audit } from "./audit.js";
import type { Branch } from "./branch.js";
import type { Branches } from "./branches.js";
import type { Failures } from "./failures.js";
import type { Unwinding } from "./restart.js";
import type { Timeline } from "./timeline.js";
import type { Waits } from "./waits.js";

/** The state of a replay that has stopped. */
interface State {
  readonly timeline: Timeline;
  readonly audit: Audit;
  readonly branches: Branches;
  readonly waits: Waits;
  readonly failures: Failures;
  readonly required: ReadonlySet<string>;
}

/** Returns the unhandled error of a branch if the app is strict, and otherwise logs it. */
export function findBranchError(
  { audit, branches, failures }: State,
  succeeds: boolean,
): { error: unknown } | undefined {
  for (const error of branches.unhandledErrors()) {
    // The function can still await a branch that has failed without a bug.
    const isExpected = error instanceof Fail || error instanceof LimitExceeded;
    if (failures.has(error) || (isExpected && !succeeds)) continue;
    try {
      audit.reportUnhandled(error);
    } catch {
      return { error };
    }
  }
  return undefined;
}

/** Returns the outcome for an error that fails the workflow. Throws one that suspends it. */
export function failedOutcome(state: State, error: unknown, hasThrown: boolean): FailedOutcome {
  const outcome = state.failures.outcomeOf(error);
  state.audit.noteEffect("fails", () => error);
  if (hasThrown) state.audit.checkPath();
  return { ...outcome, unhandled: unhandledSteps(state) };
}

/** Checks a return or a restart. Throws the error that suspends the workflow. */
export function auditSuccess(state: State, restarts: boolean): void {
  const { audit, waits } = state;
  audit.noteEffect(restarts ? "restarts" : "returns", () => undefined);
  audit.checkPath();
  const handlers = waits.ofHandlers();
  audit.checkMessages(readersOfMessages(state), handlers, restarts);
  audit.checkHandlers(handlers, restarts);
  reportIgnoredFailures(state);
}

/** Warns about the `finally` blocks that a restart may skip, because the function has not exited. */
export function reportSkippedBlocks({ audit }: State, unwinding: Unwinding, unwinds: boolean): void {
  if (unwinds) audit.reportNotUnwound("return the restart from the workflow function");
  else if (unwinding.isAwaited || unwinding.activeCode().length > 0)
    audit.reportNotUnwound('write `return flow.restart(...)`, and use the edition "0.6"');
}

/** Returns the signals that code has received, other than as the loser of a race that has started no task since. */
export function readSignals({ timeline, waits }: State): string[] {
  const isRead = (name: string): boolean =>
    waits
      .readersOf(name)
      .some((reader) => reader.subscriptions.length > 0 && (!reader.isLoser || reader.hasCausedTask()));
  return timeline.finished.flatMap(({ name, kind, state }) =>
    kind === "signal" && state !== "timed_out" && isRead(name) ? name : [],
  );
}

/** Returns the failed steps after whose errors the function has requested nothing, except for the losers of races. */
function unhandledSteps({ timeline, branches, waits, required }: State): string[] {
  const isUnhandled = (name: string): boolean => {
    const readers = waits.readersOf(name);
    if (readers.length === 0) return required.has(name);
    const isHandled = readers.some((reader) => reader.requestsBeforeHandling() < branches.requests);
    return !isHandled && readers.some((reader) => !reader.isLoser);
  };
  return timeline.finished.flatMap(({ name, state }) =>
    state !== "succeeded" && isUnhandled(name) ? name : [],
  );
}

/** Returns the promises that have received each message, by the name of its step. */
function readersOfMessages({ timeline, waits }: State): Map<string, readonly Branch[]> {
  const received = timeline.finished.filter(({ name }) => timeline.hasMessage(name));
  return new Map(received.map(({ name }) => [name, waits.readersOf(name)]));
}

function reportIgnoredFailures({ timeline, audit, branches, failures, required }: State): void {
  const ignored = failures.ignoredSteps(required, branches.unhandledErrors());
  for (const { name, state } of timeline.finished)
    if (state !== "succeeded" && ignored.has(name)) audit.reportIgnored(name);
}
