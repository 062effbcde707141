// Runs one attempt. Handler processes and the test mode share this code.

import { type Client, isFinal } from "./backend.js";
import { type Codec, encodeResult } from "./codec.js";
import { type Context, currentAttempt, detached } from "./context.js";
import { decide } from "./decide.js";
import { type Definition, isRetryable } from "./definition.js";
import type { Defaults } from "./edition.js";
import { describeError, Fail, messageOf, Retry, Snooze } from "./errors.js";
import { encode, type Json, shorten } from "./json.js";
import { argumentsOf, failureOf, inputOf, parsePayload, traceparentOf } from "./payload.js";
import {
  CHECKPOINT_BYTES_MAX,
  type Decision,
  type Outcome,
  type Payload,
  type RemoteError,
  type Report,
  type Start,
  type StopReason,
} from "./protocol.js";
import { warnOnce } from "./replay/output.js";
import { CheckComplete } from "./replay/replay.js";
import { decodingProblem } from "./replay/results.js";
import type { Parking } from "./runtime.js";
import { captureError, hasSentry, withScope } from "./sentry.js";
import { AttemptSpan, hasTracer, recordLostSpan } from "./span.js";
import { DownloadFailed, type Storage } from "./storage.js";
import { withTraceparent } from "./trace.js";

export type AroundHook = (context: Context, run: () => Promise<unknown>) => unknown;

/** The connection between an attempt and the worker that runs it. */
export interface Controls {
  readonly signal: AbortSignal;
  /** Equals `signal.aborted`, without the cost of creating the signal. */
  readonly isAborted?: boolean;
  report(report: Report): void;
  /** Appends text to the attempt's stream. An older worker does not have this method. */
  write?: ((text: string) => void) | undefined;
  /** Registers the function that is called before the signal is aborted. */
  onStop?(listener: (reason: StopReason) => void): void;
  /** Set if the outcome can contain large values. An older worker does not set it. */
  readonly storage?: Storage | undefined;
}

/**
 * The parts of an app that all of its attempts use.
 *
 * @internal
 */
interface Environment {
  readonly client: Client;
  readonly hooks: { readonly list: readonly AroundHook[] };
  readonly defaults: Defaults;
}

/**
 * Runs the hooks and the handler. Resolves when all of them have settled, and never rejects.
 *
 * @internal
 */
export function execute(
  definition: Definition,
  { client, hooks: { list: hooks }, defaults }: Environment,
  start: Start,
  controls: Controls,
  parking?: Parking,
): Promise<Outcome> {
  const { kind, handler, retryOn, version } = definition;
  const { codec } = client;
  let payload: Payload, args: unknown[], checkpoint: Json | undefined;
  try {
    if (version && !start.workflow)
      throw new Error(`${kind} is a workflow, but was submitted without the option workflow`);
    payload = parsePayload(start.payload, codec);
    args = definition.isCallback ? [failureOf(payload, start)] : argumentsOf(payload, start, codec);
    checkpoint = start.checkpoint ? (JSON.parse(start.checkpoint) as Json) : undefined;
  } catch (error) {
    withScope(start, () => captureError(error));
    const message = shorten(`invalid input: ${messageOf(error)}`, 512);
    if (defaults.spans) {
      const now = Date.now();
      const times = { startedMs: now, endedMs: now };
      const traceparent = traceparentOf(start.payload);
      recordLostSpan({ ...start, ...times, traceparent, outcome: "failed", error: { message } });
    }
    // An earlier decision could read the input, so a deployment has broken the codec.
    const permanent = start.workflow?.version === undefined;
    return Promise.resolve({ outcome: "failed", permanent, error: { message } });
  }

  const { traceparent } = payload;
  let created: Context | undefined;
  const context = (): Context => (created ??= createContext(start, payload, codec, checkpoint, controls));
  const invoke = version
    ? () => decide({ definition, client, defaults, start, args, parking, storage: controls.storage })
    : () => handler(...args);
  const call = hooks.length === 0 ? invoke : () => callHooks(hooks, context(), invoke);
  const callInSpan = (): Promise<unknown> => {
    const span = new AttemptSpan(start);
    controls.onStop?.((reason) => span.stop(reason));
    return span.aroundHooks(() => callHooks(hooks, context(), () => span.aroundHandler(invoke)));
  };

  const run = async (): Promise<Outcome> => {
    let hasReturned = false;
    try {
      const result = await (defaults.spans && hasTracer() ? callInSpan() : call());
      if (version) return { outcome: "succeeded", decision: result as Decision };
      hasReturned = true;
      const text = encodeResult(result, codec, controls.storage !== undefined);
      if (defaults.validatesResults) checkStepResult(start, text, codec);
      return { outcome: "succeeded", result: text };
    } catch (error) {
      if (error instanceof DownloadFailed && error.isTemporary) return error.outcomeFor(start);
      const failed = { outcome: "failed", error: describeError(error) } as const;
      if (error instanceof Snooze) return { ...failed, snoozed: true, retry_after_ms: error.afterMs };
      const isRetry = error instanceof Retry;
      const permanent = hasReturned || error instanceof Fail || !(isRetry || isRetryable(definition, error));
      const isExpected = (isRetry || retryOn) && !permanent && start.retries_left > 0;
      // The supervisor reports timeouts, because the handler may never settle.
      if (!isExpected && !(controls.isAborted ?? controls.signal.aborted))
        detached(() => captureError(error));
      return { ...failed, permanent, retry_after_ms: isRetry ? error.afterMs : undefined };
    }
  };
  return currentAttempt.run(
    { start, traceparent, context },
    withTraceparent<Promise<Outcome>>,
    traceparent,
    // Each frame makes the errors of the handler more expensive.
    hasSentry() ? () => withScope(start, run) : run,
  );
}

