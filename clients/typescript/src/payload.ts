// Converts the start of an attempt to the arguments of its handler.

import { type Codec, decode, decodeResult } from "./codec.js";
import type { Input } from "./context.js";
import type { Failure } from "./definition.js";
import { Fail, messageOf, TaskFailed } from "./errors.js";
import { clip, type Json } from "./json.js";
import type { Payload, Start, TaskResult } from "./protocol.js";

const PAYLOAD_SHAPE = '{"args": [...], "kwargs": {...}}';

export function parsePayload(text: string, codec: Codec | undefined): Payload {
  const payload = JSON.parse(text || "{}") as Payload | null;
  if (
    typeof payload !== "object" ||
    payload === null ||
    Array.isArray(payload) ||
    !Array.isArray(payload.args ?? [])
  ) {
    throw new TypeError(`the payload must have the form ${PAYLOAD_SHAPE}`);
  }
  if (payload.args === undefined && payload.kwargs === undefined) {
    const key = Object.keys(payload).find((name) => !["pass", "traceparent", "headers"].includes(name));
    if (key !== undefined) {
      throw new TypeError(
        `the payload must have the form ${PAYLOAD_SHAPE}, but it has the key ${JSON.stringify(clip(key, 40))}`,
      );
    }
  }
  const { args, kwargs, pass, traceparent, headers } = payload;
  return {
    args: decode(args, codec) as Payload["args"],
    kwargs: decode(kwargs, codec) as Payload["kwargs"],
    pass,
    headers: headers && typeof headers === "object" && !Array.isArray(headers) ? headers : undefined,
    traceparent: typeof traceparent === "string" ? traceparent : undefined,
  };
}

export function argumentsOf(payload: Payload, start: Start, codec: Codec | undefined): unknown[] {
  const args = payload.args ?? [];
  if (payload.pass) {
    const results = (start.inputs ?? []).map((task) => inputOf(task, codec).result);
    if (payload.pass === "result" && results.length !== 1) {
      throw new Error(`expected the result of one task, but received ${results.length}`);
    }
    args.unshift(payload.pass === "result" ? results[0] : results);
  }
  if (payload.kwargs && Object.keys(payload.kwargs).length > 0) args.push(payload.kwargs);
  return args;
}

export function inputOf(
  { id, state, result, error, unavailable }: TaskResult,
  codec: Codec | undefined,
): Input {
  if (unavailable === "too_large")
    throw new Fail(`the result of task ${id} is not available: the inputs of a task are limited to 1 GiB`);
  if (unavailable === "lost") throw new Fail(error?.message);
  if (unavailable) throw new Fail(`the result of task ${id} is not available (${unavailable})`);
  if (state !== "succeeded") return { state, result: null, error: new TaskFailed(id, state, error) };
  try {
    return { state, result: decodeResult(id, result, codec) as Json, error: undefined };
  } catch (error) {
    throw new Fail(error instanceof SyntaxError ? `the result of task ${id} is not JSON` : messageOf(error));
  }
}

export function failureOf({ args = [], kwargs = {}, headers = {} }: Payload, { failure }: Start): Failure {
  if (!failure) throw new Error("only the cluster can submit a failure callback");
  const { id, state, error } = failure;
  return { id, state, error: new TaskFailed(id, state, error), args, kwargs, headers };
}

/** Returns the trace context of a payload that may be invalid. */
export function traceparentOf(text: string): string | undefined {
  try {
    const { traceparent } = JSON.parse(text) as { traceparent?: unknown };
    return typeof traceparent === "string" ? traceparent : undefined;
  } catch {
    return undefined;
  }
}
