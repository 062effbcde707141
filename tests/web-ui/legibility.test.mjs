// Graphs, causes, values and confirmations are legible, against the mock server's scene `busy`.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { open, real, unfit } from "./browser.mjs";
import { GRAPHS, MAIL_ERROR } from "./busy.mjs";
import { call } from "./oncall.mjs";

const options = { skip: real };
const PHONE = { viewport: { width: 400, height: 800 }, colorScheme: "dark", hasTouch: true, isMobile: true };
const FAILED = "#tasks?state=failed,dead,timed_out,lost";

let browser;
before(async () => (browser = await open()));
afterEach(async () => {
  await browser.leave();
  browser.mock?.reset();
});
after(() => browser.close());

const scene = () => browser.mock.cluster("busy");
const visit = (hash, settings) => browser.page(browser.at("busy") + hash, settings);
const runOf = (job) => scene().tasks.find(({ spec }) => spec.rules?.job === job);
const button = (page, name) => page.getByRole("button", { name, exact: true });
const stepHeight = async (page) => Math.round((await page.locator(".step").first().boundingBox()).height);

async function assertFits(page) {
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth) <= page.viewportSize().width);
  assert.deepEqual([...page.wrong, ...(await unfit(page))], []);
}

test("25 steps fit the window without overlapping, in any shape", options, async () => {
  for (const [settings, heightMin] of [[{}, 35], [PHONE, 28]]) {
    const page = await visit("#jobs", settings);
    for (const job of Object.keys(GRAPHS)) {
      await page.goto(`${browser.at("busy")}#task?id=${runOf(job).id}`);
      await page.locator(`[data-id="${runOf(job).id}"] .step`).nth(24).waitFor();
      const [frame, ...boxes] = await page.locator(".graph, .step")
        .evaluateAll((all) => all.map((element) => element.getBoundingClientRect().toJSON()));
      assert.ok(frame.height < page.viewportSize().height, job);
      for (const [at, { left, right, top, bottom, height }] of boxes.entries()) {
        assert.ok(left >= frame.left && right <= frame.right && top >= frame.top && bottom <= frame.bottom, job);
        assert.ok(height >= heightMin, `a step of ${job} is ${height} pixels high`);
        const overlaps = (box) => left < box.right && box.left < right && top < box.bottom && box.top < bottom;
        assert.ok(!boxes.slice(0, at).some(overlaps), job);
      }
    }
    await assertFits(page);
  }
});

test("the graph is zoomed with buttons, keys and the wheel, and panned by dragging", options, async () => {
  const page = await visit(`#task?id=${runOf("deep").id}`);
  const fitted = await stepHeight(page);
  await button(page, "Zoom in").click();
  await page.keyboard.press("+");
  assert.ok(await stepHeight(page) > 1.5 * fitted);

  await page.locator(".graph").evaluate((frame) => frame.scrollTo(0, 0));
  const { x, y, width } = await page.locator(".step").first().boundingBox();
  await page.mouse.move(x + width + 10, y + 5);
  await page.mouse.down();
  await page.mouse.move(x + width - 90, y + 5, { steps: 2 });
  await page.mouse.up();
  assert.equal(await page.locator(".graph").evaluate((frame) => frame.scrollLeft), 100);

  await page.keyboard.press("0");
  assert.equal(await stepHeight(page), fitted);
  await page.keyboard.down("Control");
  await page.mouse.wheel(0, -100);
  await page.locator(".graph.zoomed").waitFor();
  assert.deepEqual(page.wrong, []);
});

test("the graph is zoomed with two fingers", options, async () => {
  const page = await visit(`#task?id=${runOf("wide").id}`, PHONE);
  const fitted = await stepHeight(page);
  const y = (await page.locator(".graph").boundingBox()).y + 60;
  const session = await page.context().newCDPSession(page);
  for (const [type, xs] of [["touchStart", [160, 240]], ["touchMove", [120, 280]], ["touchEnd", []]]) {
    await session.send("Input.dispatchTouchEvent", { type, touchPoints: xs.map((x) => ({ x, y })) });
  }
  await page.locator(".graph.zoomed").waitFor();
  assert.ok(await stepHeight(page) > 1.9 * fitted);
  await button(page, "Fit the graph").tap();
  assert.equal(await stepHeight(page), fitted);
});

