// Jobs, runs and colored output, against the mock server's scene `pipelines`.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { open, real, unfit } from "./browser.mjs";
import { EVIL } from "./scenes.mjs";

const options = { skip: real };

let browser;
before(async () => (browser = await open()));
afterEach(() => browser.leave());
after(() => browser.close());

const scene = () => browser.mock.cluster("pipelines");
const visit = (hash, settings) => browser.page(browser.at("pipelines") + hash, settings);
const toRun = (job) => `#task?id=${scene().tasks.find(({ spec }) => spec.rules?.job === job).id}`;

test("the form sends its values, shows errors, and repeats a lost request with the same ID", options, async () => {
  const page = await visit("#jobs");
  await page.locator(".jobs").getByRole("link", { name: "backup", exact: true }).click();
  const sent = [];
  const responses = [(route) => route.fulfill({ status: 400, json: { detail: "parameter volume: must match v[0-9]+" } }), (route) => route.abort()];
  await page.route("**/runs", (route) => {
    sent.push(route.request().postDataJSON());
    return responses.shift()?.(route) ?? route.continue();
  });
  const start = () => page.getByRole("button", { name: "Start run" }).click();
  await start(); // required fields are empty
  await page.getByLabel("volume").fill("x");
  await page.getByLabel("target").selectOption("tape");
  await page.getByLabel("c", { exact: true }).check();
  await page.getByLabel("verify").uncheck();
  await start();
  await page.locator(".field:has(#param-volume:focus) [role=alert]", { hasText: "must match" }).waitFor();
  await page.getByLabel("volume").fill("v7");
  await start();
  await page.getByRole("alert").filter({ hasText: "No response" }).waitFor();
  await start();
  await page.locator("h1", { hasText: "Run backup" }).waitFor();
  assert.deepEqual(sent[1].params, { volume: "v7", target: "tape", zones: "a,c", verify: "false" });
  assert.deepEqual(sent.map(({ id }) => id === sent[1].id), [false, true, true]);

  await page.locator(".parameters").waitFor();
  await page.getByRole("button", { name: "Run again" }).click();
  assert.equal(await page.getByLabel("volume").inputValue(), "v2");
  assert.deepEqual(page.wrong, []);
});

test("a failed item among 10,000 is shown first, and any other is reached by paging", options, async () => {
  const page = await visit(toRun("backup"));
  await page.locator(".step[aria-current]", { hasText: "3 of 10,000 failed" }).waitFor();
  await page.locator(".items tr.on", { hasText: "part-1234" }).waitFor();
  await page.getByRole("link", { name: "Browse all 10,000" }).click();
  await page.getByLabel("Range of items").selectOption("9900");
  await page.getByRole("link", { name: "part-9999" }).click();
  await page.locator("#output", { hasText: "copy 9999" }).waitFor();
  assert.equal(await page.locator(".items tbody tr").count(), 100);
  await page.getByRole("link", { name: "Task details" }).click();
  await page.getByRole("link", { name: "View run" }).click();
  await page.locator(".step-panel #output", { hasText: "copy 9999" }).waitFor();
  assert.deepEqual([page.wrong, page.consoleErrors], [[], []]);
});

test("the keyboard reaches the live log of a step among 200", options, async () => {
  const page = await visit(toRun("build"));
  await page.locator(".graph .step").nth(199).waitFor();
  await page.locator(".totals a").last().focus();
  for (const key of ["Tab", ...Array(9).fill("ArrowRight"), "ArrowDown", "Enter"]) await page.keyboard.press(key);
  await page.locator(".step.running[aria-current]:focus").waitFor();
  await page.locator("#output", { hasText: "region 2 of" }).waitFor();
  const overlaps = await page.locator("foreignObject").evaluateAll((all) => {
    const boxes = all.map((box) => box.getBoundingClientRect());
    return boxes.filter((one, at) => boxes.slice(0, at).some((two) => one.left < two.right && two.left < one.right && one.top < two.bottom && two.top < one.bottom));
  });
  assert.deepEqual([overlaps, page.wrong], [[], []]);
});

