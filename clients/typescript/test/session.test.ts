// The requests of a session, against a scripted leader and pool.

import assert from "node:assert/strict";
import { it, type TestContext } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";

import type { Connection, Request } from "../dist/client/connection.js";
import type { Transfers } from "../dist/client/transfers.js";
import { RequestError } from "../dist/errors.js";
import type { AttemptId, End, SyncResponse } from "../dist/protocol.js";
import type { Pool } from "../dist/worker/pool.js";
import { Session } from "../dist/worker/session.js";
import { until } from "./support.js";

interface Sync {
  /** The tasks in `holding` and in `ends`, and whether the request waits for work. */
  summary: [holding: string[], ends: string[], waits: boolean];
  waitMs: number;
  percents: number[];
  respond(fields?: { starts?: string[]; acknowledged?: string[] }): void;
  fail(): void;
}

const attemptOf = (task: string): AttemptId => ({ task, number: 1 });

/** Returns a session that has received the tasks, and has sent a request that waits for more. */
async function startSession(t: TestContext, ...tasks: string[]) {
  const syncs: Sync[] = [];
  const send = ({ body = "" }: Request): Promise<SyncResponse> =>
    new Promise((resolve, reject) => {
      const sent = JSON.parse(body) as {
        holding: AttemptId[];
        ends: End[];
        reports: { percent: number }[];
        wait_ms: number;
      };
      const start = { kind: "a.b", payload: "", token: "", retries_left: 0 };
      syncs.push({
        summary: [
          sent.holding.map(({ task }) => task),
          sent.ends.map(({ attempt }) => attempt.task),
          sent.wait_ms > 0,
        ],
        waitMs: sent.wait_ms,
        percents: sent.reports.map(({ percent }) => percent),
        respond: ({ starts = [], acknowledged = [] } = {}) =>
          resolve({
            worker: "test",
            registered: false,
            lease_ms: 600_000,
            starts: starts.map((task) => ({ ...start, attempt: attemptOf(task) })),
            cancel: [],
            acknowledged: acknowledged.map(attemptOf),
          }),
        fail: () => reject(new RequestError("the connection was closed")),
      });
    });
  const pool = { offer: { slots: 8 }, run: () => true, setDeadline() {}, expire: () => Infinity };
  const identity = { name: "test", kinds: ["a.b"], labels: {} };
  const session = new Session(
    { sync: { send } as unknown as Connection, output: {} as Connection, transfers: {} as Transfers },
    pool as unknown as Pool,
    identity,
  );
  t.after(() => session.close());

  async function expectSync(...summary: Sync["summary"]): Promise<Sync> {
    await nextTurn();
    const sync = await until("a request", () => syncs.shift());
    assert.deepEqual(sync.summary, summary);
    return sync;
  }
  function end(task: string, result?: string): void {
    session.end(`${task}.1`, { attempt: attemptOf(task), outcome: "succeeded", result });
  }
  (await expectSync([], [], false)).respond({ starts: tasks });
  const waiting = await expectSync(tasks, [], true);
  return { session, expectSync, end, waiting, syncs };
}

it("waits for work with its last ends", async (t) => {
  const { session, expectSync, end } = await startSession(t, "a");
  end("a");
  const sync = await expectSync([], ["a"], true);
  assert.deepEqual([session.running, session.unfinished], [0, 1]);
  sync.respond({ starts: ["b"], acknowledged: ["a"] });
  await expectSync(["b"], [], true);
});

it("does not wait with ends while an attempt is running, or if they are large", async (t) => {
  const { expectSync, end } = await startSession(t, "a", "b");
  end("a");
  (await expectSync(["b"], ["a"], false)).respond({ acknowledged: ["a"] });
  await expectSync(["b"], [], true);
  end("b", "1".repeat(20_000));
  await expectSync([], ["b"], false);
});

it("postpones a request without ends only while all slots are occupied", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const { waiting, syncs } = await startSession(t);
  async function elapse(ms: number): Promise<Sync["summary"][]> {
    await nextTurn();
    t.mock.timers.tick(ms);
    return syncs.map(({ summary }) => summary);
  }
  const tasks = [..."bcdefgh"];
  waiting.respond({ starts: tasks });
  assert.deepEqual(await elapse(5), [[tasks, [], true]]);
  syncs.shift()?.respond({ starts: ["i"] });
  assert.deepEqual(await elapse(5), []);
  assert.deepEqual(await elapse(50), [[[...tasks, "i"], [], true]]);
});

it("interrupts a long wait for new progress, and then waits briefly instead", async (t) => {
  const { session, expectSync, waiting, syncs } = await startSession(t, "a");
  let nowMs = performance.now();
  t.mock.method(performance, "now", () => nowMs);
  async function expectNoSync(): Promise<void> {
    // Timers fire in order, so an interruption would precede the end of this one.
    await sleep(50);
    assert.deepEqual(syncs, []);
  }
  assert.equal(waiting.waitMs, 2000);
  session.report("a.1", { percent: 1 });
  const first = await expectSync(["a"], [], false);
  assert.deepEqual(first.percents, [1]);
  first.respond();

  const brief = await expectSync(["a"], [], true);
  assert.equal(brief.waitMs, 250);
  for (let percent = 2; percent <= 100; percent++) session.report("a.1", { percent });
  await expectNoSync();
  nowMs += 1000;
  brief.respond();
  const last = await expectSync(["a"], [], true);
  assert.deepEqual([last.percents, last.waitMs], [[100], 2000]);

  // Neither of these changes what a reader sees.
  session.report("a.1", { percent: 100 });
  session.report("a.1", { checkpoint: "1" });
  await expectNoSync();

  // A slow leader receives no additional request.
  nowMs += 3000;
  session.report("a.1", { percent: 0 });
  await expectNoSync();
  last.respond();
  assert.deepEqual((await expectSync(["a"], [], true)).percents, [0]);
});

it("reports a large batch in halves, which then alternate", async (t) => {
  const half = (name: string): string[] => Array.from({ length: 128 }, (_, index) => `${name}${index}`);
  const [a, b, c, d] = [half("a"), half("b"), half("c"), half("d")];
  const { expectSync, end } = await startSession(t, ...a, ...b);
  for (const task of [...a, ...b]) end(task);
  (await expectSync(b, a, false)).respond({ starts: c, acknowledged: a });
  const sync = await expectSync(c, b, false);
  for (const task of c) end(task);
  sync.respond({ starts: d, acknowledged: b });
  await expectSync(d, c, false);
});

it("repeats the ends of a waiting request until they are acknowledged", async (t) => {
  const { expectSync, end } = await startSession(t, "a");
  end("a");
  (await expectSync([], ["a"], true)).fail();
  (await expectSync([], ["a"], false)).respond();
  (await expectSync([], ["a"], true)).respond({ acknowledged: ["a"] });
  await expectSync([], [], true);
});

it("interrupts the wait to leave, and finishes only after the acknowledgment", async (t) => {
  const { session, expectSync, end } = await startSession(t, "a");
  end("a");
  const waiting = await expectSync([], ["a"], true);
  session.leave();
  const leaving = await expectSync([], ["a"], false);
  waiting.respond({ starts: ["b"], acknowledged: ["a"] });
  leaving.respond();
  (await expectSync([], ["a"], false)).respond({ acknowledged: ["a"] });
  await session.finished;
});
