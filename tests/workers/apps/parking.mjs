// A workflow whose function is parked at each wait. `parking.py` defines and describes the same.

import { randomUUID } from "node:crypto";
import process from "node:process";

import { App } from "taskd-worker";

import { mark } from "./marking.mjs";

export function define(name) {
  const app = new App(name, { edition: "0.7", requestTimeout: "60s" });
  const marked = app.task("mark", mark);

  const relay = app.workflow("relay", async (flow, tag, legs) => {
    const call = randomUUID();
    const calls = [];
    const signal = flow.startSignal("continue");

    async function run(side) {
      let baton = null;
      for (let leg = 0; leg < legs; leg++) {
        if (side === "left") calls.push(await flow.value(`call-${leg}`, () => call));
        if (leg === Math.floor(legs / 2)) baton = [baton, await signal.result()];
        baton = await flow.run(`${side}-${leg}`, marked.step(tag, `${side}-${leg}`, baton));
      }
      return baton;
    }

    const [left, right] = await Promise.all([run("left"), run("right")]);
    return { left, right, calls };
  });
  return { app, tasks: { relay } };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
