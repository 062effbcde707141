// One user starts a release and another approves it, on a real node: `cargo xtask acceptance page --smoke`.
import assert from "node:assert/strict";
import { test } from "node:test";

import { open, unfit } from "./browser.mjs";

const { TASKD_STARTER_TOKEN, TASKD_APPROVER_TOKEN } = process.env;

test("one user starts a release, and only another one can approve or reject it", { skip: !TASKD_STARTER_TOKEN }, async (context) => {
  const browser = await open();
  context.after(() => browser.close());
  const url = browser.at("calm");
  const button = (page, name, within = "main") => page.locator(within).getByRole("button", { name, exact: true });
  const starter = await browser.page(`${url}#job?name=release`, { token: TASKD_STARTER_TOKEN });
  await starter.getByLabel("version").fill("1.4");
  await button(starter, "Start run").click();
  await starter.locator(".gate", { hasText: "Step approve needs approval" }).waitFor();
  assert.equal(await starter.locator(".gate button").count(), 0);
  const run = await starter.locator("article").getAttribute("data-id");
  assert.equal((await starter.request.put(`${url}v1/tasks/${run}/signals/ship`, { data: {} })).status(), 403);

  const approver = await browser.page(url, { token: TASKD_APPROVER_TOKEN });
  await approver.locator(".approvals tr", { hasText: "version=1.4" }).getByRole("link").click();
  await button(approver, "Reject").click();
  assert.deepEqual(await unfit(approver), []);
  await button(approver, "Reject", "#ask").click();
  await starter.locator(".facts", { hasText: "rejected by token:approver" }).waitFor();

  await button(starter, "Resume").click();
  await button(approver, "Approve").click();
  await button(approver, "Approve", "#ask").click();
  await starter.locator(".facts", { hasText: "approved by token:approver" }).waitFor();
  await starter.locator(".graph .step", { hasText: /settle\s*(9|10) min left/ }).waitFor();
  await starter.locator(".graph .step.succeeded", { hasText: "rollout" }).click();
  await starter.locator("#output", { hasText: "released 1.4" }).waitFor();
  await approver.locator(".gate").waitFor({ state: "detached" });
  assert.deepEqual([starter.wrong, approver.wrong, starter.consoleErrors, approver.consoleErrors], [[], [], [], []]);
});
