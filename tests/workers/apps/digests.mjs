// Two queues with a schedule each. `SUITE_RELEASE` is part of their names. `digests.py` is the same app.

import process from "node:process";

import { App, context } from "taskd-worker";

import { mark } from "./marking.mjs";

export const app = new App(process.env.SUITE_APP, { edition: process.env.SUITE_EDITION });

async function recordTick() {
  const { kind, origin } = context();
  await mark(kind, origin.schedule, origin.tick.getTime() / 1000);
}

for (const queue of ["mail", "reports"]) {
  const task = app.task(queue, { queue }, recordTick);
  app.schedule(`${queue}-${process.env.SUITE_RELEASE}`, process.env.SUITE_CRON, task.step());
}
