// An operator corrects a schedule and repairs its failed run, on a real node.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { open, real, unfit } from "./browser.mjs";

const options = { skip: !real };
const CURRENT = "Run current definition";

let browser;
let page;
before(async () => {
  browser = await open();
  page = await browser.page(browser.at("calm"));
});
afterEach(() => assert.deepEqual([...page.wrong, ...page.consoleErrors], []));
after(() => browser.close());

const visit = (hash) => page.goto(browser.at("calm") + hash);
const shown = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const click = (name, within) => page.locator(within).getByRole("button", { name, exact: true }).click();

async function api(method, path, data) {
  const response = await page.request.fetch(`${browser.at("calm")}v1/${path}`, { method, data });
  assert.ok(response.ok(), await response.text());
  return response.json();
}

const define = (name, task) => api("PUT", `schedules/${name}`, { cron: "@yearly", task });

/** Lets a run of a new schedule fail, opens it, and corrects the schedule. Returns the run's ID. */
async function failAndCorrect(name) {
  await define(name, { argv: ["false"] });
  const { task } = await api("POST", `schedules/${name}/trigger`, {});
  await visit(`#task?id=${task}`);
  await shown("article header .state", "failed");
  assert.equal(await page.locator(".outdated").count(), 0);
  await define(name, { argv: ["echo", "corrected"] });
  await page.reload();
  await shown(".outdated", `Schedule ${name} has changed`);
  return task;
}

test("the current definition repairs a run, and becomes the schedule's result", options, async () => {
  const id = await failAndCorrect("export");
  assert.deepEqual(await unfit(page), []);
  await page.setViewportSize({ width: 400, height: 900 });
  assert.ok(await page.evaluate(() => globalThis.document.documentElement.scrollWidth <= 400));
  await click(CURRENT, ".outdated");
  await shown("#output", "corrected");
  await page.setViewportSize({ width: 1400, height: 900 });
  await shown("article header .state", "succeeded");
  await visit("#schedule?name=export");
  await shown("article header:has-text('Schedule') .state", "succeeded");
  const { runs } = await api("GET", "schedules/export");
  assert.equal(runs[0].tick_ms, runs[1].tick_ms);

  await visit(`#task?id=${id}`);
  await shown(".outdated", "has already repeated this run successfully");
  await shown(".acknowledged", "repaired by run");
  assert.equal(
    await page
      .locator("article")
      .getByRole("button", { name: /^Retry|current definition/ })
      .count(),
    0,
  );
});

test("a retry asks which definition to use, also for a selection", options, async () => {
  const id = await failAndCorrect("import");
  await click("Retry", "article header");
  await shown("#ask", "a retry keeps the old definition");
  assert.deepEqual(await unfit(page), []);
  await click("Retry anyway", "#ask");
  await shown(".notice", "was requeued");
  await api("POST", "tasks/wait", { ids: [id], wait_ms: 10_000 });

  await visit("#tasks?schedule=import&state=failed");
  await page.locator(".tasks tbody").getByRole("checkbox").first().click();
  await page.locator("main [data-do=retry]").first().click();
  await shown("#ask .effects", "Schedule import has changed");
  await click("Go back", "#ask");

  await visit(`#task?id=${id}`);
  await click("Retry", "article header");
  await click(CURRENT, "#ask");
  await shown("#output", "corrected");
});

test("the duration of a run excludes the time for which it waited", options, async () => {
  await define("late", { argv: ["true"] });
  await page.route("**/v1/schedules/late", async (route) => {
    const json = await (await route.fetch()).json();
    const run = { task: "a".repeat(32), state: "succeeded", tick_ms: 0, ended_ms: 7_200_000 };
    json.runs = [
      { ...run, took_ms: 42_000 },
      { ...run, state: "cancelled" },
    ];
    await route.fulfill({ json });
  });
  await visit("#schedule?name=late");
  await shown(".bars td.number", "42");
  assert.deepEqual(await page.locator(".bars td.number").allTextContents(), ["42 s", "–"]);
});

test("Run again keeps a date parameter equal to the nominal date", options, async () => {
  await define("dated", { job: "daily-load" });
  await api("POST", "schedules/dated/backfill", { from: "2025-01-01", to: "2025-01-01" });
  await visit("#job?name=daily-load");
  await page.locator("main a.open[href^='#task']").first().click();
  const runAgain = async (label, keepsDate) => {
    await shown("article header .state", "succeeded");
    await page.locator(".parameters").waitFor();
    await click("Run again…", "article header");
    await shown("#repeats-hint", /TASKD_DATE is \d{4}-/);
    assert.equal(await page.getByLabel("day").inputValue(), "");
    await page.getByLabel(label).setChecked(keepsDate);
    await click("Start run", ".run-form");
    await shown("#output", /parameter (\S+), variable \1/);
    return (await page.locator("#output").innerText()).match(/variable (\S+)/)[1];
  };
  assert.equal(await runAgain("Keep the scheduled time", true), "2025-01-01");
  await shown("article", "2025-01-01 00:00:00 UTC");
  await shown("article", "dated, repetition");
  const today = await runAgain("Keep the scheduled time", false);
  assert.notEqual(today, "2025-01-01");
  assert.equal(await runAgain("Keep the date", true), today);
});

test("a polling step shows what it waits for", options, async () => {
  const { id } = await api("POST", "jobs/await-file/runs", {});
  await visit(`#task?id=${id}`);
  await shown("article .dim", "polls");
  await shown("article", "last check: exit 1");
  await shown("td.end", "not yet");
  assert.deepEqual(await unfit(page), []);
  await api("POST", `tasks/${id}/cancel`, {});
});
