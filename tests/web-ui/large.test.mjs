// Large payloads and results, against the mock server's scene `oncall`.
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFile } from "node:fs/promises";
import { after, afterEach, before, test } from "node:test";

import { open, real, unfit } from "./browser.mjs";
import { call } from "./oncall.mjs";

const options = { skip: real };
const REFERENCE = `taskd-value:1:${"a".repeat(32)}:1:${"b".repeat(32)}:5000000:${"c".repeat(64)}::`;
const CONTENT = `"<img src=x onerror=alert(1)> ${"Zoë reads page after page. ".repeat(20_000)}"`;

let browser;
before(async () => (browser = await open()));
afterEach(async () => {
  await browser.leave();
  browser.mock?.reset();
});
after(() => browser.close());

const scene = () => browser.mock.cluster("oncall");
const visit = (hash) => browser.page(browser.at("oncall") + hash);

/** Replaces the payload and the result of a task with references. `stored` has the values that exist. */
function enlarge(task, stored) {
  const large = { bytes: Buffer.byteLength(CONTENT), sha256: "c".repeat(64), preview: "" };
  task.spec.payload = REFERENCE;
  const large_payload = { ...large, preview: "report=Annual report…" };
  return Object.assign(task, { result: REFERENCE, large_payload, large_result: large, stored });
}

function addTask(stored, more) {
  const task = enlarge(call("reports.summarize", "succeeded", {}, { ago: 1 }), stored);
  scene().tasks.unshift(Object.assign(task, more));
  return task;
}

async function assertNoReference(page) {
  const values = await page.locator("button").evaluateAll((all) => all.map(({ value }) => value));
  assert.ok(![await page.content(), ...values].join().includes("taskd-value:"));
  assert.deepEqual([...page.wrong, ...(await unfit(page))], []);
}

test("a large value has a size, a preview as text and a download", options, async () => {
  const task = addTask({ payload: CONTENT, result: CONTENT });
  const page = await visit(`#task?id=${task.id}`);
  for (const id of ["#arguments", "#result"]) {
    await page.locator(id, { hasText: "<img src=x" }).waitFor();
    assert.match(await page.locator(id).textContent(), /^"<img[^\uFFFD]{3000,4096}…$/);
  }
  assert.match(await page.getByRole("heading", { name: /^Result/ }).innerText(), /54\d(\.\d)? KiB/);
  assert.equal(await page.locator("main img").count(), 0);
  const download = page.waitForEvent("download");
  await page.getByRole("link", { name: "Download the result" }).click();
  assert.equal(await readFile(await (await download).path(), "utf8"), CONTENT);
  assert.equal(scene().asked[`tasks/${task.id}/payload`], 1);
  await assertNoReference(page);
});

test("missing and expired values are explained, and have no download", options, async () => {
  for (const [archived, explanation] of [
    [false, "This value is missing or corrupt"],
    [true, "This value has expired"],
  ]) {
    const page = await visit(`#task?id=${addTask({}, { archived }).id}`);
    await page.getByText(explanation).nth(1).waitFor();
    assert.equal(await page.locator("#arguments").textContent(), "report=Annual report…");
    assert.equal(await page.getByRole("link", { name: /^Download the/ }).count(), 0);
    await assertNoReference(page);
  }
});

test("a step of a workflow shows its large arguments", options, async () => {
  const step = scene().tasks.find(({ spec }) => spec.rules?.worker && spec.rules.step?.step);
  enlarge(step, { payload: CONTENT, result: CONTENT });
  const page = await visit(`#task?id=${step.spec.rules.step.run}&step=${step.spec.rules.step.step}`);
  await page.locator("#step-arguments", { hasText: "<img src=x" }).waitFor();
  await page.getByRole("link", { name: "Download the step arguments" }).waitFor();
  await assertNoReference(page);
});
