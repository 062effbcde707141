// The long deadlines of a pool, with real handler processes and a simulated clock.

import assert from "node:assert/strict";
import { existsSync, rmSync, statSync, writeFileSync } from "node:fs";
import { it, type TestContext } from "node:test";

import type { End } from "../dist/protocol.js";
import { Pool } from "../dist/worker/pool.js";
import { pathOf, temporaryDirectory, until } from "./support.js";

/** By default, attempts have no `isolate` field, like those from a 0.3 node. */
async function startPool(
  t: TestContext,
  { exclusive = "", isolate }: { exclusive?: string; isolate?: false } = {},
) {
  const directory = temporaryDirectory();
  process.chdir(directory);
  process.env.FAULTS_EXCLUSIVE = exclusive;
  const pool = new Pool({
    target: pathOf("faults.js"),
    execArgv: [],
    processes: 1,
    concurrency: 2,
    killGraceMs: 2000,
    shutdownTimeoutMs: 25_000,
    tasksMax: Infinity,
    memoryBytesMax: Infinity,
    cacheBytesMax: 0,
  });
  t.after(() => pool.close(30_000).then(() => rmSync(directory, { recursive: true })));
  const ends = new Map<string, End>();
  const reporters = new Set<string>();
  pool.listener = {
    end: (_, end) => ends.set(end.attempt.task, end),
    report: (key) => reporters.add(key),
    transfer() {},
    output() {},
    resize() {},
  };
  pool.setDeadline(Number.MAX_SAFE_INTEGER);
  await pool.start();
  function run(task: string, ...args: string[]): void {
    ends.delete(task);
    const payload = JSON.stringify({ args });
    const attempt = { task, number: 1 };
    const isAccepted = pool.run(`${task}.1`, {
      attempt,
      kind: `faults.${task}`,
      payload,
      token: "",
      retries_left: 1,
      stop_grace_ms: 60_000,
      isolate,
    });
    if (!isAccepted) ends.set(task, { attempt, outcome: "declined" });
  }
  /** Repeats a declined attempt, as the leader does. */
  function complete(task: string): Promise<End> {
    run(task);
    return until(`the end of ${task}`, () => {
      if (ends.get(task)?.outcome !== "declined") return ends.get(task);
      run(task);
      return undefined;
    });
  }
  return { pool, ends, reporters, run, complete };
}

/** Lets long timers, such as a grace period, expire after 100 ms, but not before `mayExpire` returns true. */
function shortenLongTimers(t: TestContext, mayExpire = (): boolean => true): void {
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, "setTimeout", (callback: () => void, ms: number) => {
    if (ms <= 30_000) return setTimeout(callback, ms);
    const timer = setTimeout(() => (mayExpire() ? callback() : timer.refresh()), 100);
    return timer;
  });
}

it("eventually moves the neighbor of an attempt with leftovers", async (t) => {
  const { ends, run } = await startPool(t, { isolate: false });
  shortenLongTimers(t);
  run("hold", "never");
  run("abandon", "subprocess", "throw");
  assert.equal((await until("the failure", () => ends.get("abandon"))).error?.message, "abandoned");
  assert.deepEqual([ends.get("hold")?.outcome, ends.get("hold")?.isolate], ["released", true]);
});

for (const [finish, expected] of Object.entries({
  return: "succeeded",
  throw: "failed",
  stop: "cancelled",
})) {
  it(`never kills a neighbor for leftovers under a 0.3 node (${finish})`, async (t) => {
    const { pool, ends, reporters, run, complete } = await startPool(t);
    const { result: first } = await complete("pid");
    // A handler that has not settled by the end of the grace period is killed with its neighbors.
    shortenLongTimers(t, () => finish !== "stop" || reporters.has("abandon.1"));
    run("hold", "gate");
    run("abandon", "endless", finish);
    await until("the leftovers", () => existsSync("abandoned"));
    if (finish === "stop") pool.stop("abandon.1", "cancelled");
    await until("the successor", async () => (await complete("pid")).result !== first);
    // This timer is shortened too, and expires after the deadline for draining the process.
    await new Promise((resolve) => setTimeout(resolve, 600_000));
    assert.ok(!ends.has("abandon"));
    writeFileSync("gate", "");
    const { outcome } = await until("the end", () => ends.get("abandon"));
    assert.deepEqual([outcome, ends.get("hold")?.outcome], [expected, "succeeded"]);
  });
}

it("never kills the neighbor of a blocking task under a 0.3 node", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval"] });
  const { ends, run } = await startPool(t);
  run("hold", "gate");
  run("block", "gate");
  await until("the loop", () => existsSync("blocking"));
  let seconds = 0;
  await until("10 simulated minutes", () => {
    t.mock.timers.tick(10_000);
    return (seconds += 10) > 600;
  });
  writeFileSync("gate", "");
  assert.equal((await until("the end", () => ends.get("hold"))).outcome, "succeeded");
});

it("takes turns if a second copy of the app never finishes loading", async (t) => {
  const { complete } = await startPool(t, { exclusive: "semaphore" });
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
