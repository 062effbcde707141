// A shopping cart that several devices change at the same time, without knowing its ID.

import { MessageTimeout } from "taskd-worker";

import { app, call } from "./services.mjs";

const CHANGES_PER_RESTART = 100;

export const placeOrder = app.task("place_order", { retries: 5 }, (customer, cartId, items) =>
  call("order", [customer, cartId], items),
);

/**
 * Applies the topic `changes` until the checkout, or until it is idle for a week. Returns the order.
 * All changes share one topic, so a checkout includes exactly the items that were added before it.
 */
export const cart = app.workflow("cart", async (flow, customer, items) => {
  for (let number = 0; number < CHANGES_PER_RESTART; number++) {
    flow.publish("items", items);
    let change;
    try {
      change = await flow.receive(`change-${number}`, "changes", { timeout: "7d" });
    } catch (error) {
      if (!(error instanceof MessageTimeout)) throw error;
      return [];
    }
    const { action, item } = change ?? {};
    if (action === "add" && typeof item === "string") {
      items = [...items, item];
    } else if (action === "remove") {
      items = items.filter((other) => other !== item);
    } else if (action === "checkout") {
      if (items.length > 0) await flow.run("order", placeOrder.step(customer, flow.id, items));
      // Changes that have arrived since the checkout move to the customer's next cart.
      return items;
    }
  }
  return flow.restart(customer, items);
});

/** Sends a change to the customer's open cart, or to a new one. A repeated key has no effect. */
export function changeCart(customer, change, key) {
  return cart.using({ unique: customer }).step(customer, []).sendOrStart("changes", change, { key });
}
