// A workflow whose version 2 reads a new field. `pricing.py` is the counterpart. Both run on release 0.5.

import process from "node:process";

import { App } from "taskd-worker";

const VERSION = Number(process.env.SUITE_VERSION ?? 2);

export function define(name) {
  const app = new App(name, { requestTimeout: "60s" });
  const echo = app.task("echo", (value) => value);

  const price = app.workflow("price", { version: VERSION }, (flow, order) =>
    flow.run("charge", echo.step(VERSION >= 2 ? 100 - order.discount : 100)),
  );

  const parent = app.workflow("parent", (flow, order) => {
    flow.publish("begun", true);
    return flow.run("price", price.using({ delay: "1h" }).step(order));
  });

  const renew = app.workflow("renew", (flow, order) => {
    if (order) {
      flow.cleanup("close", echo.using({ delay: "1h" }).step(null));
      flow.publish("begun", true);
      return flow.restart(null);
    }
    if (VERSION < 2) throw new RangeError("cannot renew");
  });

  return { app, tasks: { echo, price, parent, renew } };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
