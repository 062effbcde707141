// Decodes the results of steps, and describes those that a workflow cannot decode.

import { type Codec, decode, decodeResult, UNSERIALIZABLE, unserializableReason } from "../codec.js";
import { describeError, Fail } from "../errors.js";
import { shorten } from "../json.js";
import type { StepRecord } from "../protocol.js";
import type { Replay } from "./replay.js";

const MESSAGE_BYTES_MAX = 512;

/** The kinds of the steps that a forced retry does not repeat. */
const EVENT_KINDS = ["signal", "message"];

/** Returns the JSON result of a delivered step, or throws its error. `text` replaces a reference. */
export function parseResult(replay: Replay, step: StepRecord, text = step.result): unknown {
  const { id, name, state, unavailable } = step;
  if (state !== "succeeded") throw replay.failures.create(step, replay.timeline.topicOf(name));
  if (unavailable)
    replay.abort(
      new Fail(`the result of the step ${JSON.stringify(name)} is not available (${unavailable})`),
    );
  try {
    return decodeResult(id, text, undefined);
  } catch (error) {
    // Released programs can catch this error.
    replay.failures.explain(error, undecodableResult(step, replay.id, error));
    throw error;
  }
}

/** Applies the codec to the JSON result of a step of the workflow `run`. */
export function applyCodec(run: string, step: StepRecord, json: unknown, codec: Codec | undefined): unknown {
  try {
    return decode(json, codec);
  } catch (error) {
    if (error instanceof Fail) throw error;
    throw undecodableResult(step, run, error);
  }
}

/** Returns the reason why a workflow could not decode a result, if any. A missing result means `null`. */
export function decodingProblem(text: string | undefined, codec: Codec | undefined): string | undefined {
  if (text === undefined || (!codec && !text.includes(UNSERIALIZABLE))) return undefined;
  try {
    const json: unknown = JSON.parse(text);
    const reason = unserializableReason(json);
    if (reason !== undefined) return `it has no JSON form: ${reason}`;
    decode(json, codec);
    return undefined;
  } catch (error) {
    return `the codec rejects it: ${describeError(error).message}`;
  }
}

/** Returns the error that suspends a workflow whose code cannot decode a recorded result. */
function undecodableResult({ name, kind }: StepRecord, run: string, cause: unknown): Error {
  const subject = `cannot decode the result of the step ${JSON.stringify(name)}`;
  const from = `--from${name.startsWith("-") ? "=" : " "}${shellQuoted(name)}`;
  const hint = EVENT_KINDS.includes(kind)
    ? "deploy code that accepts it"
    : `deploy code that accepts it, or repeat the step and all later ones (--dry-run lists them) with \`taskd task retry --force ${from} ${run}\``;
  // The cluster cuts off the end of a long message.
  const room = MESSAGE_BYTES_MAX - Buffer.byteLength(`${subject} (): ${hint}`);
  const reason = shorten(describeError(cause).message, Math.max(room, 16));
  return new Error(`${subject} (${reason}): ${hint}`, { cause });
}

function shellQuoted(text: string): string {
  return /^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}
