// History, trends and the search within output. The first test needs a node with an archive that retains tasks for one second;
// `cargo xtask acceptance page` starts one. The others use the mock for situations that take weeks or megabytes to produce.
import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";

import { open, real, submit, unfit } from "./browser.mjs";
import { EVIL } from "./scenes.mjs";

const DAY = 86_400_000;
const PURGED_WITHIN = 60_000;
const ROWS = ".tasks tbody tr[data-id]";

let browser;
before(async () => (browser = await open()));
afterEach(() => browser.leave());
after(() => browser.close());

const matches = (page, text) => page.locator("#matches", { hasText: new RegExp(`^${text}$`) }).waitFor();

/** Returns the text of the selected match, and whether the pane shows it. */
const selectedMatch = (page) => page.evaluate(() => {
  const [{ startContainer, startOffset, endContainer, endOffset }] = CSS.highlights.get("current-match");
  const range = new Range();
  range.setStart(startContainer, startOffset);
  range.setEnd(endContainer, endOffset);
  const [match, pane] = [range.getBoundingClientRect(), document.getElementById("output").getBoundingClientRect()];
  return [range.toString(), match.top >= pane.top && match.bottom <= pane.bottom && match.left >= pane.left && match.right <= pane.right];
});

/** Waits until a chart contains pixels in the color of a token, as the current theme defines it. */
const drawn = (page, chart, token) => page.waitForFunction(([chart, token]) => {
  const canvas = document.querySelector(`[data-chart=${chart}] canvas`);
  if (!canvas?.width) return false;
  const probe = document.body.appendChild(document.createElement("i"));
  probe.style.color = `var(--${token})`;
  const rgb = getComputedStyle(probe).color.match(/\d+/g).map(Number);
  probe.remove();
  const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
  return data.some((alpha, at) => at % 4 === 3 && alpha === 255 && rgb.every((level, channel) => data[at - 3 + channel] === level));
}, [chart, token], { polling: 100 });

