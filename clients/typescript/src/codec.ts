// Converts arguments and results. Only values that are not JSON pass through the codec, so adding a codec changes nothing for
// stored tasks and for other languages.

import { types } from "node:util";

import { describeError, TaskdError } from "./errors.js";
import { encode, NoStorage, TooLarge } from "./json.js";
import { isLarge, LARGE_BYTES_MAX } from "./reference.js";

/** Converts values to JSON values and back. The default export of superjson has this interface. */
export interface Codec {
  serialize(value: unknown): unknown;
  deserialize(json: unknown): unknown;
}

/** The only key of an object that contains the output of a codec. */
const TAG = "$codec";
/** The only key of a result that has no JSON form. Its value is the reason. The Python SDK uses the same key. */
export const UNSERIALIZABLE = "$unserializable";

/** @internal */
export function encodeArguments(args: unknown[], name: string, codec: Codec | undefined): string {
  const values = codec ? Array.from(args, (value) => wrap(value, codec)) : args;
  return encode(values, name, LARGE_BYTES_MAX);
}

/**
 * Serializes a signal or a value of a workflow.
 *
 * @internal
 */
export function encodeValue(
  value: unknown,
  name: string,
  bytesMax: number,
  codec: Codec | undefined,
): string {
  return encode(codec ? wrap(value ?? null, codec) : (value ?? null), name, bytesMax);
}

/**
 * Serializes a result. The handler's work is done, so a value that is not JSON is converted instead of rejected.
 *
 * @throws RangeError if the result is too large.
 * @internal
 */
export function encodeResult(
  result: unknown,
  codec: Codec | undefined,
  mayBeLarge: boolean,
): string | undefined {
  if (result === undefined) return undefined;
  const text = serializeResult(result, codec);
  if (!mayBeLarge && isLarge(text)) throw new NoStorage("result");
  return text;
}

function serializeResult(result: unknown, codec: Codec | undefined): string {
  let value: unknown = result;
  try {
    if (codec) value = wrap(result, codec);
    return encode(value, "result", LARGE_BYTES_MAX);
  } catch (error) {
    if (error instanceof TooLarge) throw error;
  }
  try {
    return encode(approximate(value), "result", LARGE_BYTES_MAX);
  } catch (error) {
    if (error instanceof TooLarge) throw error;
    return JSON.stringify({ [UNSERIALIZABLE]: describeError(error).message });
  }
}

/** @internal */
export function decodeResult(id: string, text: string | undefined, codec: Codec | undefined): unknown {
  const json: unknown = JSON.parse(text ?? "null");
  const reason = unserializableReason(json);
  if (reason !== undefined)
    throw new TaskdError(`task ${id} succeeded, but its result could not be stored: ${reason}`);
  return decode(json, codec);
}

/**
 * Returns the reason why a result had no JSON form, if `json` stands for such a result.
 *
 * @internal
 */
export function unserializableReason(json: unknown): string | undefined {
  if (typeof json !== "object" || json === null || !(UNSERIALIZABLE in json)) return undefined;
  return Object.keys(json).length === 1 ? String(json[UNSERIALIZABLE]) : undefined;
}

/**
 * Restores the values that a codec has converted. They can be nested, for example in the result of a job.
 *
 * @internal
 */
export function decode(json: unknown, codec: Codec | undefined): unknown {
  if (!codec || typeof json !== "object" || json === null) return json;
  if (Array.isArray(json)) return json.map((item) => decode(item, codec));
  const entries = Object.entries(json);
  if (entries.length === 1 && TAG in json) return codec.deserialize(json[TAG]);
  return Object.fromEntries(entries.map(([key, item]) => [key, decode(item, codec)]));
}

function wrap(value: unknown, codec: Codec): unknown {
  try {
    // Data that contains the tag must not be mistaken for the output of the codec.
    if (!encode(value, "value", LARGE_BYTES_MAX).includes(`"${TAG}":`)) return value;
  } catch (error) {
    if (error instanceof TooLarge) return value;
  }
  return { [TAG]: codec.serialize(value) };
}

/** Converts a value like `JSON.stringify`, but keeps the content of a BigInt, a Map or a Set. */
function approximate(value: unknown): unknown {
  let count = 0;
  const text = JSON.stringify(value, (_, item: unknown) => {
    // Each value and its separator take at least two bytes.
    if (++count > LARGE_BYTES_MAX / 2) throw new TooLarge("result", LARGE_BYTES_MAX);
    if (typeof item === "bigint") return String(item);
    if (typeof item === "string") return item.replace(/\p{Surrogate}/gu, "\ufffd");
    return types.isMap(item) || types.isSet(item) ? [...item] : item;
  });
  return JSON.parse(text ?? "null");
}
