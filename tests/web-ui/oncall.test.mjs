// The routine jobs of an engineer on call. Each starts on the overview and takes at most three interactions.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { open, real, unfit } from "./browser.mjs";
import { call, DEPLOYED_MS, REFUND_EFFECT } from "./oncall.mjs";
import { task } from "./scenes.mjs";

const INTERACTIONS_MAX = 3;
const ROWS = ".tasks tbody tr[data-id]";
const options = { skip: real };

let browser;
let page;
before(async () => (browser = await open()));
afterEach(async () => {
  const wrong = page?.wrong ?? [];
  await browser.leave();
  browser.mock?.reset();
  assert.deepEqual(wrong, []);
});
after(() => browser.close());

const cluster = () => browser.mock.cluster("oncall");
const visit = async (hash = "") => (page = await browser.page(browser.at("oncall") + hash));
const link = (name) => page.getByRole("link", { name, exact: true });
const button = (name, within = "body") => page.locator(within).getByRole("button", { name, exact: true });
const shown = (selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
const ofKind = (kind) => cluster().tasks.filter(({ spec }) => spec.kind === kind);

/** Waits until the list has exactly these previews. */
const listed = (...previews) => page.waitForFunction((expected) =>
  [...document.querySelectorAll(".tasks .params")].map((one) => one.textContent).join("|") === expected, previews.join("|"));

/** Runs a job, and counts in the page each click and each field that receives text. Enter belongs to the text before it. */
const job = (name, work) => test(`${name} in at most ${INTERACTIONS_MAX} interactions`, options, async (context) => {
  await visit();
  await page.evaluate(() => {
    let field = null;
    globalThis.interactions = 0;
    const record = ({ type, target }) => {
      if (type === "pointerdown" || target !== field) globalThis.interactions += 1;
      field = type === "input" ? target : null;
    };
    for (const type of ["pointerdown", "input"]) document.addEventListener(type, record, true);
  });
  await work();
  const interactions = await page.evaluate(() => globalThis.interactions);
  context.diagnostic(`${interactions} interactions`);
  assert.ok(interactions >= 1 && interactions <= INTERACTIONS_MAX, `${interactions} interactions`);
});

job("a task is found by an argument", async () => {
  await page.getByLabel("Find a task").click();
  await page.keyboard.type("customer=4711\n");
  await listed("customer=4711, currency=EUR");
  await page.locator(`${ROWS} a.open`).click();
  await shown("article h1", "shop.invoice");
});

job("the cause of last night's failure is shown despite 600 newer errors", async () => {
  await shown(".problems li", "600 failed, the latest: SMTPError: connection 0 refused");
  await page.locator(".problems a.open", { hasText: "backup-volumes" }).click();
  await shown("#output", "No space left on device");
});

job("a failure group is retried", async () => {
  await button("Retry", '.problems li:has-text("600 failed")').click();
  await button("Retry 600 tasks").click();
  await shown(".notice", "600 tasks requeued");
  await page.getByText("600 failed").waitFor({ state: "detached" });
  assert.equal(cluster().tasks.filter(({ state }) => state === "queued").length, 600);
});

job("yesterday's queue wait is read", async () => {
  await link("Trends").click();
  await link("Yesterday").click();
  await shown("figcaption", "Tasks per 10 minutes");
  await shown(".trends .figures li", /^30 s\s+Queue wait p95$/);
});

job("the hours before and after a deployment are compared", async () => {
  await link("Trends").click();
  const field = page.getByLabel("Compare before and after");
  await field.click({ position: { x: 12, y: 12 } });
  await field.fill(new Date(DEPLOYED_MS).toLocaleString("sv").slice(0, 16).replace(" ", "T"));
  await shown(".comparison tr", /Duration p50\s*1\.2\d? s\s*4\.\d+ s\s*4× \(worse\)/);
  await shown(".changes tr", /shop\.charge.*1\.2\d? s →\s+4\.\d+ s \(worse\)/s);
});

job("suspended workflows are listed", async () => {
  await link("Workflows").click();
  await link("Suspended").click();
  await listed("order=9002");
  await shown(`${ROWS} td`, /^KeyError: 'carrier'$/);
});

job("a node is taken out of service", async () => {
  await button("Enter maintenance", '.nodes tr:has-text("n3")').click();
  await button("Enter maintenance", "#ask").click();
  await shown(".maintenance", "n3 is in maintenance: can be switched off");
});

test("the overview shows each ZooKeeper server, and how many more may fail", options, async () => {
  const server = (id, more) => ({ address: `10.0.0.${id}:2281`, votes: true, nodes: [`n${id}`], in_maintenance: false, ...more });
  const servers = [
    server(1, { health: "up", mode: "leader" }),
    server(2, { health: "down", problem: "refuses connections" }),
    server(3, { health: "down", problem: "does not respond", in_maintenance: true }),
  ];
  const status = cluster().status();
  status.coordination.ensemble = { servers, tolerated_failures: 0 };
  cluster().status = () => status;
  await visit();
  await shown(".ensemble tr", /10\.0\.0\.1:2281\s+n1\s+leader/);
  await shown(".ensemble tr", /n2\s+down\s+refuses connections/);
  await shown(".ensemble tr", /n3\s+in maintenance/);
  await shown(".ensemble p", "No more servers may fail");
  assert.deepEqual(await unfit(page), []);
});

test("larger groups of the same kind do not hide a job, and a group links to its members", options, async () => {
  const failure = (name) => task(name, "failed", { tries: [["n2", 1, 0.1, { exited: { code: 1 } }]] });
  cluster().tasks.unshift(...Array.from({ length: 24 }, (_, at) => failure(`tool-${at % 12}`)));
  await visit();
  await shown(".problems li", "backup-volumes");
  await page.getByRole("button", { name: /^Show \d+ more/ }).click();
  await link("600 failed").click();
  await shown(".tasks .gate", "SMTPError");
  await shown(ROWS, "to=user-0@example.com");
  await page.locator(`${ROWS} input`).first().click();
  await button("Select all matching").click();
  await button("Retry 600").waitFor();
});

test("workflows are filtered by state and version, and use no slots", options, async () => {
  await visit();
  await shown(".figures", "4 workflows");
  await shown(".figures li", /^\s*1 running/);
  await link("1 workflow").click();
  await listed("order=9002");
  await link("Waiting").click();
  await listed("order=9003", "order=9004");
  await page.getByLabel("Version").fill("2");
  await listed("order=9003");
  await shown(ROWS, /waiting.*5 h 54 min.*for signal paid, until/s);
  await page.locator(`${ROWS} input`).click();
  await button("Cancel 1").click();
  await shown("#ask[open]", "Cancel 1 workflow?");
});

test("a workflow shows its steps and messages, and its retrying step runs on request", options, async () => {
  await visit(`#task?id=${ofKind("shop.order")[0].id}`);
  await shown(".journal tr", /item-0\s+message\s+items from token:shop\s+\+5 h 40 min/);
  await button("Run now", ".step-panel").waitFor();
  await button("Run now", "article header").click();
  await shown(".notice", "continues now");
  await button("Run now", "article header").waitFor({ state: "detached" });
});

test("a hint links to the task that it explains, and a suspended workflow runs on request", options, async () => {
  const [parent, suspended] = ofKind("shop.order");
  parent.why.remedy = `taskd task why ${suspended.id}`;
  await visit(`#task?id=${parent.id}`);
  await link(`task ${suspended.id.slice(0, 8)}`).click();
  await shown("article header", "suspended");
  await button("Run now", "article header").click();
  await shown(".notice", "continues now");
});

test("a delayed task runs from its row", options, async () => {
  await visit("#tasks?state=scheduled");
  await shown(ROWS, "due in 5 h 52 min");
  await button("Run now", ROWS).click();
  await shown(".notice", "was queued");
  assert.equal(ofKind("shop.remind")[0].state, "queued");
});

test("decisions are hidden in the events and in lists until they are requested", options, async () => {
  await visit();
  await button("Show decisions").waitFor();
  assert.doesNotMatch(await page.locator(".events ol").innerText(), /decision/);
  await button("Show decisions").click();
  await shown(".events ol", "a decision of shop.order");
  await page.goto(`${browser.at("oncall")}#tasks?kind=shop.step`);
  await listed("step=charge", "step=ship");
  await link("Show decisions").click();
  await listed("step=charge", "step=ship", "step=");
});

test("every confirmation of a cancellation names its effects", options, async () => {
  const confirms = async (label, within, effect = REFUND_EFFECT) => {
    await button(label, within).click();
    await shown("#ask[open] .effects", effect);
    await button("Go back").click();
  };
  await visit("#workers");
  await confirms("Cancel", ".failures");
  await page.goto(`${browser.at("oncall")}#tasks?q=shop.step`);
  await page.locator(ROWS, { hasText: "step=ship" }).getByRole("checkbox").click();
  await confirms("Cancel 1");
  await button("Select all matching").click();
  await shown(".selection", "All matching tasks selected");
  await confirms("Cancel 1");
  await page.locator(ROWS, { hasText: "step=ship" }).getByRole("link").click();
  await confirms("Cancel", "article");
  cluster().level = 4;
  await confirms("Cancel", "article", "may also end");
});

test("an ID finds its task, which a bulk action on the search does not include", options, async () => {
  const [reminder] = ofKind("shop.remind");
  reminder.id = `4711${reminder.id.slice(4)}`;
  const later = call("shop.remind", "scheduled", { customer: 4711 }, { ago: 1 });
  cluster().tasks.unshift(later);
  await visit("#tasks?q=4711");
  await shown(ROWS, "ID match");
  await page.locator(`${ROWS} input`).nth(1).click();
  await button("Select all matching").click();
  await shown(".selection", "All matching tasks selected");
  assert.deepEqual(await page.locator(`${ROWS} input`).evaluateAll((boxes) => boxes.map(({ checked }) => checked)), [false, true, true]);
  for (const name of ["Cancel 1", "Cancel 1 task"]) await button(name).click();
  await shown(".notice", "1 task cancelled");
  assert.deepEqual([later.state, reminder.state], ["cancelled", "scheduled"]);
});

test("a bulk action excludes tasks that arrived after the list was read", options, async () => {
  cluster().tasks.unshift(call("shop.remind", "scheduled", { customer: 816 }, { ago: 1 }));
  await visit("#tasks?q=shop.remind");
  await page.locator(`${ROWS} input`).first().click();
  cluster().tasks.unshift({ ...call("shop.remind", "scheduled", { customer: 817 }, { ago: 0 }), submitted_ms: Date.now() });
  for (const name of ["Select all matching", "Cancel 2", "Cancel 2 tasks"]) await button(name).click();
  await shown(".notice", "2 tasks cancelled");
  assert.deepEqual(ofKind("shop.remind").map(({ state }) => state), ["scheduled", "cancelled", "cancelled"]);
});

test("a shortcut on a task's page ignores the selection of the list", options, async () => {
  await visit("#tasks?kind=shop.mail");
  await page.locator(`${ROWS} input`).first().click();
  await page.locator(`${ROWS} a.open`).nth(1).click();
  await shown("article h1", "shop.mail");
  await page.keyboard.press("r");
  await shown(".notice", "requeued");
  assert.deepEqual(ofKind("shop.mail").slice(0, 2).map(({ state }) => state), ["failed", "queued"]);
});

test("a menu does not show a filter that a link has removed", options, async () => {
  await visit("#workflows");
  await page.getByLabel("All kinds").selectOption("shop.mail");
  await link("Show all").click();
  await shown(ROWS, "order=9002");
  assert.equal(await page.getByLabel("All kinds").inputValue(), "");
});

test("a slow search stops, says that it is incomplete, and continues on request", options, async () => {
  await visit();
  await page.clock.install();
  await page.route(/search=4711/, async (route) => {
    if (route.request().url().includes("cursor=")) return route.continue();
    await page.clock.fastForward(6_000);
    return route.fulfill({ json: { tasks: [], total: null, next: "s1", incomplete: true, warnings: ["2 payloads could not be read"] } });
  });
  await page.getByLabel("Find a task").fill("4711");
  await page.keyboard.press("Enter");
  await shown(".selection", "The search is incomplete");
  assert.equal(await page.locator(".empty").count(), 0);
  await button("Search further").click();
  await listed("customer=4711, currency=EUR");
  await shown(".warning", "2 payloads could not be read");
});

test("with an older leader, failures are listed singly and the search covers names", options, async () => {
  cluster().level = 4;
  await visit();
  await shown(".problems li", "SMTPError: connection 0 refused");
  await page.goto(`${browser.at("oncall")}#tasks?q=backup`);
  await shown(".warning", "only names were searched");
  await shown(ROWS, "backup-volumes");
  await link("Workflows").click();
  await shown(".selection", "upgrade");
  assert.equal(await page.locator(ROWS).count(), 0);
});

test("the charts of a new cluster span its few minutes, and a click compares", options, async () => {
  const { status } = cluster();
  const archive = [1, 2, 3].map((ago) => call("shop.charge", "succeeded", {}, { ago }));
  Object.assign(cluster(), { tasks: [], archive, status: () => ({ ...status(), archive: { oldest_ms: null } }) });
  await visit("#trends");
  await shown("figcaption", "Tasks per minute");
  await page.locator("[data-chart=waits] .u-over").click({ position: { x: 1, y: 50 } });
  await page.locator(".comparison").waitFor();
  const start = Number(/at=(\d+)/.exec(page.url())[1]);
  assert.ok(Date.now() - start < 10 * 60_000, `the axis starts at ${new Date(start)}`);
});

test("the new views are accessible, and fit wide and narrow screens in both themes", options, async () => {
  const views = [["#", ".problems a.all"], ["#workflows", ROWS], [`#task?id=${ofKind("shop.order")[0].id}`, ".attempts"], [`#trends?at=${DEPLOYED_MS}`, "canvas"]];
  await visit();
  for (const [hash, content] of views) {
    await page.goto(browser.at("oncall") + hash);
    await page.locator(content).first().waitFor();
    for (const [colorScheme, width] of [["light", 1400], ["dark", 400]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 900 });
      assert.deepEqual(await unfit(page), [], `${hash} at ${width}`);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${hash} fits ${width} pixels`);
    }
  }
});
