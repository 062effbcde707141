// Documents of any size in the application's storage. The workflow passes only their keys.

import { createHash, randomUUID } from "node:crypto";
import { mkdir, readFile, rename, writeFile } from "node:fs/promises";
import { join } from "node:path";

import { app } from "./services.mjs";

// A substitute for storage that all clients and workers can reach, such as a bucket.
const STORE = "blobs";

/** Returns a reference that depends only on the text, so a repeated step changes no document. */
export async function store(text) {
  const reference = createHash("sha256").update(text).digest("hex");
  await mkdir(STORE, { recursive: true });
  const partial = join(STORE, `${randomUUID()}.partial`);
  await writeFile(partial, text);
  await rename(partial, join(STORE, reference));
  return reference;
}

export async function load(reference) {
  if (!/^[0-9a-f]{64}$/.test(reference)) throw new RangeError(`invalid reference ${reference}`);
  return readFile(join(STORE, reference), "utf8");
}

const redact = app.task("redact", { retries: 3 }, async (reference) => {
  const text = await load(reference);
  return store(text.replace(/[0-9]/g, "#"));
});

const countWords = app.task("count_words", { retries: 3 }, async (reference) => {
  const text = await load(reference);
  return text.match(/\S+/g)?.length ?? 0;
});

/** Returns a reference to the redacted document, and its number of words. Only the steps load it. */
export const review = app.workflow("review", async (flow, original) => {
  const redacted = await flow.run("redact", redact.step(original));
  return [redacted, await flow.run("count", countWords.step(redacted))];
});
