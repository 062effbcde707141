// The app of decision-slots.test.ts and history-cache.test.ts, with edition 0.7.

import { setTimeout as sleep } from "node:timers/promises";

import { App, context } from "taskd-worker";

export const app = new App("agent", { edition: "0.7" });

/** Occupies a slot until it is canceled. */
export const think = app.task("think", { queue: "steps" }, () =>
  sleep(600_000, undefined, { signal: context().signal }),
);

export const review = app.workflow("review", async (flow) => {
  await flow.sleep("past", new Date(0));
  flow.publish("waiting", true);
  return flow.signal("approve", { timeout: new Date(flow.now().getTime() + 86_400_000) });
});

const echo = app.task("echo", (text: string) => text);
const calls = new Map<string, number>();

/** Returns the number of times that its process has called it. */
export const loop = app.workflow("loop", async (flow, steps: number) => {
  calls.set(flow.id, (calls.get(flow.id) ?? 0) + 1);
  for (let index = 0; index < steps; index++) await flow.run(`${index}`, echo.step("x".repeat(200)));
  return calls.get(flow.id);
});

/** Publishes its process, and the number of times that this has called it. */
app.workflow("collect", async (flow) => {
  calls.set(flow.id, (calls.get(flow.id) ?? 0) + 1);
  flow.publish("call", [process.pid, calls.get(flow.id)]);
  for (let index = 0; ; index++) await flow.signal(`${index}`);
});
