// The texts that replace large payloads and results. See docs/reference/large-values.md.
//
// A reference permits reading its value, so it must not appear in a message or a log.

import { PAYLOAD_BYTES_MAX, type Start } from "./protocol.js";

/** The limit for a payload or a result in a cluster with storage. */
export const LARGE_BYTES_MAX = 32 * 1024 * 1024;
export const REFERENCE_BYTES_MAX = 512;

const MARKER = "taskd-value:1:";
const PATTERN = /^taskd-value:1:[0-9a-f]{32}:\d+:[0-9a-f]{32}:(\d+):([0-9a-f]{64}):\d*:[0-9a-f]*$/;

/** The properties of a value that its reference states. */
export interface Reference {
  readonly bytes: number;
  readonly sha256: string;
}

export function parseReference(text: string | undefined): Reference | undefined {
  if (text === undefined || text.length > REFERENCE_BYTES_MAX || !text.startsWith(MARKER)) return undefined;
  const [, bytes, sha256] = PATTERN.exec(text) ?? [];
  return sha256 && Number(bytes) <= LARGE_BYTES_MAX ? { bytes: Number(bytes), sha256 } : undefined;
}

export function isReference(text: string | undefined): boolean {
  return parseReference(text) !== undefined;
}

/** Returns true if a payload or a result cannot be sent inline. */
export function isLarge(text: string): boolean {
  // A code unit takes at most three bytes.
  if (3 * text.length <= PAYLOAD_BYTES_MAX) return false;
  return text.length > PAYLOAD_BYTES_MAX || Buffer.byteLength(text) > PAYLOAD_BYTES_MAX;
}

/** Returns true if the payload or an input must be downloaded before the attempt can start. */
export function hasLargeInput({ payload, inputs }: Start): boolean {
  return isReference(payload) || (inputs?.some(({ result }) => isReference(result)) ?? false);
}

/** Returns true if only a process that downloads values can run the attempt. */
export function hasReference(start: Start): boolean {
  return hasLargeInput(start) || (start.workflow?.steps?.some(({ result }) => isReference(result)) ?? false);
}
