// Runs two tasks through openapi-fetch, with the types that openapi-typescript generates as `taskd.d.ts`.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import createClient from "openapi-fetch";
import type { components, paths } from "./taskd.js";

type Schemas = components["schemas"];

const TIMEOUT_MS = 60_000;

const { NODE_URL, NODE_TOKEN } = process.env;
assert(NODE_URL && NODE_TOKEN, "NODE_URL and NODE_TOKEN must be set");
const client = createClient<paths>({ baseUrl: NODE_URL, headers: { Authorization: `Bearer ${NODE_TOKEN}` } });

/** Submits a shell script and waits until it has finished. */
async function run(script: string): Promise<Schemas["TaskView"]> {
  const { data: accepted, error } = await client.POST("/v1/tasks", { body: { command: ["sh", "-c", script] } });
  assert(accepted && "id" in accepted && accepted.id, error?.detail);
  const deadline = performance.now() + TIMEOUT_MS;
  while (performance.now() < deadline) {
    const { data: task, error } = await client.GET("/v1/tasks/{id}", { params: { path: { id: accepted.id } } });
    assert(task, error?.detail);
    if (task.finished_ms) return task;
    await sleep(100);
  }
  throw new Error(`task ${accepted.id} did not finish`);
}

/** Checks the result, the output and the listing of a task that exits with `code`. */
async function check(code: number, state: Schemas["TaskState"]): Promise<void> {
  const task = await run(`echo typescript; exit ${code}`);
  assert.equal(task.state, state);
  const end = task.attempts.at(-1)?.end;
  assert(end && typeof end === "object" && "exited" in end, JSON.stringify(end));
  const exitCode: number = end.exited.code;
  assert.equal(exitCode, code);

  const output = await client.GET("/v1/tasks/{id}/output", { params: { path: { id: task.id } }, parseAs: "text" });
  assert.equal(output.data, "typescript\n");
  const page = await client.GET("/v1/tasks", { params: { query: { state } } });
  assert(page.data?.tasks.some((listed) => listed.id === task.id));
}

await check(0, "succeeded");
await check(3, "failed");
const missing = await client.GET("/v1/tasks/{id}", { params: { path: { id: "f".repeat(32) } } });
assert.equal(missing.error?.status, 404);

// @ts-expect-error: a command is a list. This line compiles only if the request type has degraded to `unknown`.
const invalid = await client.POST("/v1/tasks", { body: { command: 1 } });
assert.equal(invalid.error?.status, 400);
