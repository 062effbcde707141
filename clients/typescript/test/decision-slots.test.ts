// The slots that edition 0.7 gives to decisions.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { after, before, describe, it } from "node:test";

import { type Occupancy, Slots } from "../dist/worker/slots.js";
import { loop, review, think } from "./agent.js";
import { pathOf, type Program, scriptedNode, taskdWorker, temporaryDirectory, until } from "./support.js";

const WAIT = { timeout: "60s" };

describe("the slots of processes with a concurrency of 2", () => {
  const slots = new Slots(2, 2);
  slots.areSeparate = true;
  const process = (tasks: number, decisions: number, fields?: Partial<Occupancy>): Occupancy => ({
    load: tasks + decisions,
    decisions,
    capacity: Infinity,
    isResponsive: true,
    ...fields,
  });

  const offers: [string, Occupancy[], number, number | undefined][] = [
    ["are not reduced by tasks or decisions", [process(2, 0), process(0, 32)], 4, 32],
    ["are missing while no process is ready", [process(0, 0, { capacity: 0 })], 0, undefined],
    ["include the attempts of a retired process", [process(1, 3, { capacity: 0 }), process(0, 0)], 3, 32],
    ["do not exceed the remaining attempts", [process(1, 1, { capacity: 4 })], 2, 4],
    ["are shared if only tasks would fit", [process(0, 1, { capacity: 1 })], 2, undefined],
    ["are shared while all event loops are blocked", [process(2, 0, { isResponsive: false })], 2, undefined],
  ];
  for (const [name, processes, expected, decisionSlots] of offers)
    it(name, () => assert.deepEqual(slots.offer(processes, 0), { slots: expected, decisionSlots }));

  it("admit a task during a burst of decisions", () => {
    const [full, deciding] = [process(2, 0), process(1, 32)];
    assert.equal(slots.forTask([full, deciding]), deciding);
    assert.equal(slots.forTask([full]), undefined);
  });

  it("admit a decision to its busy holder, unless that is blocked or retired", () => {
    const [busy, other] = [process(2, 40), process(2, 0)];
    assert.equal(slots.forDecision([other, busy], busy), busy);
    for (const holder of [process(0, 0, { isResponsive: false }), process(0, 0, { capacity: 0 })])
      assert.equal(slots.forDecision([holder, busy, other], holder), other);
  });
});

describe("a worker", () => {
  for (const [args, expected] of [
    [["agent.js"], [32, 0]],
    [["agent.js", "--queue=steps"], [undefined]],
    [["collector.js"], [undefined]],
  ] as const) {
    it(`offers ${expected[0] ?? "no"} decision slots for ${args.join(" ")}`, async (t) => {
      const offers = new Set<number | undefined>();
      const url = await scriptedNode(t, (_, body) => {
        offers.add((JSON.parse(body) as { decision_slots?: number }).decision_slots);
        return { worker: "test", lease_ms: 600_000, starts: [], cancel: [], acknowledged: [] };
      });
      const worker = taskdWorker(["run", ...args], pathOf("."), { TASKD_URL: url });
      await worker.printed(/connected as/).finally(() => worker.interrupt());
      assert.deepEqual([...offers], expected);
    });
  }
});

describe("a worker with a development node", { timeout: 300_000 }, () => {
  const directory = temporaryDirectory();
  let worker: Program;

  before(async () => {
    Object.assign(process.env, { TASKD_URL: `unix:${directory}/.taskd/taskd.sock`, TASKD_BEARER: "" });
    worker = taskdWorker(["dev", pathOf("agent.js"), "--processes=2", "--concurrency=1"], directory);
    await worker.printed(/connected as/);
  });

  after(async () => {
    await worker.interrupt();
    rmSync(directory, { recursive: true });
  });

  it("handles an approval while all slots are busy", async () => {
    const busy = await think.submitMany([[], []]);
    for (const handle of busy)
      await until("a start", async () => (await handle.status()).state === "running");
    const handle = await review.submit();
    await handle.get("waiting", WAIT);
    await handle.signal("approve", "yes");
    assert.equal(await handle.result(WAIT), "yes");
    for (const handle of busy) await handle.cancel();
    for (const handle of busy) await assert.rejects(handle.result(WAIT), { state: "cancelled" });
  });

  it("resumes concurrent workflows with short and long histories", async () => {
    const handles = await loop.submitMany([[40], [40], [40]]);
    for (const handle of handles) {
      // Six calls are due. A process that is starved of CPU time can cause a few more.
      const calls = Number(await handle.result(WAIT));
      assert.ok(calls <= 10, `${calls} calls`);
    }
  });
});
