// The errors for results that a workflow cannot decode.

import { type Codec, decode, UNSERIALIZABLE, unserializableReason } from "../codec.js";
import { describeError } from "../errors.js";
import { shorten } from "../json.js";
import type { StepRecord } from "../protocol.js";

const MESSAGE_BYTES_MAX = 512;

/** The kinds of the steps that a forced retry does not repeat. */
const EVENT_KINDS = ["signal", "message"];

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
export function undecodableResult({ name, kind }: StepRecord, run: string, cause: unknown): Error {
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