/**
 * Replays a workflow without hooks or other effects. Resolves to the error that would suspend it, if any.
 *
 * @internal
 */
export async function checkReplay(
  definition: Definition,
  { client, defaults }: Environment,
  start: Start,
  storage: Storage | undefined,
): Promise<RemoteError | undefined> {
  if (!start.workflow) throw new Error(`the response for ${definition.kind} has no history`);
  try {
    const payload = parsePayload(start.payload, client.codec);
    // The function can depend on results that do not exist yet.
    if (start.inputs?.some(({ state }) => !isFinal(state))) return undefined;
    const args = argumentsOf(payload, start, client.codec);
    const controls = { signal: new AbortController().signal, report: () => undefined };
    const context = createContext(start, payload, client.codec, undefined, controls);
    const attempt = { start, traceparent: payload.traceparent, context: () => context };
    const request = { definition, client, defaults, start, args, storage, isCheck: true };
    await currentAttempt.run(attempt, decide, request);
    return undefined;
  } catch (error) {
    return error instanceof CheckComplete ? undefined : describeError(error);
  }
}

/** Fails the step of a workflow that could not decode its result. A retry would repeat the step's effect. */
function checkStepResult({ kind, step }: Start, text: string | undefined, codec: Codec | undefined): void {
  if (step?.workflow === undefined || step.undoes !== undefined) return;
  const problem = decodingProblem(text, codec);
  if (problem)
    throw new Fail(`the task ${kind} returned a result that its workflow cannot decode: ${problem}`);
}

/** Calls `handler` inside the hooks, of which the first is the outermost. */
async function callHooks(
  [hook, ...others]: readonly AroundHook[],
  context: Context,
  handler: () => unknown,
): Promise<unknown> {
  if (!hook) return handler();
  let inner: Promise<unknown> | undefined;
  const run = (): Promise<unknown> => {
    inner ??= callHooks(others, context, handler);
    // The rejection is handled below, even if the hook does not await it.
    inner.catch(() => undefined);
    return inner;
  };
  try {
    await hook(context, run);
  } catch (error) {
    // The attempt must not end while its handler is running.
    await Promise.allSettled([inner]);
    throw error;
  }
  if (!inner) throw new Error("an aroundTask hook returned without calling run()");
  return inner;
}

function createContext(
  start: Start,
  { traceparent, headers = {} }: Payload,
  codec: Codec | undefined,
  checkpoint: Json | undefined,
  controls: Controls,
): Context {
  const { origin, nominal, step, inputs = [] } = start;
  return {
    id: start.attempt.task,
    kind: start.kind,
    attempt: start.attempt.number,
    retriesLeft: start.retries_left,
    token: start.token,
    traceparent,
    headers,
    origin: origin && {
      schedule: origin.schedule,
      tick: new Date(origin.tick_ms),
      triggered: origin.triggered ?? false,
    },
    nominalTime: nominal && {
      date: nominal.local_time.slice(0, 10),
      localTime: nominal.local_time,
      zone: nominal.zone,
    },
    step: step && { run: step.run, job: step.job ?? step.workflow ?? "", name: step.step, index: step.index },
    get inputs() {
      return inputs.map((task) => inputOf(task, codec));
    },
    get signal() {
      return controls.signal;
    },
    get checkpoint() {
      return checkpoint;
    },
    progress(percent, message) {
      if (percent !== undefined && !(percent >= 0 && percent <= 100)) {
        throw new RangeError(`percent must be a number from 0 to 100, not ${percent}`);
      }
      controls.report({
        percent: percent === undefined ? undefined : Math.floor(percent),
        message: message === undefined ? undefined : shorten(String(message), 256),
      });
    },
    saveCheckpoint(value) {
      const text = encode(value, "checkpoint", CHECKPOINT_BYTES_MAX);
      checkpoint = JSON.parse(text) as Json;
      controls.report({ checkpoint: text });
    },
    write(text) {
      if (start.workflow)
        throw new Error(
          "a workflow function cannot write to a stream, because it is replayed: write from a step",
        );
      if (typeof text !== "string") throw new TypeError(`write expects a string, not ${typeof text}`);
      if (controls.write) controls.write(text);
      else warnOnce("streams are discarded until the worker is restarted with taskd-worker 0.7");
    },
  };
}
