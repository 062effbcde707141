// A shopping cart that several devices change at the same time.

import { MessageTimeout } from "taskd-worker";

import { app, call } from "./services.mjs";

const CHANGES_PER_RESTART = 100;

const placeOrder = app.task("place_order", { retries: 5 }, (customer, number, items) => call("order", [customer, number], items));

/**
 * Applies the topic `changes` until it is idle for a week. Returns the abandoned items.
 * All changes share one topic, so a checkout includes exactly the items that were added before it.
 */
export const cart = app.workflow("cart", async (flow, customer, orders, items) => {
  for (let number = 0; number < CHANGES_PER_RESTART; number++) {
    flow.publish("cart", { orders, items });
    let change;
    try {
      change = await flow.receive(`change-${number}`, "changes", { timeout: "7d" });
    } catch (error) {
      if (!(error instanceof MessageTimeout)) throw error;
      return items;
    }
    const { action, item } = change ?? {};
    if (action === "add" && typeof item === "string") {
      items = [...items, item];
    } else if (action === "remove") {
      items = items.filter((other) => other !== item);
    } else if (action === "checkout" && items.length > 0) {
      await flow.run("order", placeOrder.step(customer, orders, items));
      // Changes that have arrived since the checkout go into the next order.
      return flow.restart(customer, orders + 1, []);
    }
  }
  return flow.restart(customer, orders, items);
});
