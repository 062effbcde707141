// What a person does with the page, in a real browser.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { behind, open, real, submit, unfit } from "./browser.mjs";
import { EVIL, task } from "./scenes.mjs";

const LONG_MS = 200; // whoever waits longer feels a stall

let browser;
before(async () => (browser = await open()));
afterEach(() => browser.leave());
after(() => browser.close());

/** A name that no task has yet. */
const name = (word) => `${word}-${Date.now().toString(36)}`;

test("the keyboard alone finds a failed task, opens it and retries it", async () => {
  const url = browser.at("night");
  const page = await browser.page(url);
  const broken = name("broken");
  await submit(page, url, [[broken, ["false"]]]);
  await page.locator(".problems", { hasText: broken }).waitFor(); // by itself, without a reload

  await page.keyboard.press("/");
  await page.locator("#search:focus").waitFor();
  await page.keyboard.type(broken);
  await page.locator(".tasks tbody tr[data-id]:only-child").waitFor();
  await page.keyboard.press("Enter");
  await page.locator("a.open:focus", { hasText: broken }).waitFor();
  await page.keyboard.press("Enter");
  await page.locator("article h1", { hasText: broken }).waitFor();
  assert.match(await page.locator(".why").textContent(), /\S/);
  await page.keyboard.press("r");
  await page.locator(".notice", { hasText: `${broken} was requeued` }).waitFor();

  await page.keyboard.press("Escape"); // the notice
  await page.keyboard.press("Escape");
  await page.locator("a.open:focus", { hasText: broken }).waitFor();
  assert.deepEqual(page.wrong, []);
});

test("what is ended is asked for first, and the harmless button has the focus", async () => {
  const url = browser.at("night");
  const page = await browser.page(url);
  const both = name("long");
  await submit(page, url, [[`${both} 1`, ["sleep", "600"]], [`${both} 2`, ["sleep", "600"]]]);
  await page.goto(`${url}#tasks?q=${both}`);
  await page.locator(".tasks tbody tr[data-id]").nth(1).waitFor();
  for (const key of ["j", "x", "j", "x", "c"]) await page.keyboard.press(key);
  await page.getByRole("heading", { name: "Cancel 2 tasks?" }).waitFor();
  assert.equal(await page.evaluate(() => document.activeElement.textContent), "Go back");
  await page.keyboard.press("Tab");
  await page.keyboard.press("Enter");
  await page.locator(".notice", { hasText: "2 tasks cancelled" }).waitFor();
  assert.deepEqual(page.wrong, []);
});

test("selected tasks are retried", { skip: real }, async () => {
  const page = await browser.page(`${browser.at("huge")}#tasks?q=block-098&state=failed`);
  await page.locator(".tasks tbody input").first().click();
  await page.getByRole("button", { name: "Retry 1" }).click();
  await page.locator(".notice", { hasText: "1 task requeued" }).waitFor();
});

test("all that match are retried, with their number first and what became of each", { skip: real }, async () => {
  const page = await browser.page(`${browser.at("huge")}#tasks?q=block-099&state=failed,dead`);
  await page.locator(".selection", { hasText: "20 tasks" }).waitFor();
  await page.locator(".tasks tbody input").first().click();
  await page.getByRole("button", { name: "Select all matching" }).click();
  await page.getByRole("button", { name: "Retry 20" }).click();
  await page.getByRole("heading", { name: "Retry 20 tasks?" }).waitFor();
  await page.getByRole("button", { name: "Retry 20 tasks" }).click();
  await page.locator(".notice", { hasText: "19 tasks requeued" }).waitFor();
  await page.locator(".notice summary", { hasText: "1 task was not changed" }).click();
  await page.locator(".notice li", { hasText: "the task has already finished" }).waitFor();
  assert.deepEqual(page.wrong, []);
});

test("a failure group without matching tasks still shows its warnings", { skip: real }, async () => {
  const page = await browser.page(`${browser.at("calm")}#workers`);
  const group = { id: "mail:1", kind: "mail", error: "bounced", example: "1".repeat(32), retrying: 0, failed: 1 };
  await page.route("**/v1/failures", (route) => route.fulfill({ json: { groups: [group], total: 1 } }));
  await page.route("**/failures/bulk", (route) => route.fulfill({ json: { matched: 0, done: 0, refused: [], warnings: ["tasks were purged"] } }));
  await page.reload();
  await page.locator(".failures").getByRole("button", { name: "Retry" }).click();
  await page.locator(".notice", { hasText: "Warning: tasks were purged" }).waitFor();
});

