// The app, and a substitute for external services such as a language model or a payment provider.

import { appendFile } from "node:fs/promises";

import { App } from "taskd-worker";

export const app = new App("examples.typescript", { edition: "0.7" });

/**
 * Appends a request to `calls.jsonl`.
 * A step can be repeated after its effect, so a real service must ignore a key that it has already seen.
 */
export function call(service, key, request = null) {
  return appendFile("calls.jsonl", `${JSON.stringify({ service, key, request })}\n`);
}
