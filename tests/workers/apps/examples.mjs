// The workflows of `examples/workflows` for `client.mjs`, and a cart that keeps its ID.

import { placeOrder } from "./cart.mjs";
import { app, batch, cart, chat, subscription } from "./worker.mjs";

export { app };

/** Restarts after each order, so all of its messages have one sequence. */
const standingCart = app.workflow("standing_cart", async (flow, customer, orders) => {
  const items = [];
  for (let number = 0; ; number++) {
    const change = await flow.receive(`change-${number}`, "changes");
    if (change.action === "checkout") break;
    items.push(change.item);
  }
  await flow.run("order", placeOrder.step(customer, String(orders), items));
  return flow.restart(customer, orders + 1);
});

export function define() {
  return { app, tasks: { batch, cart, chat, standing_cart: standingCart, subscription } };
}