test("a bulk retry reports archived tasks and retries every page of them", { skip: real }, async () => {
  const page = await browser.page(`${browser.at("huge")}#tasks?q=block-097&state=failed,dead`);
  await page.route("**/tasks/bulk", (route) => {
    const { filter, expect } = route.request().postDataJSON();
    const pages = { log: { matched: 0, next: "first" }, first: { matched: 4, next: "last" }, last: { matched: 3 } };
    const result = filter.history ? pages[filter.cursor ?? "log"] : { matched: 20, omitted: { archived: 7 } };
    return route.fulfill({ json: { done: expect ? result.matched : 0, refused: [], refused_more: 0, as_of_ms: 1, ...result } });
  });
  await page.locator(".tasks tbody input").first().click();
  for (const name of ["Select all matching", "Retry 20", "Retry 20 tasks"]) await page.getByRole("button", { name }).click();
  await page.locator(".notice", { hasText: "Not included: 7 tasks in the archive" }).waitFor();
  for (const name of ["Retry archived tasks", "Retry 7 tasks"]) await page.getByRole("button", { name }).click();
  await page.locator(".notice", { hasText: "7 tasks requeued" }).waitFor();
  assert.deepEqual(page.wrong, []);
});

test("a retry respects dependencies and offers the cancelled dependents", { skip: !real }, async () => {
  const url = browser.at("night");
  const page = await browser.page(url);
  const api = (path) => new URL(`v1/tasks${path}`, url).href;
  const add = async (data) => (await (await page.context().request.post(api(""), { data })).json()).id;
  const first = await add({ name: name("verify"), argv: ["false"] });
  const second = await add({ name: name("delete"), argv: ["true"], rules: { after: [{ task: first, on: "success" }] } });
  const click = (label, within = "article") => page.locator(within).getByRole("button", { name: label, exact: true }).click();
  const show = async (id, state) => {
    await page.goto(`${url}#task?id=${id}`);
    await page.locator(`article[data-id="${id}"] header`, { hasText: state }).waitFor();
  };

  await show(first, "failed");
  await click("Retry");
  await page.locator(".notice", { hasText: "1 dependent task remains cancelled" }).waitFor();
  await click("Retry dependents", ".notice");
  await page.locator(".notice", { hasText: "Dependent tasks requeued" }).waitFor();

  await show(second, "cancelled");
  await click("Retry");
  await page.locator(".notice", { hasText: "but that task's state is failed" }).waitFor();
  assert.deepEqual(await unfit(page), []);
  await click("Retry anyway", ".notice");
  await click("Retry anyway", "#ask");
  await page.locator("article header", { hasText: "succeeded" }).waitFor();
  assert.deepEqual(page.wrong, []);
});

test("a long list scrolls and is searched without a stall", async () => {
  const page = await browser.page(browser.at("huge"));
  await page.locator('a[href="#tasks"]').click();
  await page.locator(".tasks tbody tr[data-id]").first().waitFor();
  const rows = () => page.evaluate(() => document.querySelectorAll(".tasks tbody tr").length);
  const frame = () => page.evaluate(() => new Promise(requestAnimationFrame));
  const longest = await browser.busy(page, async () => {
    for (let turn = 0; turn < 60; turn++) {
      await page.mouse.wheel(0, 5_000);
      await frame();
      assert.ok((await rows()) < 120, "only the rows that can be seen are there");
    }
    const deep = await page.evaluate(() => Number(document.querySelector(".tasks tr[data-id]").getAttribute("aria-rowindex")));
    if (!real) assert.ok(deep > 4_000, `60 turns of the wheel lead to row ${deep}`);
    await page.keyboard.press("/");
    await page.keyboard.type("block-0999", { delay: 30 });
    if (!real) await page.locator(".selection", { hasText: /^100 tasks/ }).waitFor();
  });
  assert.ok(longest < LONG_MS, `the page was busy for ${longest} ms`);
  assert.deepEqual(page.wrong, []);
});

test("everybody can use it: light and dark, wide and narrow", async () => {
  for (const colorScheme of ["light", "dark"]) {
    for (const width of [1400, 400]) {
      const url = browser.at("night");
      const page = await browser.page(url, { colorScheme, viewport: { width, height: 900 } });
      for (const view of ["#", "#tasks", "open"]) {
        if (view === "open") await page.locator(".tasks a.open").first().click();
        else await page.goto(url + view);
        await page.locator("main a.open, main article").first().waitFor();
        assert.deepEqual(await unfit(page), [], `${view} ${colorScheme} at ${width}`);
        const over = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
        assert.ok(over <= 0, `${view} at ${width} is ${over} pixels too wide`);
      }
      assert.deepEqual(page.wrong, []);
      await browser.leave();
    }
  }
});

