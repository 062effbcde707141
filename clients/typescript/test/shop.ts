// The app that the tests run, both on a worker and in test mode.

import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";

import { App, context, Fail, Retry, Snooze } from "taskd-worker";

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
  if (how === "aggregate") throw new AggregateError([new Error("refused")]);
  if (how === "result") return "x".repeat(32 * 2 ** 20);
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
export const crunch = app.task("crunch", (progressTimeoutMs: number) => {
  for (let step = 0; step < 15; step++) {
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, progressTimeoutMs / 10);
    context().progress(step);
  }
  return "done";
});

export const strayRejection = app.task("strayRejection", async () => {
  if (context().attempt > 1) return context().attempt;
  void Promise.reject(new Error("nothing awaits this"));
  return new Promise<number>(() => undefined);
});

export const tenant = new AsyncLocalStorage<string>();
app.onSubmit((kind, headers) => {
  headers.tenant = tenant.getStore()?.concat("/", kind);
});
export const headers = app.task("headers", () => context().headers);

export const row = app.task("row", (isCircular: boolean): unknown => {
  const value = { at: new Date(0), sent: [undefined], id: 2n ** 64n, tags: new Set(["a"]), none: undefined };
  return isCircular ? Object.assign(value, { self: value }) : value;
});

export const picky = app.task(
  "picky",
  { retries: 1, retryBackoff: 1, retryOn: [RangeError] },
  (how: string) => {
    throw how === "listed" ? new RangeError(how) : how === "retry" ? new Retry(how) : new TypeError(how);
  },
);

export const poll = app.task("poll", { retries: 1 }, (snoozes: number) => {
  if (context().attempt <= snoozes) throw new Snooze(1);
  return context().retriesLeft;
});

export const heavy = app.task("heavy", { slots: 2, fifo: true }, () => context().id);
export const heavier = app.workflow("heavier", (flow) => flow.run("heavy", heavy.using({ slots: 3 }).step()));

app.schedule("nightly", "30 3 * * *", add.step(1, 2), { tz: "Europe/Berlin", overlap: "forbid" });
