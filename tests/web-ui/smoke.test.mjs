// The page of a real node loads, shows the cluster and a task, retries the task and starts a job: `cargo xtask acceptance page --smoke`.
import assert from "node:assert/strict";
import { test } from "node:test";

import { open, real, submit } from "./browser.mjs";

test("the page shows the cluster and a failed task, retries the task, and starts a job", { skip: !real }, async (context) => {
  const browser = await open();
  context.after(() => browser.close());
  const url = browser.at("calm");
  const page = await browser.page(url);
  await page.locator("#sentence", { hasText: "n1 leads" }).waitFor();
  await page.locator(".nodes tbody th", { hasText: "n1" }).waitFor();

  await submit(page, url, [["smoke", ["false"]]]);
  await page.locator(".problems a.open", { hasText: "smoke" }).click(); // appears without a reload
  await page.locator("article h1", { hasText: "smoke" }).waitFor();
  const id = await page.locator("article").getAttribute("data-id");

  await page.locator("article").getByRole("button", { name: "Retry", exact: true }).click();
  await page.locator(".notice", { hasText: "smoke was requeued" }).waitFor();
  const task = await (await page.context().request.get(new URL(`v1/tasks/${id}`, url).href)).json();
  assert.ok(task.state !== "failed" || task.attempts.length > 1, `the node has not retried the task: ${JSON.stringify(task)}`);

  await page.getByRole("link", { name: "Jobs" }).click();
  await page.getByRole("link", { name: "restore" }).click();
  await page.getByLabel("volume").fill("v7");
  await page.getByLabel("archive").fill("/nonexistent");
  await page.getByRole("button", { name: "Start run" }).click();
  await page.locator("#output .ansi-fg", { hasText: "v7 is missing" }).waitFor(); // the failed step is selected automatically
  await page.locator("#find").fill("MISSING");
  await page.locator("#matches", { hasText: "1 of 1" }).waitFor();
  assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
});

test("the page takes a node out of service and returns it", { skip: !real }, async (context) => {
  const browser = await open();
  context.after(() => browser.close());
  const page = await browser.page(browser.at("calm"));
  const row = page.locator(".nodes tbody tr", { has: page.locator("th", { hasText: "n1" }) });
  await row.getByRole("button", { name: "Enter maintenance" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Enter maintenance" }).click();
  await page.locator(".maintenance", { hasText: "n1 is in maintenance: can be switched off" }).waitFor();

  await page.reload();
  await row.getByRole("button", { name: "Exit maintenance" }).click();
  await page.locator(".maintenance").waitFor({ state: "detached" });
  await row.getByRole("button", { name: "Enter maintenance" }).waitFor();
  assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
});
