// Workflows for the TypeScript SDK of release 5. Run this file while a worker serves it.
// The program leaves a cart waiting and prints its ID. If `CART` contains that ID, it finishes the cart.

import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { App, MessageTimeout } from "taskd-worker";

export const app = new App("carts", { edition: "0.5" });

// Release 4 limited the payloads of workflows to 16 KiB.
const NOTE = "x".repeat(20_000);
const WAIT = { timeout: "60s" };

const record = app.task("record", { disconnectTolerance: "1m" }, (item) => {
  appendFileSync("reserved", `${item}\n`);
  return item.toUpperCase();
});
const reserve = app.workflow("reserve", async (flow, item) => flow.run("record", record.step(item)));

const cart = app.workflow("cart", { version: 2 }, async (flow, items, note) => {
  assert.equal(note, NOTE);
  const started = flow.now().toISOString();
  assert.equal(await flow.value("started", () => started), started);
  flow.drop("obsolete");
  for (const number of [0, 1]) {
    flow.publish("items", items);
    const item = await flow.receive(`item-${number}`, "items");
    if (item === null) {
      try {
        for (;;) items = [...items, await flow.receive(`coupon-${items.length}`, "coupons", { timeout: 0 })];
      } catch (error) {
        if (!(error instanceof MessageTimeout)) throw error;
        return [...items, await flow.signal("payment")];
      }
    }
    items = [...items, await flow.run(`reserve-${number}`, reserve.step(item))];
  }
  return flow.restart(items, note);
});

/** Returns a cart that has restarted once, with a finished child, two unread messages and a signal. */
async function begin() {
  const handle = await cart.submit([], NOTE);
  await handle.signal("payment", "card");
  for (const coupon of ["spring", "loyalty"]) await handle.send("coupons", coupon, { key: coupon });
  for (const item of ["tea", "cup", "pot"]) await handle.send("items", item, { key: item });
  const deadline = performance.now() + 60_000;
  while ((await handle.get("items", WAIT)).length < 3) {
    assert.ok(performance.now() < deadline);
    await setTimeout(100);
  }
  return handle.id;
}

async function finish(id) {
  const handle = app.handle(id);
  assert.deepEqual(await handle.get("items", WAIT), ["TEA", "CUP", "POT"]);
  // The keys of a received and of an unread message are still in use.
  await handle.send("items", "pot", { key: "pot" });
  await handle.send("coupons", "spring", { key: "spring" });
  await handle.send("items", "jug");
  await handle.send("items", null);
  assert.deepEqual(await handle.result(WAIT), ["TEA", "CUP", "POT", "JUG", "spring", "loyalty", "card"]);
  return "all as it was";
}

if (process.argv[1]?.endsWith("carts.mjs")) {
  console.log(await (process.env.CART ? finish(process.env.CART) : begin()));
}
