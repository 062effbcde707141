// `sendOrStart`, in test mode and against a scripted node.

import assert from "node:assert/strict";
import { it } from "node:test";

import { App, chain, Fail, type Flow, type Task } from "taskd-worker";

import { scriptedNode } from "./support.js";

function defineCart(app: App, body: (flow: Flow, label: string) => unknown): Task<[string]> {
  return app.workflow("cart", { unique: "ann" }, body);
}

it("delivers each message once and in order while workflows finish", async () => {
  const app = new App("shop");
  const orders: unknown[] = [];
  const order = app.task("order", { delay: "1h" }, (items: unknown[]) => orders.push(items));
  const cart = defineCart(app, async (flow, label) => {
    flow.cleanup(
      "order",
      order.step([label, await flow.receive("a", "items"), await flow.receive("b", "items")]),
    );
    await flow.sleep("close", "1m");
  });
  const tasks = app.testing();
  const send = (item: number) => cart.step(`from ${item}`).sendOrStart("items", item, { key: `${item}` });
  const first = await send(1);
  for (const item of [2, 3]) assert.equal((await send(item)).id, first.id);
  await tasks.run({ advance: "2m" });
  assert.equal((await (await send(4)).status()).state, "queued");
  for (const item of [3, 5, 6]) await send(item);
  await tasks.run({ advance: "1d" });
  assert.equal((await send(1)).id, first.id);
  assert.deepEqual(orders, [
    ["from 1", 1, 2],
    ["from 4", 3, 4],
    ["from 5", 5, 6],
  ]);
});

it("finds a submitted workflow by its key, and starts none after a cancellation", async () => {
  const app = new App("shop");
  const cart = defineCart(app, (flow) => flow.signal("never"));
  const tasks = app.testing();
  const handle = await cart.submit("");
  for (const item of [1, 2]) assert.equal((await cart.step("").sendOrStart("items", item)).id, handle.id);
  await cart.using({ unique: "bob" }).step("").sendOrStart("items");
  await handle.cancel();
  assert.deepEqual(
    tasks.submitted.map(({ state }) => state),
    ["cancelled", "running"],
  );
});

it("starts a workflow that reads nothing once for each message", async () => {
  const app = new App("shop");
  const cart = defineCart(app, () => Promise.reject(new Fail("closed")));
  const tasks = app.testing({ eager: false });
  await cart.submit("submitted");
  for (const label of ["a", "b", "c"]) await cart.step(label).sendOrStart("items");
  await tasks.run();
  assert.deepEqual(
    tasks.submitted.flatMap(({ args }) => args),
    ["submitted", "a", "b", "c"],
  );
});

it("forgets only the keys of unread messages at a cancellation", async () => {
  const app = new App("shop");
  const cart = defineCart(app, async (flow) => {
    const item = await flow.receive("item", "items");
    await flow.sleep("close", "1m");
    return item;
  });
  app.testing();
  const send = (key: string) => cart.step("").sendOrStart("items", key, { key });
  const first = await send("read");
  await send("unread");
  await first.cancel();
  assert.equal((await send("read")).id, first.id);
  assert.equal(await (await send("unread")).result(), "unread");
});

it("runs a stub once for each message", async () => {
  const app = new App("shop");
  const cart = defineCart(app, () => undefined);
  const tasks = app.testing({ eager: false });
  const labels: string[] = [];
  tasks.stub(cart, (label) => labels.push(label));
  for (let round = 0; round < 2; round++) {
    for (const key of ["a", "b", "c"]) await cart.step(key).sendOrStart("items", null, { key });
    await tasks.run();
    assert.deepEqual(labels, ["a", "b", "c"]);
  }
});

it("rejects invalid requests without starting a workflow", async () => {
  const app = new App("shop");
  const cart = defineCart(app, () => undefined);
  const tasks = app.testing();
  for (const [step, message] of [
    [app.task("task", { unique: "a" }, () => undefined).step(), /single workflow/],
    [chain(cart.step(""), cart.step("")), /single workflow/],
    [cart.using({ unique: undefined }).step(""), /requires the option unique/],
    [cart.using({ key: "a" }).step(""), /the option key/],
    [cart.using({ debounce: 1 }).step(""), /the option debounce/],
    [cart.step("x".repeat(16_384)), /payload of shop.cart exceeds the limit of 16384/],
  ] as const)
    await assert.rejects(step.sendOrStart("items"), message);
  await assert.rejects(cart.step("").sendOrStart(""), /invalid topic/);
  assert.deepEqual(tasks.submitted, []);
});

it("repeats the same request after an error, and explains an old node", async (t) => {
  const statuses = [503, 200, 404];
  const requests: string[] = [];
  const url = await scriptedNode(t, (request, body) => {
    requests.push(`${request} ${body}`);
    return { status: statuses.shift(), run: "other" };
  });
  const step = defineCart(new App("shop", { url }), () => undefined).step("");
  assert.equal((await step.sendOrStart("a/b", 7)).id, "other");
  assert.match(
    `${requests[0]}`,
    /^POST \/v1\/messages\/a%2Fb {"task":{.*"unique":"ann".*},"value":7,"key":"\w+"}$/,
  );
  assert.equal(requests[1], requests[0]);
  await assert.rejects(step.sendOrStart("items"), { status: 404, message: /requires taskd 0.6/ });
});