test("a purged task is found by date, its output is searched, and its trend is drawn", { skip: !real }, async () => {
  const url = browser.at("");
  // In one of these time zones, the date differs from the date in UTC.
  const timeZone = new Date().getUTCHours() < 11 ? "Etc/GMT+12" : "Etc/GMT-14";
  const dayOf = (ms) => new Date(ms).toLocaleDateString("en-CA", { timeZone });
  // The overview would read the output of the failed task, which delays its purge by minutes.
  const page = await browser.page(`${url}#jobs`, { timezoneId: timeZone });
  const api = (path, data) => page.context().request.fetch(new URL(`v1/${path}`, url).href, { method: data ? "POST" : "GET", data }).then((response) => response.json());

  await api("tasks", { kind: "django", worker: true, name: "shop.tasks.send_mail" });
  const sync = (fields) => api(`workers/${"1".repeat(32)}/sync`, { name: "web", kinds: ["django"], slots: 1, ...fields });
  const { starts } = await sync({ seq: 1, wait_ms: 2_000 });
  const [{ attempt }] = starts;
  const piece = { attempt, channel: "log", offset: 0, text: "mail sent\n" };
  await api(`workers/${"1".repeat(32)}/output`, { name: "web", pieces: [piece] });
  await sync({ seq: 2, ends: [{ attempt, outcome: "succeeded", output: { log_bytes: piece.text.length } }] });

  const script = `echo 'early Needle.*'; seq 1500; printf 'nee\\033[31mdle.*\\033[0m <b>bold</b>\\n'; seq 200; echo 'NEEDLE.* needle'; exit 1`;
  const { id } = await api("tasks", { name: "report", argv: ["sh", "-c", script] });
  const run = await api("jobs/restore/runs", { params: { volume: "v7", archive: "/nonexistent" } });
  for (const deadline = Date.now() + PURGED_WITHIN; !((await api(`tasks/${id}`)).archived && (await api(`tasks/${run.id}`)).archived); await pause(300)) {
    assert.ok(Date.now() < deadline, "the task and the run were not purged");
    await submit(page, url, [["filler", ["true"]]]);
  }
  const { finished_ms } = await api(`tasks/${id}`);

  await page.goto(`${url}#task?id=${attempt.task}`);
  await page.locator("article:has(header .tag) #output", { hasText: "mail sent" }).waitFor();

  await page.goto(`${url}#tasks?q=report`);
  await page.getByText("No matching tasks.").waitFor();
  await page.getByRole("link", { name: "History" }).click();
  await page.locator(ROWS, { hasText: "archived" }).waitFor();
  await page.getByLabel("To", { exact: true }).fill(dayOf(finished_ms - DAY));
  await page.getByText("No matching tasks.").waitFor();
  await page.getByLabel("To", { exact: true }).fill(dayOf(finished_ms));
  await page.getByLabel("From").fill(dayOf(finished_ms));
  await page.reload();
  assert.equal(await page.getByLabel("From").inputValue(), dayOf(finished_ms));
  await page.locator(`${ROWS} a.open`, { hasText: "report" }).click();

  await page.locator("article header .tag", { hasText: "archived" }).waitFor();
  assert.deepEqual(await page.locator("article header button").allTextContents(), []);
  assert.match(await page.locator(".attempts tbody tr").innerText(), /\d m?s\s+[\d.]+ [KM]iB/);
  await page.locator("#output", { hasText: "NEEDLE.* needle" }).waitFor();
  await page.keyboard.press("f");
  await page.keyboard.type("needle.*");
  await matches(page, "1 of 2");
  assert.deepEqual(await selectedMatch(page), ["needle.*", true]);
  await page.keyboard.press("Enter");
  await matches(page, "2 of 2");
  assert.deepEqual(await selectedMatch(page), ["NEEDLE.*", true]);
  await page.getByRole("button", { name: "Load earlier output" }).click();
  await matches(page, "3 matches");
  await page.keyboard.press("Enter");
  assert.deepEqual(await selectedMatch(page), ["Needle.*", true]);
  await page.locator("#find").fill("<b>bold");
  await matches(page, "1 of 1");
  assert.deepEqual(await selectedMatch(page), ["<b>bold", true]);
  assert.equal(await page.locator("#output b, .partial").count(), 0);

  await page.goto(`${url}#task?id=${run.id}`);
  await page.locator("#output", { hasText: "v7 is missing" }).waitFor();
  assert.deepEqual(await page.locator("article header button").allTextContents(), ["Run again…"]);
  await page.locator(".facts").getByRole("link", { name: "restore" }).click();
  await page.getByRole("link", { name: "Trend", exact: true }).click();
  await drawn(page, "outcomes", "bad");
  await page.getByRole("link", { name: "Trends" }).click();
  assert.match(await page.locator(".summary tr", { hasText: "restore" }).innerText(), /restore\s+0\s+1\s+0\s+0%/);
  await page.getByRole("link", { name: "exec" }).click();
  await drawn(page, "durations", "ink");
  await page.getByRole("link", { name: "Trends" }).click();
  await page.locator(".summary a", { hasText: "django/shop.tasks.send_mail" }).click();
  await page.locator("h1", { hasText: "Function trend" }).waitFor();
  await page.getByRole("link", { name: "History" }).click();
  await page.locator(ROWS, { hasText: "shop.tasks.send_mail" }).waitFor();
  assert.deepEqual([page.wrong, page.consoleErrors], [[], []]);
});

test("the trends show the size, the limit and the disk use of the archive", { skip: real }, async () => {
  const page = await browser.page(`${browser.at("archived")}#trends`);
  const text = await page.getByText("Archive size").innerText();
  assert.match(text, /45\S* MiB of 1\S* GiB\. Disk use: 20\S* MiB for the index/);
});

test("the history follows empty pages, and asks before it searches much further", { skip: real }, async () => {
  const page = await browser.page(`${browser.at("archived")}#tasks?history=1&q=oldest`);
  await page.getByRole("button", { name: "Search further" }).click();
  await page.locator(`${ROWS} a.open`, { hasText: "oldest" }).focus();
  await page.keyboard.press("r");
  await page.locator(".notice", { hasText: "exists only in the archive" }).waitFor();
  assert.equal(await page.locator(`${ROWS} input`).count(), 0);
  assert.deepEqual([page.wrong, page.consoleErrors], [[], []]);
});