test("the overview has the chart, the approvals and complete causes", options, async () => {
  for (const settings of [{}, PHONE]) {
    const page = await visit("", settings);
    await page.locator(".throughput", { hasText: "1,201 failed" }).waitFor();
    await page.locator(".problems li", { hasText: "version=4.2.0", has: button(page, "Approve") }).waitFor();
    await page.locator(".problems li", { hasText: MAIL_ERROR }).waitFor();
    await page.locator(".problems li", { hasText: "exit 23; output: error: 14 orders" }).waitFor();
    await page.locator(".throughput rect.bad").first().hover();
    await page.locator(".throughput .failed", { hasText: /^1 failed/ }).waitFor();
    await assertFits(page);
  }
});

test("a phone lists the cause of every outcome, and cuts long ones between words", options, async () => {
  const outcomes = [
    ["failed", { end: { exited: { code: 3 } }, output_line: "disk full" }, /^exit 3; output: disk full$/],
    ["failed", { end: { signaled: { signal: 9 } } }, /^signal 9$/],
    ["failed", { end: { refused: { message: "no such user\ndetails" } } }, /^no such user …$/],
    ["dead", { end: { failed: { message: "unreachable ".repeat(90) } } }, /^(unreachable )+unreachable…$/],
    ["lost", { end: { lost: { reason: "n1 stopped" } } }, /^n1 stopped$/],
    ["timed_out", { end: "timed_out" }, /^exceeded the run timeout of 5 s$/],
    ["timed_out", { end: { exited: { code: 1 } }, note: "queued for too long" }, /^queued for too long$/],
  ];
  scene().tasks = outcomes.map(([state, more]) => call("shop.sync", state, {}, { ago: 1, ...more }));
  for (const { spec } of scene().tasks) spec.run_timeout_ms = 5_000;
  const page = await visit(FAILED, PHONE);
  for (const [at, [, , expected]] of outcomes.entries()) {
    assert.match(await page.locator(".details:visible").nth(at).textContent(), expected);
  }
  await assertFits(page);
});

test("values keep their digits and order, and are copied without the Clipboard API", options, async () => {
  const task = scene().tasks.at(-1);
  task.spec.payload = [0, 255];
  task.result = String.raw`{"2":1.10,"1":[-1e400,{ }],"a\"{":"Zo\u00eb,\u202e\\"}`;
  const page = await visit(`#task?id=${task.id}`, { permissions: ["clipboard-read"] });
  const lines = ['{', '  "2": 1.10,', '  "1": [', "    -1e400,", "    {}", "  ],", '  "a\\"{": "Zoë,\\u202e\\\\"', "}"];
  assert.equal(await page.locator("#result").textContent(), lines.join("\n"));
  assert.equal(await page.locator("#arguments-in-hexadecimal").textContent(), "00 ff");
  await page.evaluate(() => (globalThis.navigator.clipboard.writeText = undefined));
  await button(page, "Copy the result").click();
  assert.equal(await page.evaluate(() => globalThis.navigator.clipboard.readText()), task.result);
});

test("a confirmation reports that its previews are a sample", options, async () => {
  const page = await visit("", PHONE);
  await button(page.locator(".problems li", { hasText: "shop.mail" }), "Retry").click();
  await page.locator(".matched", { hasText: "a sample: the newest 1,000 of 1,200 tasks" }).waitFor();
  assert.deepEqual(await page.locator(".matched td").allTextContents(),
    ["750", "shop.mail", "customer=4711", "250", "shop.mail", "customer=47110"]);
  assert.equal(await page.locator(":focus").textContent(), "Go back");
  await assertFits(page);
});

test("a filter that the leader rejects is not dropped", options, async () => {
  scene().level = 4;
  const page = await visit("#tasks?q=shop&argument=customer%3D4711");
  await page.locator(".selection", { hasText: "upgrade it" }).waitFor();
  assert.equal(await page.locator(".tasks tbody tr").count(), 0);
});

test("a user who cannot repeat steps is warned about the kept ones", options, async () => {
  scene().role = "submitter";
  runOf("deep").why.remedy = "a rollback can restore outdated data, because a retry does not repeat dump; if";
  const page = await visit(`#task?id=${runOf("deep").id}`);
  await button(page, "Resume").click();
  await page.locator("#ask .effects", { hasText: "does not repeat dump." }).waitFor();
  assert.equal(runOf("deep").state, "failed");
  await button(page, "Resume anyway").click();
  await page.locator(".notice", { hasText: "was resumed" }).waitFor();
});
