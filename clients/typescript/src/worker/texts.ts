// The payloads and results in an outcome, which references can replace.
//
// A handler process sends the large ones separately, and leaves placeholders in the outcome. The supervisor
// thus never parses them, and a decision can exceed the maximum length of a string.

import type { Outcome } from "../protocol.js";
import { isLarge } from "../reference.js";
import { ADDITIONS_BYTES_MAX, jsonBytes, REFERENCE_JSON_BYTES } from "../replay/additions.js";

/** It is not JSON, so that it could never pass for a value. */
const PLACEHOLDER = "?";

/** A place in an outcome. Both processes identify it by its position in `textsOf`. */
export interface Text {
  readonly value: string;
  /** True for the payload of a step or a cleanup. */
  readonly isAddition: boolean;
  replace(value: string): void;
}

export function textsOf(outcome: Outcome): Text[] {
  const { decision } = outcome;
  if (!decision) return outcome.result === undefined ? [] : [textAt(outcome as { result: string }, "result")];
  if (!("steps" in decision)) return [];
  const texts = [...decision.steps, ...decision.cleanups].flatMap(({ task }) =>
    task ? textAt(task, "payload", true) : [],
  );
  if (decision.outcome && "result" in decision.outcome) texts.push(textAt(decision.outcome, "result"));
  if (decision.restart) texts.push(textAt(decision.restart, "payload"));
  return texts;
}

/** Removes the texts that must be uploaded from an outcome, and returns them with their positions. */
export function extractLarge(outcome: Outcome): { position: number; value: string }[] {
  const extracted: { position: number; value: string }[] = [];
  const inline: { position: number; text: Text }[] = [];
  const extract = (position: number, text: Text): void => {
    extracted.push({ position, value: text.value });
    text.replace(PLACEHOLDER);
  };
  let referenceBytes = 0;
  for (const [position, text] of textsOf(outcome).entries()) {
    if (isLarge(text.value)) {
      extract(position, text);
      if (text.isAddition) referenceBytes += REFERENCE_JSON_BYTES;
    } else if (text.isAddition) {
      inline.push({ position, text });
    }
  }
  if (inline.length === 0) return extracted;
  let excess = additionBytes(outcome) + referenceBytes - ADDITIONS_BYTES_MAX;
  if (excess <= 0) return extracted;
  const candidates = inline.map((each) => ({
    ...each,
    saving: jsonBytes(each.text.value) - REFERENCE_JSON_BYTES,
  }));
  for (const { position, text, saving } of candidates.sort((left, right) => right.saving - left.saving)) {
    if (excess <= 0 || saving <= 0) break;
    extract(position, text);
    excess -= saving;
  }
  return extracted;
}

/** Measures a decision like `Additions`, but includes the SDK's own values. */
function additionBytes({ decision }: Outcome): number {
  if (!decision || !("steps" in decision)) return 0;
  const entries = [...decision.steps, ...decision.cleanups, ...Object.entries(decision.values)];
  return entries.reduce((sum, entry) => sum + jsonBytes(entry), 0);
}

function textAt<K extends string>(owner: Record<K, string>, key: K, isAddition = false): Text {
  return { value: owner[key], isAddition, replace: (value) => (owner[key] = value) };
}
