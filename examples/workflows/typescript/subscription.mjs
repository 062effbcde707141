// A subscription that charges a customer once per period until they cancel it.

import { app, call } from "./services.mjs";

const PERIODS_PER_RESTART = 12;

const charge = app.task("charge", { retries: 10 }, (customer, period) => call("charge", [customer, period]));

const confirmCancellation = app.task("confirm_cancellation", { retries: 10 }, (customer, periods) =>
  call("confirmation", [customer], periods),
);

/** Runs until the signal `cancel`. Returns the number of paid periods. */
export const subscription = app.workflow("subscription", async (flow, customer, interval, paid) => {
  const cancellation = flow.startSignal("cancel");
  for (let period = 0; period < PERIODS_PER_RESTART; period++) {
    await flow.run(`charge-${paid}`, charge.step(customer, paid));
    paid++;
    flow.publish("paid", paid);
    // A cancellation that arrives before the renewal wins, even if no worker is running at the time.
    if ((await flow.first([cancellation, flow.startSleep(`renewal-${paid}`, interval)])) === cancellation) {
      await flow.run("confirm", confirmCancellation.step(customer, paid));
      return paid;
    }
  }
  return flow.restart(customer, interval, paid);
});