test("dates are whole days in the user's time zone, and invalid ones are reported", { skip: real }, async () => {
  const url = browser.at("archived");
  const page = await browser.page(url, { timezoneId: "America/New_York" });
  const requested = page.waitForRequest(/history=true/);
  await page.goto(`${url}#tasks?history=1&from=2025-03-09&to=2025-03-09`); // a day of 23 hours
  const query = new URL((await requested).url()).searchParams;
  assert.deepEqual(["ended_since_ms", "ended_until_ms"].map((name) => Number(query.get(name))), [Date.UTC(2025, 2, 9, 5), Date.UTC(2025, 2, 10, 4)]);
  await page.getByLabel("From").focus();
  await page.keyboard.type("03102025");
  await page.getByText("The start date is after the end date.").waitFor();
  assert.match(page.url(), /from=2025-03-10/);
  await page.goto(`${url}#trends?from=2025-02-30`);
  await page.getByText("invalid date").waitFor();
  assert.deepEqual(page.wrong, []);
});

test("charts load on demand, follow the theme and the width, and have a table", { skip: real }, async () => {
  const page = await browser.page(browser.at("archived"));
  await page.locator(".nodes").waitFor();
  assert.ok(await page.evaluate(() => !performance.getEntriesByType("resource").some(({ name }) => name.includes("uplot"))));
  await page.goto(`${browser.at("archived")}#trends?days=30`);
  await page.locator(".note", { hasText: "size limit" }).waitFor();
  await page.getByRole("link", { name: EVIL }).waitFor();
  assert.deepEqual(await unfit(page), []);
  await page.getByRole("link", { name: "backup" }).last().click();
  await page.locator("h1", { hasText: "backup" }).waitFor();
  await page.getByText("Show the data as a table").click();
  assert.equal(await page.locator(".points tbody tr").count(), 29);
  for (const [colorScheme, width] of [["light", 1400], ["dark", 400]]) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height: 900 });
    await drawn(page, "durations", "ink");
    await page.waitForFunction(() => [...document.querySelectorAll("[data-chart]")].every((chart) => chart.querySelector("canvas").clientWidth === chart.clientWidth), null, { polling: 100 });
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `the page fits ${width} pixels`);
    assert.deepEqual(await unfit(page), []);
  }
  assert.deepEqual([page.wrong, page.consoleErrors], [[], []]);

  await page.goto(`${browser.at("calm")}#trends`);
  await page.locator(".empty", { hasText: "archive.url" }).waitFor();
});

test("a large output is searched while it is followed", { skip: real }, async () => {
  const task = browser.mock.cluster("night").tasks.find(({ state }) => state === "running");
  const chunk = "block checked, no errors were found in it\n".repeat(1_500);
  // The last match is far from the end, so that the pane stops following when it is selected.
  task.output = [[`${"-".repeat(600)} first error\n`, ...Array(50).fill(chunk), "done\n".repeat(100)]];
  const page = await browser.page(`${browser.at("night")}#task?id=${task.id}`);
  await page.getByRole("button", { name: "Load earlier output" }).click();
  await page.locator("#output.expanded > div:nth-last-child(2)", { hasText: "region" }).waitFor();
  const longest = await browser.busy(page, async () => {
    await page.keyboard.type("error");
    await matches(page, "1 of 75,001");
  });
  assert.ok(longest < 200, `the page was busy for ${longest} ms`);
  assert.deepEqual(await selectedMatch(page), ["error", true]);
  await page.keyboard.press("Shift+Enter");
  await matches(page, "75,001 of 75,001");
  assert.deepEqual(await selectedMatch(page), ["error", true]);

  await page.locator("#find").fill("region");
  await matches(page, "1 of \\d+");
  const seen = await page.locator("#matches").textContent();
  await matches(page, `(?!${seen}$)1 of \\d+`);
  await page.locator("#output").press("n");
  await matches(page, "2 of \\d+");
  await page.locator("#find").press("Escape");
  assert.equal(await page.evaluate(() => CSS.highlights.size), 0);
  assert.deepEqual(page.wrong, []);
});