test("what people write stays text", async () => {
  const url = browser.at("strange");
  const page = await browser.page(url);
  if (real) await submit(page, url, [[EVIL, ["sh", "-c", `echo '${EVIL}'; exit 1`]]]);
  const row = page.locator("main a.open", { hasText: "<img" }).first();
  await row.waitFor();
  await row.click();
  await page.locator("#output", { hasText: "<img" }).waitFor();
  assert.equal(await page.locator("img").count(), 0);
  assert.doesNotMatch(await page.title(), /owned/);
  assert.deepEqual(page.wrong, []);
});

test("the workers view leads to results and tracebacks, which stay text", { skip: real }, async () => {
  const page = await browser.page(browser.at("shop"), { viewport: { width: 400, height: 900 } });
  const open = async (kind) => {
    await page.getByRole("link", { name: "Workers" }).click();
    await page.locator(".kinds a", { hasText: kind }).click();
    await page.locator(".tasks tbody tr[data-id]:only-child a.open", { hasText: kind }).click();
  };
  await page.getByRole("link", { name: "Workers" }).click();
  assert.match(await page.locator(".kinds tr", { hasText: "shop.refund" }).innerText(), /none\s+1,200/);
  assert.match(await page.locator(".workers tr", { hasText: "web-1" }).innerText(), /ready\s+3\/8/);
  assert.deepEqual(await unfit(page), []);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "it fits a narrow screen");

  await open("shop.charge");
  assert.equal(await page.locator("#result").textContent(), JSON.stringify(EVIL));
  await open("shop.refund");
  assert.equal(await page.locator("#log-records").textContent(), `INFO ${EVIL}`);
  assert.ok((await page.locator("#traceback").textContent()).endsWith(`line 7\nValueError: ${EVIL}`));
  assert.equal(await page.locator("img, #output").count(), 0);
  assert.deepEqual([page.wrong, page.consoleErrors], [[], []]);
});

test("it works behind a path", async () => {
  const proxy = await behind("/ops/taskd/", browser.at("night"));
  try {
    const page = await browser.page(proxy.url);
    const outside = [];
    page.on("request", (request) => request.url().startsWith(proxy.url) || outside.push(request.url()));
    await page.reload();
    await page.locator("h2", { hasText: "Nodes" }).waitFor();
    await page.locator('a[href="#tasks"]').click();
    await page.locator(".tasks").waitFor();
    assert.deepEqual(outside, []);
    assert.deepEqual(page.wrong, []);
  } finally {
    proxy.close();
  }
});

test("who may only look is told so, and can log in", { skip: real }, async () => {
  const page = await browser.page(browser.at("strange"));
  const retry = page.locator(".problems button").first();
  assert.match(await retry.getAttribute("title"), /log in with a token/);
  await retry.focus();
  await page.keyboard.press("Enter");
  await page.keyboard.type("wrong");
  await page.keyboard.press("Enter");
  await page.getByRole("alert").filter({ hasText: "invalid token" }).waitFor();
  await page.locator("[name=token]").fill("secret");
  await page.keyboard.press("Enter");
  await page.locator("#top", { hasText: "ops (operator)" }).waitFor();
  await page.locator(".problems button:not([aria-disabled])").first().waitFor();
});

test("each finding of the status is shown with its own remedy", { skip: real }, async () => {
  const page = await browser.page(browser.at("trouble"));
  const [first, second, ...others] = await page.locator(".sentence .remedy").allTextContents();
  assert.match(first, /^service iscsi: .*Hint: find the machine/s);
  assert.match(second, /^n1 cannot write .*Hint: on n1: run .*df.* to check the free space/s);
  assert.deepEqual([others, page.wrong], [[], []]);
});

test("a lost connection is told with the time of what stands there, and found again", { skip: real }, async () => {
  const page = await browser.page(browser.at("calm"));
  const calm = browser.mock.cluster("calm");
  await page.locator(".nodes").waitFor();
  calm.down = true;
  calm.hangUp();
  await page.locator("#sentence", { hasText: "NO RESPONSE" }).waitFor();
  await page.locator(".known", { hasText: /last updated at \d\d:\d\d:\d\d/ }).waitFor();
  calm.down = false;
  await page.locator("#sentence", { hasText: "HEALTHY" }).waitFor();
});

test("without a leader, what was last known stays, in grey and with its time", { skip: real }, async () => {
  const page = await browser.page(browser.at("calm"));
  const calm = browser.mock.cluster("calm");
  const { status } = calm;
  await page.locator(".figures", { hasText: "18,402 succeeded" }).waitFor();
  const summary = "NO LEADER for 1.1 s: n1 is the first candidate, but it is not responding";
  Object.assign(calm, { leaderless: true, status: () => ({ ...status(), health: "no_leader", summary, leader: null, tasks: {} }) });
  const asked = Date.now();
  calm.announce();
  await page.locator("#sentence", { hasText: summary }).waitFor();
  assert.ok(Date.now() - asked < 2_000, "the sentence comes at once");
  await page.locator(".known", { hasText: /last updated at \d\d:\d\d:\d\d/ }).waitFor();
  assert.match(await page.locator(".figures").textContent(), /18,402/);
  Object.assign(calm, { leaderless: false, status });
  calm.announce();
  await page.locator(".known").waitFor({ state: "detached" });
});

