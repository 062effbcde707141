// The digest by which a replay detects that the arguments of a step have changed.

import { types } from "node:util";

// The lowest bits identify the algorithm. Languages represent equal arguments differently, such as 1.0 and 1.
const ALGORITHM_MASK = 0xf;
const ALGORITHM = 1;

/** Returns a 32-bit digest that ignores the order of keys and of sets, or `undefined` if the arguments have no canonical form. */
export function digestOf(args: readonly unknown[]): number | undefined {
  try {
    return ((fnv1a(canonical(args)) & ~ALGORITHM_MASK) | ALGORITHM) >>> 0;
  } catch {
    // A codec can accept cycles.
    return undefined;
  }
}

/** Returns true if this algorithm has derived `recorded` from other arguments. */
export function differs(recorded: number, args: readonly unknown[]): boolean {
  return (recorded & ALGORITHM_MASK) === ALGORITHM && (digestOf(args) ?? recorded) !== recorded;
}

function canonical(value: unknown): string {
  return JSON.stringify(value, (_, item: unknown) => {
    if (typeof item === "bigint") return String(item);
    if (typeof item !== "object" || item === null || Array.isArray(item)) return item;
    if (types.isMap(item) || types.isSet(item)) return [...item].map(canonical).sort();
    return Object.fromEntries(Object.entries(item).sort(([left], [right]) => (left < right ? -1 : 1)));
  });
}

/** Computes the FNV-1a hash of the code units. Typical arguments are too short to repay the setup of a native hash. */
function fnv1a(text: string): number {
  let hash = 0x811c9dc5;
  for (let index = 0; index < text.length; index++)
    hash = Math.imul(hash ^ text.charCodeAt(index), 0x01000193);
  return hash >>> 0;
}
