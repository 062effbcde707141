// Upcoming runs, and a run that waits for a slot, on a real node: `cargo xtask acceptance page --smoke`.
import assert from "node:assert/strict";
import { test } from "node:test";

import { open, real, unfit } from "./browser.mjs";

/** Opens the overview, and adds schedules that are removed with their tasks after the test. */
async function withSchedules(context, schedules, options) {
  const browser = await open();
  const url = browser.at("calm");
  const page = await browser.page(url, options);
  const call = async (method, path, data) => {
    const response = await page.request.fetch(`${url}v1/${path}`, { method, data });
    assert.ok(response.ok(), `${path}: ${await response.text()}`);
    return response.json();
  };
  const tasks = [];
  context.after(async () => {
    try {
      for (const name of Object.keys(schedules)) await call("DELETE", `schedules/${name}`);
      for (const id of tasks) await page.request.post(`${url}v1/tasks/${id}/cancel`, { data: {} });
    } finally {
      await browser.close();
    }
  });
  for (const [name, schedule] of Object.entries(schedules)) {
    await call("PUT", `schedules/${name}`, { task: { command: ["true"] }, ...schedule });
  }
  return { page, call, tasks };
}

test("the next 24 hours are listed in both time zones", { skip: !real }, async (context) => {
  const schedules = {
    tokyo: { cron: "30 3 * * *", zone: "Asia/Tokyo" },
    poll: { cron: "*/30 * * * *" },
    resting: { cron: "@daily" },
  };
  const { page, call } = await withSchedules(context, schedules, { timezoneId: "Asia/Kolkata" });
  await call("POST", "schedules/resting/pause", {});
  await page.getByRole("link", { name: "Next 24 hours" }).click();
  const row = (name) =>
    page.locator(".upcoming tbody tr", { has: page.getByRole("link", { name, exact: true }) });
  assert.match(await row("tokyo").innerText(), /^00:00\s.*\stokyo\s+\w{3} 03:30\s+Asia\/Tokyo$/s);
  assert.match(await row("poll").innerText(), /repeats \*\/30/); // fails if there are several rows
  await page.locator(".paused").getByRole("link", { name: "resting" }).waitFor();
  assert.equal(await row("resting").count(), 0);
  assert.deepEqual(await unfit(page), []);

  await page.setViewportSize({ width: 400, height: 800 });
  assert.ok(await page.locator("html").evaluate((root) => root.scrollWidth <= root.clientWidth));
  await row("tokyo").getByRole("link").click();
  await page.locator("article h1", { hasText: "tokyo" }).waitFor();
  assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
});

test("a schedule shows that its run waits for a slot", { skip: !real }, async (context) => {
  const { page, call, tasks } = await withSchedules(context, { starved: { cron: "@yearly" } });
  const [{ slots }] = (await call("GET", "nodes")).nodes;
  const blocker = "b10c".repeat(8);
  await call("PUT", `tasks/${blocker}`, { command: ["sleep", "600"], slots });
  tasks.push(blocker);
  await page.locator(".nodes tbody tr", { hasText: new RegExp(`${slots}\\s*(/|of)\\s*${slots}`) }).waitFor();
  await call("POST", "schedules/starved/trigger", {});
  await page.reload();
  await page.locator("tr", { hasText: "waits for a slot" }).getByRole("link", { name: "starved" }).click();
  await page.locator(".waiting", { hasText: /waiting for a free slot.*node\.slots/ }).waitFor();
  assert.deepEqual(await unfit(page), []);

  await call("POST", `tasks/${blocker}/cancel`, {});
  await page.locator(".waiting").waitFor({ state: "detached" });
  assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
});

test("a schedule shows that its app no longer declares it", { skip: !real }, async (context) => {
  const task = { kind: "shop.digest", worker: true };
  const { page, call } = await withSchedules(context, { "shop-weekly": { cron: "@yearly", task } });
  const worker = { name: "w", kinds: [task.kind], slots: 0, app: { name: "shop" } };
  let seq = 0;
  const sync = (fields) =>
    call("POST", `workers/${"5c".repeat(16)}/sync`, { ...worker, seq: ++seq, ...fields });
  await sync();
  let isConnected = true;
  const connection = (async () => {
    while (isConnected) await sync({ wait_ms: 500 });
    await sync({ leaving: true });
  })();
  try {
    await page.reload();
    await page.locator("tr", { hasText: "undeclared" }).getByRole("link", { name: "shop-weekly" }).click();
    await page.locator(".undeclared", { hasText: /no connected worker of the app shop/ }).waitFor();
    assert.deepEqual(await unfit(page), []);
  } finally {
    isConnected = false;
    await connection;
  }
  // No event reports the change, and the periodic refresh can take as long as the timeout.
  await page.reload();
  await page.locator("article .why", { hasText: "Next run" }).waitFor();
  assert.equal(await page.locator(".undeclared").count(), 0);
  assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
});
