// An operator handles a failing application on the Workers page of a real node. The test acts as the application's worker.
import assert from "node:assert/strict";
import { test } from "node:test";

import { open, real, unfit } from "./browser.mjs";

const KIND = "shop.mail";

test("a kind is paused, and its failures are retried, cancelled and acknowledged by error", { skip: !real }, async (context) => {
  const browser = await open();
  context.after(() => browser.close());
  const url = browser.at("calm");
  const page = await browser.page(`${url}#workers`);
  /** @type {(path: string, data: object) => Promise<{starts: {attempt: {task: string}, payload: string}[]}>} */
  const post = async (path, data) => {
    const response = await page.context().request.post(new URL(`v1/${path}`, url).href, { data });
    assert.ok(response.ok(), await response.text());
    return response.json();
  };
  let seq = 0;
  /** @type {(fields?: object) => ReturnType<typeof post>} */
  const sync = (fields) => post(`workers/${"1".repeat(32)}/sync`, { seq: ++seq, name: "web", kinds: [KIND], slots: 8, ...fields });

  const errors = [["order 7 timed out", 3], ["order 1234 timed out", 0], ["<img src=x> bounced", 3], ["<img src=x> bounced", 0]];
  await post("tasks", { tasks: errors.map(([payload, retries]) => ({ kind: KIND, worker: true, payload, retries })) });
  const { starts } = await sync({ wait_ms: 2_000 });
  assert.equal(starts.length, errors.length);
  await sync({ ends: starts.map(({ attempt, payload }) => ({ attempt, outcome: "failed", error: { message: payload }, retry_after_ms: 3_600_000 })) });

  const kind = page.locator(".kinds tr", { hasText: KIND });
  await kind.locator(".state.bad", { hasText: "4" }).waitFor();
  await kind.getByRole("button", { name: "Pause" }).click();
  await kind.getByText("paused").waitFor();
  assert.deepEqual(await unfit(page), []);
  await page.setViewportSize({ width: 400, height: 900 });
  assert.ok(await page.evaluate(() => globalThis.document.documentElement.scrollWidth <= 400), "the page fits a narrow screen");

  for (const [error, name, tasks, result] of [
    ["order # timed out", "Retry", "2 tasks", "requeued"],
    ["<img src=x> bounced", "Cancel", "1 task", "cancelled"],
    ["<img src=x> bounced", "Acknowledge", "1 task", "acknowledged"],
  ]) {
    await page.locator(".failures tr", { hasText: error }).getByRole("button", { name }).click();
    await page.locator("#ask", { hasText: error }).getByRole("button", { name: `${name} ${tasks}` }).click();
    await page.locator(".notice", { hasText: `${tasks} ${result}` }).waitFor();
  }
  await page.locator(".failures tr", { hasText: "bounced" }).waitFor({ state: "detached" });
  assert.deepEqual((await sync()).starts, []);

  await kind.getByRole("button", { name: "Resume" }).click();
  await kind.getByRole("button", { name: "Pause" }).waitFor();
  const resumed = await sync({ wait_ms: 2_000 });
  assert.deepEqual(resumed.starts.map(({ payload }) => payload).sort(), ["order 1234 timed out", "order 7 timed out"]);

  // One task snoozes, and the other fails with log records.
  const [first, second] = resumed.starts.toSorted((one, two) => two.payload.localeCompare(one.payload)).map(({ attempt }) => attempt);
  await sync({ ends: [
    { attempt: first, outcome: "failed", snoozed: true, retry_after_ms: 3_600_000 },
    { attempt: second, outcome: "failed", error: { message: "rejected" }, log: "INFO connecting\nERROR <b>550</b>" },
  ] });
  await page.setViewportSize({ width: 1400, height: 900 });
  await page.goto(`${url}#task?id=${first.task}`);
  await page.locator("td.end:not(.bad)", { hasText: /^snoozed/ }).waitFor();
  await page.goto(`${url}#task?id=${second.task}`);
  await page.locator("#log-records", { hasText: "ERROR <b>550</b>" }).waitFor();
  assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
});
