// An application written against the TypeScript SDK of release 5. Run it while a worker serves this file.

import assert from "node:assert/strict";
import { appendFileSync } from "node:fs";

import { App, chain, context, group, Retry, SignalTimeout, Snooze, TaskFailed } from "taskd-worker";

export const app = new App("shop", { captureLogs: true });

app.onSubmit((_kind, headers) => {
  headers.origin = "shop";
});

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
fail.onFailure((failure) => console.log(failure.id, failure.state, failure.error));
const origin = app.task("origin", { queue: "billing", retries: 2, retryOn: [TypeError] }, () => {
  if (context().attempt === 1) throw new Snooze("100ms");
  return context().headers.origin;
});
const record = app.task("record", (action, number) => {
  appendFileSync("actions", `${action} ${number}\n`);
  return `${action} ${number}`;
});

export const order = app.workflow("order", { version: 1 }, async (flow, number, patience) => {
  await flow.cleanup("release", record.step("released", number));
  const price = await flow.value("price", () => number * 100);
  const done = [await flow.run("charge", record.step("charged", price))];
  done.push(...(await Promise.all(["tea", "cup"].map((item) => flow.run(`pack-${item}`, record.step(item, number))))));
  await flow.sleep("pause", "10ms");
  let carrier;
  try {
    carrier = await flow.signal("delivered", { timeout: patience ?? undefined });
  } catch (error) {
    if (!(error instanceof SignalTimeout)) throw error;
    return flow.run("refund", record.step("refunded", number));
  }
  return [...done, await flow.run("confirm", record.step(carrier, number))].join(", ");
});

if (process.argv[1]?.endsWith("shop.mjs")) {
  const result = async (submitted) => (await submitted).result({ timeout: "30s" });
  assert.equal(await result(chain(group([1, 2].map((n) => charge.step("acme", n))), total.pipe()).submit()), 3);
  const item = ["2026-01-02", { $type: "date" }];
  assert.deepEqual(await result(echo.submit(item)), item);
  const once = charge.using({ key: "k" });
  assert.equal((await once.submit("acme", 1)).id, (await once.submit("acme", 1)).id);
  assert.equal(await result(origin.submit()), "shop");
  const [delivery, refund] = [await order.submit(1, "1h"), await order.submit(2, "100ms")];
  await delivery.signal("delivered", "post");
  assert.equal(await result(delivery), "charged 100, tea 1, cup 1, post 1");
  assert.equal(await result(refund), "refunded 2");
  await assert.rejects(result(fail.submit()), (error) => error instanceof TaskFailed && error.type === "RangeError");
  console.log("all as it was");
}
