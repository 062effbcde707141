// Sleeps and timeouts that end at a point in time.

import assert from "node:assert/strict";
import { describe, it } from "node:test";

import { App, type Flow } from "taskd-worker";

import type { Decision, Outcome } from "../dist/protocol.js";
import { CONTROLS, runtimeOf } from "./leader.js";

const HOUR_MS = 3_600_000;

const waits: Record<string, (flow: Flow, when: Date) => Promise<unknown>> = {
  sleep: (flow, when) => flow.sleep("wait", when),
  signal: (flow, timeout) => flow.signal("wait", { timeout }),
  receive: (flow, timeout) => flow.receive("wait", "wait", { timeout }),
};

for (const [kind, wait] of Object.entries(waits)) {
  describe(`a ${kind} with a Date`, () => {
    function decide(ms: number, level = 7): Promise<Outcome> {
      const app = new App("shop");
      const { kind } = app.workflow("flow", (flow) => wait(flow, new Date(ms)).catch(() => undefined));
      const start = { attempt: { task: "", number: 1 }, kind, payload: "", token: "", retries_left: 0 };
      return runtimeOf(app).execute({ ...start, workflow: { run: "", level, started_ms: 1000 } }, CONTROLS);
    }

    it("sends a positive instant, and no duration", async () => {
      for (const [ms, expected] of [
        [5000, 5000],
        [-5, 1],
      ] as const) {
        const [step] = ((await decide(ms)).decision as Decision).steps;
        assert.deepEqual(
          [step?.until_ms, step?.sleep_ms, step?.timeout_ms],
          [expected, undefined, undefined],
        );
      }
    });

    it("suspends the workflow if it is invalid or too late, or if the cluster is too old", async () => {
      assert.match(`${(await decide(NaN)).error?.message}`, /is an invalid Date/);
      assert.match(`${(await decide(11 * 365 * 24 * HOUR_MS)).error?.message}`, /more than 10 years/);
      assert.match(`${(await decide(5000, 6)).error?.message}`, /taskd 0\.7.*finish-upgrade/);
    });

    it("ends at that time in test mode, or at once if it has passed", async () => {
      for (const [offsetMs, expectedMs] of [
        [3 * HOUR_MS, 3 * HOUR_MS],
        [0, HOUR_MS],
      ] as const) {
        const app = new App("shop");
        const workflow = app.workflow("flow", async (flow) => {
          const startedMs = flow.now().getTime();
          await flow.sleep("busy", HOUR_MS);
          const error = await wait(flow, new Date(startedMs + offsetMs)).catch(({ name }: Error) => name);
          return [error, flow.now().getTime() - startedMs];
        });
        app.testing();
        const error = { signal: "SignalTimeout", receive: "MessageTimeout" }[kind] ?? null;
        assert.deepEqual(await (await workflow.submit()).result(), [error, expectedMs]);
      }
    });
  });
}

it("prefers a stored signal and an unread message to a timeout that has passed", async () => {
  const app = new App("shop");
  const timeout = new Date(0);
  const workflow = app.workflow("flow", async (flow) => {
    await flow.sleep("busy", "1h");
    return [await flow.signal("a", { timeout }), await flow.receive("b", "chat", { timeout })];
  });
  app.testing();
  const handle = await workflow.submit();
  await handle.signal("a", 1);
  await handle.send("chat", 2);
  assert.deepEqual(await handle.result(), [1, 2]);
});

it("rejects a Date in place of the options of a wait", async () => {
  const app = new App("shop");
  const workflow = app.workflow("flow", (flow) => flow.signal("approval", new Date(0) as never));
  app.testing();
  await assert.rejects((await workflow.submit()).result(), /expected options/);
});
