import { PAYLOAD_BYTES_MAX } from "./protocol.js";

/** A value that can be an argument, a result or a checkpoint. */
export type Json = null | boolean | number | string | Json[] | { [key: string]: Json };

/** Keeps values within the recursion limits of JSON parsers in other languages. */
const DEPTH_MAX = 100;

/**
 * A text is flattened in pieces of this length, because each concatenation costs far more memory than a
 * number.
 */
const PIECE_LENGTH = 64 * 1024;

export const STORAGE_HINT = "larger values require shared storage: set archive.url on every node";

const LONE_SURROGATE = /\p{Surrogate}/u;
const IDENTIFIER = /^[A-Za-z_$][\w$]*$/;

/** An exceeded limit of the cluster. */
export class OverLimit extends RangeError {}

export class TooLarge extends OverLimit {
  constructor(
    name: string,
    bytesMax: number,
    hint = "store large data elsewhere and pass its location",
    options?: ErrorOptions,
  ) {
    super(`${name} exceeds the limit of ${bytesMax} bytes: ${hint}`, options);
  }
}

/** A payload or a result that only a cluster with storage accepts. `cause` is the error of its upload. */
export class NoStorage extends TooLarge {
  constructor(name: string, options?: { cause: unknown }) {
    const { status = 400, message } = (options?.cause ?? {}) as { status?: number; message?: string };
    // Any other response has more to report, such as a pending upgrade.
    const response = status === 400 ? "" : `; ${message}`;
    super(name, PAYLOAD_BYTES_MAX, STORAGE_HINT + response, options);
  }
}

/**
 * Serializes a value, and rejects everything that `JSON.stringify` would drop or convert.
 *
 * @param name The name of the value, which starts the path in error messages.
 * @throws TypeError if the value is not JSON, or RangeError if the text exceeds `bytesMax`.
 */
export function encode(value: unknown, name: string, bytesMax: number): string {
  const path: (string | number)[] = [];
  const parents: object[] = [];
  let text = "";
  /** The pieces that precede `text`. */
  let head = "";
  let headBytes = 0;

  function reject(problem: string): never {
    const place = path.map((key) => (IDENTIFIER.test(`${key}`) ? `.${key}` : `[${JSON.stringify(key)}]`));
    throw new TypeError(`${name}${place.join("")} ${problem}`);
  }

  function writeString(value: string): void {
    if (value.length > bytesMax) throw new TooLarge(name, bytesMax);
    if (LONE_SURROGATE.test(value)) reject("contains a lone surrogate, which is not valid Unicode");
    text += JSON.stringify(value);
  }

  function write(value: unknown): void {
    if (text.length > PIECE_LENGTH) {
      // Measuring a string flattens it.
      headBytes += Buffer.byteLength(text);
      head += text;
      text = "";
    }
    if (headBytes + text.length > bytesMax) throw new TooLarge(name, bytesMax);
    if (typeof value === "string") writeString(value);
    else if (value === null || typeof value === "boolean" || Number.isFinite(value)) text += String(value);
    else if (typeof value === "object" && (Array.isArray(value) || isPlain(value))) writeContainer(value);
    else reject(`is ${describe(value)}, which is not a JSON value`);
  }

  function writeContainer(value: object): void {
    if (parents.includes(value)) reject("is a circular reference");
    if (parents.length > DEPTH_MAX) reject(`is nested more than ${DEPTH_MAX} levels deep`);
    parents.push(value);
    const isArray = Array.isArray(value);
    const keys = isArray ? undefined : Object.keys(value);
    const { length } = keys ?? (value as unknown[]);
    text += isArray ? "[" : "{";
    for (let index = 0; index < length; index++) {
      const key = keys?.[index] ?? index;
      path.push(key);
      if (index > 0) text += ",";
      if (typeof key === "string") {
        writeString(key);
        text += ":";
      }
      write((value as Record<string | number, unknown>)[key]);
      path.pop();
    }
    text += isArray ? "]" : "}";
    parents.pop();
  }

  write(value);
  if (headBytes + Buffer.byteLength(text) > bytesMax) throw new TooLarge(name, bytesMax);
  return head + text;
}

/** Also accepts objects from other realms, which test runners such as Jest create. */
function isPlain(value: object): boolean {
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

function describe(value: unknown): string {
  if (value === undefined || typeof value === "number") return String(value);
  if (typeof value === "object") return `an instance of ${value?.constructor?.name || "a class"}`;
  return typeof value === "bigint" ? "a BigInt" : `a ${typeof value}`;
}

/** Shortens text to at most `bytesMax` bytes and replaces lone surrogates, which the node would reject. */
export function clip(text: string, bytesMax: number): string {
  if (text.length <= bytesMax && Buffer.byteLength(text) === text.length) return text;
  const bytes = Buffer.from(text.slice(0, bytesMax));
  let end = Math.min(bytes.length, bytesMax);
  while (((bytes[end] ?? 0) & 0xc0) === 0x80) end--;
  return bytes.toString("utf8", 0, end);
}

/** Like `clip`, for a message: a cut lies between words, and is marked with an ellipsis. */
export function shorten(text: string, bytesMax: number): string {
  const start = clip(text, bytesMax + 4);
  if (Buffer.byteLength(start) <= bytesMax) return start;
  const head = clip(start, bytesMax - 3);
  const splitsWord = /^[\p{L}\p{N}]/u.test(start.slice(head.length));
  return `${(splitsWord ? head.replace(/(?<=[^\p{L}\p{N}])[\p{L}\p{N}]{1,32}$/u, "") : head).trimEnd()}…`;
}

/** Like `clip`, but keeps the end of the text. */
export function tail(text: string, bytesMax: number): string {
  const bytes = Buffer.from(text.slice(-bytesMax));
  let start = Math.max(bytes.length - bytesMax, 0);
  while (((bytes[start] ?? 0) & 0xc0) === 0x80) start++;
  return bytes.toString("utf8", start);
}
