// The stubs of test mode.

import assert from "node:assert/strict";
import { it } from "node:test";

import superjson from "superjson";
import { App, context } from "taskd-worker";

it("replaces a task, a child and a task of another app until test mode ends", async () => {
  const app = new App("shop");
  const ship = new App("post", { codec: superjson }).task("ship", (at: Date): Date => assert.fail(`${at}`));
  const price = app.task("price", (count: number) => count * 100);
  const approve = app.workflow("approve", (flow, id: number) => flow.signal<boolean>(`approved-${id}`));
  const order = app.workflow("order", async (flow) => [
    await flow.run("price", price.step(2)),
    await flow.run("approve", approve.step(7)),
    await flow.run("ship", ship.step(new Date(1))).then((date) => date.getTime()),
  ]);
  const tasks = app.testing();
  const started = await approve.submit(1);
  // @ts-expect-error A stub has the result type of its task.
  tasks.stub(price, () => "free");
  tasks.stub(price.using({ priority: 1 }), (count) => count * 70);
  tasks.stub(approve, async (id) => id === 7);
  tasks.stub(ship, (date) => new Date(date.getTime() + 1));
  assert.deepEqual(await (await order.submit()).result(), [140, true, 2]);
  await started.signal("approved-1", true);
  assert.equal(await started.result(), true);
  assert.equal(price(1), 100);
  await tasks.close();
  app.testing();
  assert.equal(await (await price.submit(1)).result(), 100);
});

it("gives steps the nominal time of their workflow", async () => {
  const app = new App("shop");
  const read = app.task("read", () => ({ ...context().nominalTime }));
  const report = app.workflow("report", async (flow) => {
    await flow.sleep("pause", "1h");
    return [context().nominalTime?.date, await flow.run("read", read.step())];
  });
  const tasks = app.testing();
  assert.deepEqual(await (await read.submit()).result(), {});
  const nominal = { date: "2026-03-29", localTime: "2026-03-29T02:30:00", zone: "Europe/Berlin" };
  tasks.setNominalTime(nominal.localTime, nominal.zone);
  const sleeping = await report.submit();
  tasks.setNominalTime("2026-03-30T02:30:00");
  assert.deepEqual(await sleeping.result(), [nominal.date, nominal]);
  for (const text of ["2026-03-29", "2026-02-30T00:00:00", "2026-03-29T02:30:00Z"])
    assert.throws(() => tasks.setNominalTime(text), /invalid local time/);
});

it("has the retries and the hooks of its task", async () => {
  const app = new App("shop");
  const attempts: number[] = [];
  app.aroundTask(({ attempt }, run) => (attempts.push(attempt), run()));
  const charge = app.task("charge", { retries: 5, retryOn: [RangeError] }, () => 1);
  app.testing().stub(charge, () => {
    throw context().attempt === 1 ? new RangeError("busy") : new TypeError("declined");
  });
  await assert.rejects((await charge.submit()).result(), { state: "failed", message: "declined" });
  assert.deepEqual(attempts, [1, 2]);
});

it("requires a task and a function", () => {
  const app = new App("shop");
  const charge = app.task("charge", () => 1);
  const tasks = app.testing();
  assert.throws(() => tasks.stub(charge.kind as never, () => 1), /stub expects/);
  assert.throws(() => tasks.stub(charge, 1 as never), /stub expects/);
});
