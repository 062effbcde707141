// An operator reads and handles failures on a real node that has the default settings and `jobs.toml`.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { open, real } from "./browser.mjs";

const options = { skip: !real };
const KIND = "shop.receipt";

let browser;
let page;
before(async () => {
  browser = await open();
  page = await browser.page(browser.at("calm"), { permissions: ["clipboard-read", "clipboard-write"] });
});
afterEach(() => assert.deepEqual([...page.wrong, ...page.consoleErrors], []));
after(() => browser.close());

const visit = (hash) => page.goto(browser.at("calm") + hash);
const shown = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
const click = (name, within = "main") => page.locator(within).getByRole("button", { name, exact: true }).click();

async function api(path, data) {
  const response = await page.request.fetch(`${browser.at("calm")}v1/${path}`, data && { method: "POST", data });
  assert.ok(response.ok(), await response.text());
  return response.json();
}

let seq = 0;

/** Runs a task for each payload as a worker would, and returns their IDs. `end` returns a payload's outcome. */
async function work(payloads, end) {
  const sync = (fields) =>
    api(`workers/${"2".repeat(32)}/sync`, { seq: ++seq, name: "receipts", kinds: [KIND], slots: 8, ...fields });
  await api("tasks", { tasks: payloads.map((payload) => ({ kind: KIND, worker: true, payload, retries: 0 })) });
  const { starts } = await sync({ wait_ms: 5_000 });
  assert.equal(starts.length, payloads.length);
  await sync({ ends: starts.map(({ attempt, payload }) => ({ attempt, ...end(payload) })) });
  return starts.map(({ attempt }) => attempt.task);
}

test("an approval appears on the overview, and is given there", options, async () => {
  const { id } = await api("jobs/release/runs", { params: { version: "2.7" } });
  await click("Approve", ".problems li:has-text('version=2.7')");
  await shown("#ask", /release\s*version\s*2\.7/);
  await click("Approve", "#ask");
  await shown(".notice", "was approved");
  await visit(`#task?id=${id}`);
  await shown(".step.succeeded", "rollout");
});

test("a failed run shows its cause, and resuming offers the step before the rollback", options, async () => {
  const { id } = await api("jobs/upgrade/runs", {});
  const dump = async () => (await api(`runs/${id}`)).steps.find(({ step }) => step.name === "dump").tasks[0]?.id;
  await visit(`#task?id=${id}`);
  await shown(".why", /^Step migrate failed.*exit 3.*column exists.*does not repeat dump/);
  const first = await dump();
  await page.mouse.move(0, 0);
  await visit("#");
  await shown(".throughput .failed", /^[1-9]/);
  await click("Resume", ".problems li:has-text('column exists')");
  await shown("#ask", "does not repeat dump");
  await page.getByLabel("Repeat from dump", { exact: true }).check();
  await shown("#ask", "All steps before the rollback are repeated");
  await click("Resume", "#ask");
  await shown(".notice", "was resumed");
  await visit(`#task?id=${id}`);
  await shown("article header .state", "failed");
  assert.notEqual(await dump(), first);
});

test("large arguments and results are formatted, exact and complete", options, async () => {
  const json = `{"id":18446744073709551615,"rows":[${'"some text",'.repeat(8_000)}"last"]}`;
  const [id] = await work([json], () => ({ outcome: "succeeded", result: json }));
  await visit(`#task?id=${id}`);
  for (const name of ["arguments", "result"]) {
    assert.match(await page.locator(`#${name}`).textContent(), /^{\n {2}"id": 18446744073709551615,\n.*…$/s);
    await click(`Copy the ${name}`);
    await shown(`section:has(#${name}) button`, "Copied");
    assert.equal(await page.evaluate(() => globalThis.navigator.clipboard.readText()), json);
    await click(/^Show all/, `section:has(#${name})`);
    assert.equal((await page.locator(`#${name}`).textContent()).replace(/\n *|(?<=:) /g, ""), json);
  }
});

test("a bulk action lists what it matched, and applies exact arguments and errors", options, async () => {
  const calls = [[4711, "refused"], [4711, "refused"], [47110, "refused"], [4711, "bounced"]];
  await work(calls.map(([customer, mail]) => JSON.stringify({ kwargs: { customer, mail } })),
    (payload) => ({ outcome: "failed", error: { message: `SMTP ${JSON.parse(payload).kwargs.mail}` } }));
  const previews = async (number) => {
    await shown(".selection", `${number} tasks`);
    await page.locator(".tasks [type=checkbox]").first().check();
    await click("Select all matching");
    await click(`Retry ${number}`);
    await shown("#ask[open]", `Retry ${number} tasks?`);
    return page.locator(".matched :is(td, p)").allTextContents();
  };
  await visit(`#tasks?kind=${KIND}`);
  await page.getByLabel("Error contains").fill("smtp REFUSED");
  const exact = ["2", KIND, "customer=4711, mail=refused"];
  assert.deepEqual(await previews(3), [...exact, "1", KIND, "customer=47110, mail=refused"]);
  await click("Go back", "#ask");
  await page.getByLabel("Exact argument").fill("customer=4711");
  assert.deepEqual(await previews(2), exact);
  await click("Retry 2 tasks", "#ask");
  await shown(".notice", "2 tasks requeued");
  assert.equal((await api(`tasks?kind=${KIND}&state=failed`)).tasks.length, 2);
});

test("the number of each tab equals its list", options, async () => {
  await page.setViewportSize({ width: 1400, height: 2000 }); // renders all rows
  for (const hash of ["#tasks", "#tasks?steps=1&decisions=1"]) {
    await visit(hash);
    await page.reload();
    await shown(".filters nav small");
    const tabs = await page.locator(".filters nav a")
      .evaluateAll((all) => all.map((tab) => [tab.hash, Number(tab.querySelector("small").textContent)]));
    for (const [link, number] of tabs) {
      await visit(link);
      await page.waitForFunction((rows) => document.querySelectorAll("tr[data-id]").length === rows, number);
    }
  }
  await visit(`#tasks?kind=${KIND}`);
  await shown(".tasks tbody", KIND);
  assert.equal(await page.locator(".filters nav small").count(), 0);
});
