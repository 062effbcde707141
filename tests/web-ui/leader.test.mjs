// The leader dies while a person looks. TASKD_PAGE is the page of another node, TASKD_LEADER the leader's name and TASKD_LEADER_PID
// its process: `cargo xtask acceptance page` gives them.
import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { open } from "./browser.mjs";

const { TASKD_LEADER, TASKD_LEADER_PID } = process.env;
const NEWS_WITHIN_MS = 2_000; // longer, and a person reloads the page

let browser;
before(async () => (browser = await open()));
after(() => browser.close());

test("when the leader is killed, the sentence says so without a reload", { skip: !TASKD_LEADER_PID }, async () => {
  const page = await browser.page(browser.at("calm"));
  const sentence = page.locator("#sentence");
  await sentence.filter({ hasText: `${TASKD_LEADER} leads` }).waitFor();
  await page.evaluate(() => (globalThis.loaded = "once"));

  process.kill(Number(TASKD_LEADER_PID), "SIGKILL");
  const killed = Date.now();
  await sentence.filter({ hasNotText: "HEALTHY" }).waitFor();
  const took = Date.now() - killed;
  console.log(`${took} ms after kill -9 of ${TASKD_LEADER}: ${await sentence.textContent()}`);
  assert.ok(took < NEWS_WITHIN_MS, `it took ${took} ms`);

  await sentence.filter({ hasText: /n\d leads/ }).filter({ hasNotText: `${TASKD_LEADER} leads` }).waitFor({ timeout: 20_000 });
  console.log(`${Date.now() - killed} ms: ${await sentence.textContent()}`);
  await page.locator(".events", { hasText: /n\d leads/ }).waitFor();
  assert.equal(await page.evaluate(() => globalThis.loaded), "once");
  assert.deepEqual(page.wrong, []);
});
