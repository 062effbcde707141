// An application written against the TypeScript SDK of release 3. Run it while a worker serves this file.

import assert from "node:assert/strict";

import { App, chain, context, group, Retry, TaskFailed } from "taskd-worker";

export const app = new App("shop");

const options = { retries: 2, timeout: "1m", rate: "100/s", fair: (tenant) => tenant };
const charge = app.task("charge", options, (_tenant, cents) => {
  if (context().attempt === 1) throw new Retry("the bank is busy", { after: "100ms" });
  return cents;
});
const total = app.task("total", async (amounts) => amounts.reduce((sum, cents) => sum + cents));
const echo = app.task("echo", { unique: (item) => JSON.stringify(item) }, (item) => item);
const fail = app.task("fail", () => {
  throw new RangeError("missing");
});

if (process.argv[1].endsWith("shop.mjs")) {
  const result = async (submitted) => (await submitted).result({ timeout: "30s" });
  assert.equal(await result(chain(group([1, 2].map((n) => charge.step("acme", n))), total.pipe()).submit()), 3);
  const item = ["2026-01-02", { $type: "date" }];
  assert.deepEqual(await result(echo.submit(item)), item);
  const once = charge.using({ key: "k" });
  assert.equal((await once.submit("acme", 1)).id, (await once.submit("acme", 1)).id);
  await assert.rejects(result(fail.submit()), (error) => error instanceof TaskFailed && error.type === "RangeError");
  console.log("all as it was");
}
