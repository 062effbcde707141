// Backfills, job search, commands and the operator's controls for runs, on a real node: `cargo xtask acceptance page --delegation`.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { open, unfit } from "./browser.mjs";

const { TASKD_OPERATOR_TOKEN, TASKD_VIEW_TOKEN } = process.env;
const options = { skip: !TASKD_OPERATOR_TOKEN };

let browser;
before(async () => (browser = await open()));
afterEach(() => browser.leave());
after(() => browser.close());

const visit = (hash, token = TASKD_OPERATOR_TOKEN) => browser.page(browser.at("calm") + hash, { token, timezoneId: "UTC" });
const button = (page, name, within = "main") => page.locator(within).getByRole("button", { name, exact: true });
const runState = (page, state) => page.locator("article header .state", { hasText: state }).waitFor();

test("a backfill starts after its preview, a viewer reads its runs, and Run again keeps the tick", options, async () => {
  const page = await visit("#schedule?name=daily-report");
  await button(page, "Backfill…").click();
  await page.getByLabel("From").fill("01/02/2025");
  await page.getByLabel("To", { exact: true }).fill("2025-02-03");
  await button(page, "Preview", "#ask").click();
  await page.getByRole("alert").filter({ hasText: "expected a date" }).waitFor();
  await page.getByLabel("From").fill("2025-02-01");
  await button(page, "Preview", "#ask").click();
  await button(page, "Start 3 runs", "#ask").waitFor();
  assert.deepEqual(await unfit(page), []);
  await page.getByLabel("From").fill("2025-02-02"); // invalidates the preview
  await button(page, "Preview", "#ask").click();
  await button(page, "Start 2 runs", "#ask").waitFor();
  assert.deepEqual(await page.locator(".preview li").allTextContents(), ["2025-02-02 03:30:00", "2025-02-03 03:30:00"]);
  await button(page, "Start 2 runs", "#ask").click();
  await page.locator(".backfill", { hasText: "2 of 2 succeeded" }).waitFor();
  await page.getByRole("link", { name: "All tasks from this schedule" }).click();
  await page.locator(".tasks tr", { hasText: "2025-02-03T02:30:00Z" }).filter({ hasText: "region=us" }).waitFor();

  const viewer = await visit("#job?name=report", TASKD_VIEW_TOKEN);
  await viewer.locator(".recent tr", { hasText: "3 Feb 2025 02:30 region=us" }).waitFor();
  assert.equal(await viewer.locator(".commands").count(), 0);
  await viewer.locator(".recent a.open").first().click();
  await viewer.locator("#output", { hasText: "us 2025-02-03T02:30:00Z" }).waitFor();
  assert.equal(await viewer.locator("article header button").count(), 0);

  await page.goto(viewer.url());
  await page.locator(".parameters").waitFor();
  await button(page, "Run again…").click();
  await page.locator(".commands", { hasText: 'echo "$1 $TASKD_TICK"' }).waitFor();
  assert.doesNotMatch(await page.content(), /not-shown/);
  await page.getByLabel("region").fill("asia");
  await button(page, "Start run").click();
  await page.locator("#output", { hasText: "asia 2025-02-03T02:30:00Z" }).waitFor();
  assert.deepEqual([page.wrong, viewer.wrong, viewer.consoleErrors], [[], [], []]);
});

test("a backfill is cancelled as a whole", options, async () => {
  const page = await visit("");
  const url = new URL("v1/schedules/daily-report/backfill", page.url()).href;
  assert.ok((await page.request.post(url, { data: { from: "2020-01-01", to: "2024-12-31" } })).ok());
  await page.goto(`${browser.at("calm")}#schedule?name=daily-report`);
  await button(page, "Cancel backfill").click();
  await button(page, "Cancel backfill", "#ask").click();
  await page.locator(".backfill .state", { hasText: "cancelled" }).waitFor();
});

test("the search finds jobs by name, description and step", options, async () => {
  const page = await visit("#jobs");
  await page.locator(".jobs").waitFor();
  await page.keyboard.press("/");
  for (const [text, expected] of [["SALES daily", ["report"]], ["fetch", ["restore"]], ["<none>", []]]) {
    await page.keyboard.press("Control+A");
    await page.keyboard.type(text);
    await page.waitForFunction((names) => [...document.querySelectorAll(".jobs a.open")].map((link) => link.textContent).join() === names, expected.join());
  }
  await page.reload();
  assert.equal(await page.getByLabel("Search jobs").inputValue(), "<none>");
  assert.deepEqual(page.wrong, []);
});

test("an operator cancels a run without its cleanup, and resumes it from a step after a preview", options, async () => {
  const page = await visit("#job?name=maintenance");
  const row = (step, action) => page.locator(".plan tr", { has: page.getByRole("rowheader", { name: step }) }).getByRole("cell", { name: action, exact: true }).waitFor();
  await button(page, "Start run").click();
  await page.locator(".graph .step.running", { hasText: "copy" }).waitFor();
  await button(page, "Cancel without cleanup").click();
  await button(page, "Cancel without cleanup", "#ask").click();
  await runState(page, "cancelled");
  await page.locator(".why", { hasText: "was not undone" }).waitFor();

  await button(page, "Resume from…").click();
  await row("prepare", "keep");
  await row("start", "run first, and again after its setup");
  await page.getByLabel("Start over").check();
  await row("prepare", "run");
  await page.getByLabel("pending cleanups").check();
  await row("start", "run");
  await page.getByLabel("pending cleanups").uncheck();
  await page.getByLabel("Start over").uncheck();
  await row("prepare", "keep");
  await page.getByLabel("Also repeat from").selectOption("prepare");
  await page.getByLabel("current definition").check();
  await row("prepare", "run");
  assert.deepEqual(await unfit(page), []);
  const [request] = await Promise.all([page.waitForRequest("**/resume"), button(page, "Resume", "#ask").click()]);
  assert.deepEqual(request.postDataJSON(), { from: ["prepare"], current_definition: true });
  await page.locator(".graph .step.running", { hasText: "copy" }).waitFor();
  await button(page, "Cancel").click();
  await button(page, "Cancel this run", "#ask").click();
  await runState(page, "cancelled");
  assert.deepEqual(page.wrong, []);
});

test("the Workers page lists a relay apart from the workers", options, async () => {
  const page = await visit("#workers");
  const relay = { outbox: "db:5432/<shop>", lag_ms: 120_000, invalid: 3 };
  const url = new URL(`v1/workers/${"7".repeat(32)}/sync`, page.url()).href;
  assert.ok((await page.request.post(url, { data: { seq: 1, name: "relay", kinds: [], slots: 0, relay } })).ok());
  await page.locator(".relays tr", { hasText: relay.outbox }).filter({ hasText: "2 min" }).waitFor();
  await page.getByText("No workers are connected.").waitFor();
  const data = { seq: 2, name: "relay", kinds: [], slots: 0, relay: { ...relay, unreadable: true } };
  assert.ok((await page.request.post(url, { data })).ok());
  await page.locator(".relays tr", { hasText: "its relay cannot use it" }).filter({ hasText: "unknown" }).waitFor();
});