test("output keeps its colors across chunks, and loses other escape sequences", options, async () => {
  const page = await visit(toRun("backup"));
  await page.locator("#output .ansi-underline").waitFor();
  assert.deepEqual((await page.locator("#output").textContent()).split("\n").slice(0, 2), ["100%", `error: ${EVIL}`]);
  assert.equal(await page.locator("#output .ansi-bold.ansi-fg").textContent(), "error:");
  const color = (code) => page.locator("#output span", { hasText: code }).evaluate((span) => span.style.getPropertyValue("--fg"));
  assert.deepEqual(await Promise.all(["38;5;226", "38:5:255", "38:2::0:0:0"].map(color)), ["rgb(255 255 0)", "rgb(238 238 238)", "rgb(0 0 0)"]);
  assert.deepEqual([await page.locator("img").count(), page.wrong], [0, []]);
});

test("the task list omits steps, unless they are requested or the cluster cannot filter them", options, async (context) => {
  const page = await visit("#tasks");
  const steps = page.locator(".tasks a.open", { hasText: "build/" });
  await page.locator(".tasks tr", { hasText: "backup" }).filter({ hasText: "30 min" }).waitFor();
  assert.equal(await steps.count(), 0);
  await page.getByRole("link", { name: "Show steps" }).click();
  await steps.first().waitFor();

  scene().level = 2;
  context.after(() => (scene().level = 3));
  // A background request can discover the lower level first, which removes the link that hides the steps.
  await page.evaluate(() => (location.hash = "#tasks"));
  await page.getByRole("link", { name: /(Show|Hide) steps/ }).waitFor({ state: "detached" });
  await steps.first().waitFor();
});

test("jobs and runs are accessible and fit the window: light and dark, wide and narrow", options, async () => {
  const views = { "#jobs": ".jobs", "#job?name=backup": ".run-form", [toRun("backup")]: ".ansi-underline", [`${toRun("backup")}&as=timeline&from=0`]: ".pager select" };
  for (const [colorScheme, width] of [["light", 1400], ["dark", 400]]) {
    const page = await visit("", { colorScheme, viewport: { width, height: 900 } });
    for (const [hash, ready] of Object.entries(views)) {
      await page.goto(browser.at("pipelines") + hash);
      await page.locator(ready).waitFor();
      assert.deepEqual(await unfit(page), [], `${hash} ${colorScheme}`);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${hash} is wider than ${width} pixels`);
    }
    await browser.leave();
  }
});

test("a task of a @reboot schedule has no scheduled time to run again", options, async () => {
  const { tasks, schedules } = browser.mock.cluster("night");
  const { id, spec } = tasks.find((task) => task.spec.origin && task.finished_ms);
  const schedule = schedules.find(({ name }) => name === spec.origin.schedule);
  const page = await browser.page(`${browser.at("night")}#task?id=${id}`);
  const again = page.getByRole("button", { name: "Run again…" });
  await again.waitFor();
  schedule.spec.cron = "@reboot";
  await Promise.all([page.waitForResponse("**/v1/schedules*"), page.reload()]);
  await page.getByRole("button", { name: "Retry", exact: true }).waitFor();
  assert.equal(await again.count(), 0);
  assert.deepEqual(page.wrong, []);
});

test("an acknowledged failure no longer needs attention, and names its author", options, async () => {
  const page = await visit("");
  const entry = page.locator(".problems li", { hasText: "step copy failed" });
  await entry.getByRole("button", { name: "Acknowledge" }).click();
  await page.getByLabel("Note").fill("disk replaced");
  await page.keyboard.press("Enter");
  await entry.waitFor({ state: "detached" });
  await page.goto(browser.at("pipelines") + toRun("backup"));
  await page.locator(".acknowledged", { hasText: /by user:ada .*: disk replaced/ }).waitFor();
  assert.deepEqual(page.wrong, []);
});
