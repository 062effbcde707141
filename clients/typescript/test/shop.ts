// The app that the tests run, both on a worker and in test mode.

import { once } from "node:events";

import { App, context, Fail, Retry } from "taskd-worker";

class CardDeclined extends Error {}

export const app = new App("shop");

let startups = 0;
app.onStartup(async () => startups++);

export const echo = app.task("echo", (...args: unknown[]) => args);
export const add = app.task("add", async (a: number, b: number) => a + b);
export const sum = app.task("sum", (values: number[], offset: number) =>
  values.reduce((a, b) => a + b, offset),
);
export const reindex = app.task(
  "reindex",
  { unique: (item) => item, debounce: "1h" },
  (item: number, version: number) => item * version,
);

export const resume = app.task("resume", { retries: 2, retryBackoff: "1h" }, () => {
  const { attempt, retriesLeft, checkpoint, saveCheckpoint } = context();
  if (checkpoint !== undefined) return { attempt, retriesLeft, checkpoint, startups };
  saveCheckpoint({ page: 7 });
  throw new Retry("busy", { after: 1 });
});

export const fail = app.task("fail", { retries: 1, retryBackoff: 1 }, function decline(how: string) {
  if (how === "permanently") throw new Fail("no such card");
  if (how === "result") return { paid: new Date() };
  if (how === "surrogate") throw new Error(`\ud83d${"😀".repeat(5000)}`);
  throw new CardDeclined("insufficient funds", { cause: new RangeError("balance") });
});

export const traced = app.task("traced", async (depth: number): Promise<string | null> => {
  if (depth === 0) return context().traceparent ?? null;
  return (await traced.submit(depth - 1)).result();
});

export const wait = app.task("wait", async () => {
  const { progress, signal } = context();
  progress(40, "waiting");
  await once(signal, "abort");
});

/** Blocks the event loop for longer than its progress timeout, but reports progress. */
export const crunch = app.task("crunch", { progressTimeout: "1s" }, () => {
  for (let step = 0; step < 15; step++) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
    context().progress(step);
  }
  return "done";
});

export const strayRejection = app.task("strayRejection", async () => {
  if (context().attempt > 1) return context().attempt;
  void Promise.reject(new Error("nothing awaits this"));
  return new Promise<number>(() => undefined);
});

app.schedule("nightly", "30 3 * * *", add.step(1, 2), { tz: "Europe/Berlin", overlap: "forbid" });
