// The long deadlines of a pool, with real handler processes and a simulated clock.

import assert from "node:assert/strict";
import { existsSync, rmSync, statSync, writeFileSync } from "node:fs";
import { it, type TestContext } from "node:test";

import type { End } from "../dist/protocol.js";
import { Pool } from "../dist/worker/pool.js";
import { pathOf, temporaryDirectory, until } from "./support.js";

/** Starts a pool whose attempts have no `isolate` field, like those from a 0.3 node. */
async function startPool(t: TestContext, exclusive = "") {
  const directory = temporaryDirectory();
  process.chdir(directory);
  process.env.FAULTS_EXCLUSIVE = exclusive;
  const pool = new Pool({
    target: pathOf("faults.js"),
    execArgv: [],
    processes: 1,
    concurrency: 2,
    killGraceMs: 100,
    shutdownTimeoutMs: 25_000,
    tasksMax: Infinity,
    memoryBytesMax: Infinity,
  });
  t.after(() => pool.close(10_000).then(() => rmSync(directory, { recursive: true })));
  const ends = new Map<string, End>();
  pool.listener = { end: (_, end) => ends.set(end.attempt.task, end), report() {}, resize() {} };
  pool.setDeadline(Number.MAX_SAFE_INTEGER);
  await pool.start();
  function run(task: string, ...args: string[]): void {
    ends.delete(task);
    const payload = JSON.stringify({ args });
    pool.run(`${task}.1`, {
      attempt: { task, number: 1 },
      kind: `faults.${task}`,
      payload,
      token: "",
      retries_left: 1,
    });
  }
  /** Repeats a declined attempt, as the leader does. */
  function complete(task: string): Promise<End> {
    run(task);
    return until(`the end of ${task}`, () => {
      if (ends.get(task)?.outcome === "declined") run(task);
      return ends.get(task);
    });
  }
  return { ends, run, complete };
}

function shortenLongTimers(t: TestContext): void {
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, "setTimeout", (callback: () => void, ms: number) =>
    setTimeout(callback, ms > 30_000 ? 100 : ms),
  );
}

it("eventually moves the neighbor of an attempt with leftovers", async (t) => {
  const { ends, run } = await startPool(t);
  shortenLongTimers(t);
  run("hold", "never");
  run("abandon", "subprocess", "throw");
  assert.equal((await until("the failure", () => ends.get("abandon"))).error?.message, "abandoned");
  assert.deepEqual([ends.get("hold")?.outcome, ends.get("hold")?.isolate], ["released", true]);
});

it("frees the neighbor of an endless loop under a 0.3 node", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval"] });
  const { ends, run } = await startPool(t);
  run("hold", "never");
  run("block", "never");
  await until("the loop", () => existsSync("blocking"));
  let seconds = 0;
  const { outcome, isolate } = await until("the kill", () => {
    seconds += 10;
    t.mock.timers.tick(10_000);
    return ends.get("hold");
  });
  assert.deepEqual([outcome, isolate, seconds > 300], ["released", true, true]);
});

it("takes turns if a second copy of the app never finishes loading", async (t) => {
  const { complete } = await startPool(t, "semaphore");
  shortenLongTimers(t);
  assert.equal((await complete("litter")).outcome, "succeeded");
});

it("fails an isolated task, but keeps the working process, if the deployed code stays broken", async (t) => {
  const { complete } = await startPool(t);
  const { result: pid } = await complete("pid");
  writeFileSync("invalid", "");
  // Each start of a process advances the clock by 100 s.
  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 100_000 * statSync("invalid").size);
  const { outcome, error } = await complete("litter");
  t.mock.restoreAll();
  assert.equal(outcome, "failed");
  assert.match(`${error?.message}`, /cannot start a process/);
  assert.equal((await complete("pid")).result, pid);
});
