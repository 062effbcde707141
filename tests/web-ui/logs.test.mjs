// The logs of a real Python worker's handlers, which are in `logs_app.py`.
import assert from "node:assert/strict";
import { copyFile, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, describe, test } from "node:test";

import { open, unfit } from "./browser.mjs";
import { hasPython, Program, START_WITHIN_MS } from "./python.mjs";

describe("a handler's log", { skip: !hasPython }, () => {
  let browser, page, directory, worker;
  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "taskd-logs-"));
    await copyFile(new URL("logs_app.py", import.meta.url), join(directory, "logs_app.py"));
    worker = new Program(["-m", "taskd_worker", "run", "logs_app:app", "--concurrency", "1"], directory);
    browser = await open();
    page = await browser.page(browser.at("calm"));
    page.setDefaultTimeout(START_WITHIN_MS);
  });
  afterEach(() => assert.deepEqual(page.wrong, []));
  after(async () => {
    await Promise.all([worker.kill(), browser?.close()]);
    await rm(directory, { recursive: true });
  });

  const shown = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  const openGate = (id, gate) => writeFile(join(directory, `${id}-${gate}`), "");

  async function submitAndVisit(kind, options) {
    const data = { kind, worker: true, payload: "{}", ...options };
    const response = await page.request.post(`${browser.at("calm")}v1/tasks`, { data });
    assert.ok(response.ok(), await response.text());
    const { id } = await response.json();
    await page.goto(`${browser.at("calm")}#task?id=${id}`);
    return id;
  }

  test("grows while the handler runs, stays text, and remains for each attempt", async () => {
    const id = await submitAndVisit("shop.export", { retries: 1, retry_backoff: "100ms" });
    await shown("#output", "Nothing has been logged yet");
    await openGate(id, "start");
    await shown("#output", "reading orders of <img src=x onerror=alert(1)> Ltd.");
    await openGate(id, "continue");
    await shown("#output", /Ltd\.\ncompressing 1,204 orders\n$/);
    assert.equal(await page.locator("main img, #output .remark").count(), 0);
    await shown("article header", "running");
    assert.deepEqual(await unfit(page), []);

    await openGate(id, "fail");
    await shown("#result", "orders.tar");
    await page.reload();
    await shown("#output", /^wrote 12 files\n$/);
    await page.getByRole("button", { name: "attempt 1" }).click();
    await shown("#output", /reading orders[^]*Traceback[^]*the disk is full/);
    assert.deepEqual(page.consoleErrors, []);
  });

  test("is shown for a workflow's step, or explained if there is none", async () => {
    const id = await submitAndVisit("shop.report", { workflow: true });
    await shown("article header", "succeeded");
    await page.goto(`${browser.at("calm")}#task?id=${id}&step=talkative`);
    await shown("#output", /^line 0 x+\nline 1 x+\n$/);
    await page.goto(`${browser.at("calm")}#task?id=${id}&step=silent`);
    await shown(".step-panel", /This attempt sent no log.*edition 0\.7/);
  });

  test("keeps the page bounded under a flood", async () => {
    const id = await submitAndVisit("shop.flood");
    await shown("#output", "before the flood");
    await openGate(id, "start");
    await shown("#output > div:nth-last-child(2)", "line 9999 ");
    await shown(".partial", "Only the end of the output is loaded");
    const size = await page.locator("#output").evaluate((pane) => pane.textContent.length);
    assert.ok(size < 500_000, `the pane has ${size} characters`);
  });

  test("announces gaps, a missing end and its loss", async () => {
    await submitAndVisit("shop.count", { payload: '{"args":["many"]}' });
    await shown("#output", "lines");
    assert.equal(await page.locator("#log-records").count(), 0);
    const respond = async (response) => {
      await page.route("**/output?*", (route) => route.fulfill(response));
      await page.reload();
    };

    const event = (text, end) => `event: output\nid: 1.${end}\ndata: ${JSON.stringify({ text })}\n\n`;
    await respond({ body: `${event("", 0)}${event("ä", 2)}${event("b\n", 9)}event: end\ndata: {}\n\n` });
    await shown("#output", /^ä\n\[5 B of output was discarded here\]\nb\n$/);
    await shown(".log-note", "The end of this log is missing.");

    await respond({ status: 404, json: { kind: "not_found", detail: "the log is gone; set archive.url" } });
    await shown("#output", "the log is gone; set archive.url");
  });
});
