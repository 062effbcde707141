// A user who can run only the job `restore` of jobs.toml, on a real node: `cargo xtask acceptance page --delegation`.
import assert from "node:assert/strict";
import { chmod, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { open, unfit } from "./browser.mjs";

const { TASKD_RUN_TOKEN } = process.env;

test("a user with a run grant starts a job, sees a step fail, reads its log and resumes the run", { skip: !TASKD_RUN_TOKEN }, async (context) => {
  const archive = await mkdtemp(join(tmpdir(), "taskd-page-"));
  context.after(() => rm(archive, { recursive: true }));
  await chmod(archive, 0o755);
  const browser = await open();
  context.after(() => browser.close());
  const page = await browser.page(browser.at("calm"));
  const button = (name, within = "main") => page.locator(within).getByRole("button", { name, exact: true });
  const step = (name, state) => page.locator(`.graph .step.${state}`, { hasText: name });

  await page.locator("#top [data-do=login]").click();
  await page.getByLabel("Token").fill(TASKD_RUN_TOKEN);
  await Promise.all([page.waitForEvent("load"), button("Log in", "#login").click()]);
  const rejected = [];
  page.on("response", (response) => response.status() >= 400 && rejected.push(`${response.status()} ${new URL(response.url()).pathname}`));
  await page.locator(".jobs").waitFor();
  assert.deepEqual(await page.locator("#top nav a").allTextContents(), ["Jobs"]);
  assert.deepEqual(await page.locator(".jobs a.open").allTextContents(), ["restore"]);

  await page.getByRole("link", { name: "restore" }).click();
  await page.getByLabel("volume").fill("seven");
  await page.getByLabel("archive").fill(archive);
  await button("Start run").click();
  await page.locator(".field:has(#param-volume:focus) [role=alert]").waitFor();
  await page.getByLabel("volume").fill("v7");
  await button("Start run").dblclick();

  await step("fetch", "failed").click();
  await page.locator("#output .ansi-bold.ansi-fg", { hasText: "v7 is missing" }).waitFor();
  await step("verify", "skipped").waitFor();
  await page.locator("article header .state", { hasText: "failed" }).waitFor();
  await page.locator(".parameters", { hasText: "v7" }).waitFor();
  assert.deepEqual(await unfit(page), []);
  await step("prepare", "succeeded").click();
  await page.locator("#output", { hasText: "preparing v7" }).waitFor();
  const prepared = await page.getByRole("link", { name: "Task details" }).getAttribute("href");

  await writeFile(join(archive, "v7"), '{"bytes":7}', { mode: 0o644 });
  await button("Resume").click();
  await page.locator("article header .state", { hasText: "succeeded" }).waitFor(); // by polling
  await step("verify", "succeeded").waitFor();
  assert.equal(await page.getByRole("link", { name: "Task details" }).getAttribute("href"), prepared, "a successful step does not run again");
  await step("fetch", "succeeded").click();
  await page.locator("#result", { hasText: '"bytes": 7' }).waitFor();
  await step("verify", "succeeded").click();
  await page.locator(".items").getByRole("link", { name: "index" }).click();
  await page.locator("#output", { hasText: "verified index" }).waitFor();

  await page.getByRole("link", { name: "Task details" }).click();
  await page.getByRole("link", { name: "View run" }).click();
  await page.locator(".items tr.on", { hasText: "index" }).waitFor();
  await page.locator(".facts").getByRole("link", { name: "restore" }).click();
  await page.locator(".recent").waitFor();
  assert.equal(await page.locator(".recent tbody tr").count(), 1, "the double click started one run");
  assert.deepEqual([rejected, page.wrong], [["400 /v1/jobs/restore/runs"], []]);
});
