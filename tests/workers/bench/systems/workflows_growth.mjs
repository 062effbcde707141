// The app of the parts `scaling` and `memory`. `workflows_growth.py` has the same workflows.

import process from "node:process";

import { App } from "taskd-worker";

export function define(name) {
  const app = new App(name, { edition: "0.7" });
  const pad = app.task("pad", (number, size) => String(number).padStart(size));

  const sequence = app.workflow("sequence", async (flow, steps, size) => {
    let total = 0;
    for (let number = 0; number < steps; number++) {
      const text = await flow.run(`step-${number}`, pad.step(number, size));
      total += text.length + Number(text);
    }
    return total;
  });

  const approval = app.workflow("approval", async (flow, number, size) => {
    const text = await flow.run("draft", pad.step(number, size));
    const approved = await flow.signal("approved");
    return text.length + Number(text) + approved;
  });

  return { app, tasks: { sequence, approval } };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