test("output is followed to its end, unless the reader has scrolled up", { skip: real }, async () => {
  const night = browser.mock.cluster("night");
  const task = night.tasks.find(({ state }) => state === "running");
  task.output = ["0%\r50%\r100%\n" + "\x1b[32mline\x1b[0m\n".repeat(50_000)];
  const page = await browser.page(`${browser.at("night")}#task?id=${task.id}`);
  const box = page.locator("#output");
  await box.filter({ hasText: "region 2 of" }).waitFor();
  const { length, below } = await box.evaluate((box) => ({ length: box.textContent.length, below: box.scrollHeight - box.scrollTop - box.clientHeight }));
  assert.ok(length < 500_000 && below < 30, `${length} characters, ${below} pixels below`);
  await box.evaluate((box) => (box.scrollTop = 0));
  await page.waitForTimeout(1_000);
  assert.equal(await box.evaluate((box) => box.scrollTop), 0);
});

test("interrupted output is resumed without gaps or duplicates", { skip: real }, async () => {
  const task = browser.mock.cluster("night").tasks.find(({ state }) => state === "running");
  Object.assign(task, { output: ["first\n"], cut: "reset" });
  const page = await browser.page(`${browser.at("night")}#task?id=${task.id}`);
  const box = page.locator("#output");
  await box.filter({ hasText: "region 2 of" }).waitFor();
  task.cut = "close";
  await box.filter({ hasText: "region 4 of" }).waitFor();
  delete task.cut;
  const regions = [1, 2, 3, 4].map((line) => `region ${line} of 4096: clean`);
  assert.deepEqual((await box.textContent()).split("\n").slice(0, 5), ["first", ...regions]);
});

test("many changes cause few requests", { skip: real }, async () => {
  const page = await browser.page(browser.at("calm"));
  const calm = browser.mock.cluster("calm");
  await page.locator(".nodes").waitFor();
  const all = () => Object.values(calm.asked).reduce((sum, each) => sum + each, 0);
  await page.waitForTimeout(1_500);
  calm.asked = {};
  for (let at = 0; at < 2_000; at++) calm.tell({ what: "task", task: calm.tasks[at % 100].id, state: "failed", words: `task ${at} failed` });
  await page.locator(".events", { hasText: "task 1999 failed" }).waitFor();
  const before = all();
  await page.waitForTimeout(3_000);
  assert.ok(all() > 0 && all() - before <= 12, JSON.stringify(calm.asked));
});

test("Friday's failures are listed and red on Monday", { skip: real }, async () => {
  const calm = browser.mock.cluster("calm");
  const [recovered, skipping] = calm.schedules;
  const failure = (title, schedule) => task(title, "failed", { ago: 4_000, tries: [["n2", 4_000, 1, { exited: { code: 1 } }]], schedule });
  const run = (state, minutes) => ({ state, at_ms: Date.now() - minutes * 60_000, took_ms: 60_000 });
  recovered.recent = [run("failed", 4_000), run("succeeded", 1)];
  Object.assign(skipping, { recent: [run("failed", 4_000)], last: { at_ms: Date.now(), end: "missed" }, last_state: null });
  const flaky = Array.from({ length: 120 }, () => failure("flaky", recovered.name));
  calm.tasks = [...flaky, failure("payroll"), failure("invoices", skipping.name)];

  const page = await browser.page(browser.at("calm"));
  const titles = (heading) => page.locator(`h2:text("${heading}") + .problems a.open`);
  await titles("a later run succeeded").first().waitFor();
  assert.deepEqual(await titles("Needs attention").allTextContents(), ["invoices", "payroll"]);
  const bars = page.locator("tr", { hasText: recovered.name }).locator(".runs rect");
  const fills = await bars.evaluateAll((all) => all.map((bar) => getComputedStyle(bar).fill));
  const red = await page.locator(".problems .what .bad").first().evaluate((word) => getComputedStyle(word).color);
  assert.deepEqual(fills.map((fill) => fill === red), [true, false]);

  const payroll = page.locator(".problems li", { hasText: "payroll" });
  await payroll.getByRole("button", { name: "Acknowledge" }).click();
  await page.locator("#ask").getByRole("button", { name: "Acknowledge" }).click();
  await payroll.waitFor({ state: "detached" });
  assert.deepEqual([...page.wrong, ...(await unfit(page))], []);
});
