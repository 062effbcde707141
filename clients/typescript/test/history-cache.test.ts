// The history cache of a pool, with real handler processes and a scripted leader.

import assert from "node:assert/strict";
import { it, type TestContext } from "node:test";

import type { Decision, End, History, StepRecord } from "../dist/protocol.js";
import { MergedHistory } from "../dist/worker/merged-history.js";
import { Pool } from "../dist/worker/pool.js";
import { pathOf, until } from "./support.js";

/** Returns a function that runs a decision. Each process has one slot. */
async function startPool(t: TestContext, processes: number, cacheBytesMax: number, app = "collector") {
  const pool = new Pool({
    target: pathOf(`${app}.js`),
    execArgv: [],
    processes,
    concurrency: 1,
    killGraceMs: 2000,
    shutdownTimeoutMs: 25_000,
    tasksMax: Infinity,
    memoryBytesMax: Infinity,
    cacheBytesMax,
  });
  t.after(() => pool.close(30_000));
  const ends = new Map<string, End>();
  pool.listener = {
    end: (key, end) => ends.set(key, end),
    report() {},
    transfer() {},
    output() {},
    resize() {},
  };
  pool.setDeadline(Number.MAX_SAFE_INTEGER);
  await pool.start();
  let count = 0;
  return async (workflow: History): Promise<Decision> => {
    const task = `${count++}`;
    const start = { attempt: { task, number: 1 }, kind: `${app}.collect`, payload: "", token: "" };
    assert.ok(pool.run(`${task}.1`, { ...start, retries_left: 0, isolate: false, workflow }));
    return (await until("a decision", () => ends.get(`${task}.1`))).decision as Decision;
  };
}

/** Returns the changes by which a workflow receives its nth signal. The first ones are a whole history. */
function changes(run: string, n: number): History {
  const steps = [{ name: `${n}`, kind: "signal", id: "", state: "succeeded", result: `["${run}${n}"]` }];
  return { run, level: 5, steps, seen: n, cursor: `${n}`, base: n > 0 ? `${n - 1}` : undefined };
}

it("completes a history in the same process, and in another one if that is busy", async (t) => {
  const decide = await startPool(t, 2, 1_000_000);
  const [a, b] = await Promise.all([decide(changes("a", 0)), decide(changes("b", 0))]);
  assert.notEqual(a.published?.pid, b.published?.pid);
  const stayed = await decide(changes("b", 1));
  assert.deepEqual(
    [stayed.cached, stayed.published],
    ["1", { pid: b.published?.pid, lists: '[["b0","read"],["b1","read"]]' }],
  );
  const [, moved] = await Promise.all([decide(changes("c", 0)), decide(changes("a", 1))]);
  assert.deepEqual(
    [moved.cached, moved.published],
    ["1", { pid: b.published?.pid, lists: '[["a0","read"],["a1","read"]]' }],
  );
});

it("prefers the process that has parked a function, also if its history has no cursor", async (t) => {
  const decide = await startPool(t, 2, 1_000_000, "agent");
  const whole = (run: string, count: number): History => ({
    run,
    level: 7,
    version: 1,
    steps: Array.from({ length: count }, (_, n) => changes(run, n).steps ?? []).flat(),
  });
  const [a, b] = await Promise.all([decide(whole("a", 4)), decide(whole("b", 4))]);
  assert.notDeepEqual(a.published, b.published);
  const short = await decide(whole("b", 5));
  const long = await decide({ ...whole("b", 6), cursor: "5" });
  const changed = await decide({ ...changes("b", 6), level: 7, version: 1 });
  assert.deepEqual(
    [short, long, changed].map(({ published, cached, wait }) => [published, cached, wait]),
    [undefined, "5", "6"].map((cached, n) => [b.published, cached, { all: [`${5 + n}`] }]),
  );
});

it("requests a history that it has evicted, or that it has at another cursor", async (t) => {
  const decide = await startPool(t, 1, 1200);
  for (const run of ["a", "b", "c"]) assert.equal((await decide(changes(run, 0))).cached, "0");
  assert.deepEqual(await decide(changes("a", 1)), { history_missing: true, seen: 1 });
  assert.deepEqual(await decide(changes("b", 2)), { history_missing: true, seen: 2 });
  assert.equal((await decide(changes("c", 1))).cached, "1");
});

it("retains nothing with a bound of 0", async (t) => {
  const { cached, wait } = await (await startPool(t, 1, 0))(changes("a", 0));
  assert.deepEqual([cached, wait], [undefined, { all: ["1"] }]);
});

it("appends the finished steps to those that it has, and replaces the other fields", () => {
  const step = (name: string, state?: string): StepRecord => ({ name, kind: "sleep", id: name, state });
  const base = {
    run: "a",
    forced: true,
    values: { x: "1" },
    cleanups: ["undo"],
    steps: [step("a", "failed"), step("b"), step("c")],
  };
  const steps = [step("d", "succeeded"), step("c", "succeeded"), step("e")];
  const history = new MergedHistory(base);
  history.apply({ run: "a", base: "0", values: { y: "2" }, cleanups: ["close"], steps });
  assert.deepEqual(history.whole(), {
    run: "a",
    base: undefined,
    values: { x: "1", y: "2" },
    cleanups: ["undo", "close"],
    steps: [step("a", "failed"), step("d", "succeeded"), step("c", "succeeded"), step("b"), step("e")],
  });
});
