// A real browser at a real page. Without TASKD_PAGE the page is the mock's; otherwise it is that of the node at this address, such as
// http://127.0.0.1:10680/, with the operator's token in TASKD_PAGE_TOKEN. CHROMIUM names the browser, if it is not on the PATH.
import { execFileSync } from "node:child_process";
import { createServer, request as ask } from "node:http";

import axe from "axe-core";
import { chromium } from "playwright-core";

import { start } from "./mock.mjs";

const { TASKD_PAGE, TASKD_PAGE_TOKEN, CHROMIUM } = process.env;

/** True if the tests run against a node, and not against the mock. */
export const real = Boolean(TASKD_PAGE);

const QUIET = ["--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];

export async function open() {
  const mock = real ? null : await start();
  const executablePath = CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  const browser = await chromium.launch({ executablePath, args: QUIET });
  return {
    mock,
    /** The address of a scene; a node has only one. */
    at: (scene) => (real ? TASKD_PAGE.replace(/\/*$/, "/") : `${mock.url}/${scene}/`),
    /** A page at `url`, with everything that went wrong in `page.wrong`, and every error on the console in `page.consoleErrors`.
     * The page is ready when the selector `ready` matches. */
    async page(url, { token = TASKD_PAGE_TOKEN, ready = "#sentence, main h1", ...options } = {}) {
      const context = await browser.newContext({ viewport: { width: 1400, height: 900 }, ...options });
      context.setDefaultTimeout(10_000);
      if (token) await context.request.post(new URL("v1/login", url).href, { data: { token } });
      const page = await context.newPage();
      page.wrong = [];
      page.on("pageerror", (error) => page.wrong.push(String(error.stack)));
      page.on("console", (message) => /Content Security|Refused/.test(message.text()) && page.wrong.push(message.text()));
      page.consoleErrors = [];
      page.on("console", (message) => message.type() === "error" && page.consoleErrors.push(`${message.text()} (${message.location().url})`));
      await page.goto(url);
      await page.locator(ready).first().waitFor();
      return page;
    },
    /** Does `work`, and returns the longest time in ms for which it kept the page's thread busy. It is processor time, so that other
     * work of the machine does not count. */
    async busy(page, work) {
      await browser.startTracing(page, { categories: ["disabled-by-default-devtools.timeline"] });
      await work();
      const { traceEvents } = JSON.parse((await browser.stopTracing()).toString());
      const mains = traceEvents.filter(({ name, args }) => name === "thread_name" && args.name === "CrRendererMain");
      const threads = new Set(mains.map(({ pid, tid }) => `${pid} ${tid}`));
      const tasks = traceEvents.filter(({ name, pid, tid }) => name === "RunTask" && threads.has(`${pid} ${tid}`));
      if (tasks.length === 0) throw new Error("the browser has told nothing of its work");
      return Math.max(...tasks.map(({ tdur = 0 }) => tdur / 1000));
    },
    /** Closes every page. */
    leave: () => Promise.all(browser.contexts().map((context) => context.close())),
    async close() {
      await browser.close();
      await mock?.close();
    },
  };
}

/** Submits tasks through the API, as the page's reader. Each is a name and a command. */
export async function submit(page, url, tasks) {
  const spec = ([name, argv]) => ({ name, argv });
  const answer = await page.context().request.post(new URL("v1/tasks", url).href, { data: { tasks: tasks.map(spec) } });
  if (!answer.ok()) throw new Error(`${answer.status()}: ${await answer.text()}`);
}

/** What axe finds serious or critical, a line for each. */
export async function unfit(page) {
  await page.evaluate(axe.source);
  const { violations } = await page.evaluate(() => globalThis.axe.run());
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  return serious.map(({ id, nodes }) => `${id}: ${nodes.map(({ target, failureSummary }) => `${target} ${failureSummary}`).join("; ")}`);
}

/** Puts `url` behind a path, as a reverse proxy does. */
export async function behind(path, url) {
  const to = new URL(url);
  const server = createServer((request, response) => {
    if (!request.url.startsWith(path)) return response.writeHead(404).end();
    const { method, headers } = request;
    const passed = ask({ host: to.hostname, port: to.port, path: to.pathname + request.url.slice(path.length), method, headers }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers);
      answer.pipe(response);
    });
    passed.on("error", () => response.destroy());
    response.on("close", () => passed.destroy());
    request.pipe(passed);
  });
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  const close = () => {
    server.closeAllConnections();
    server.close();
  };
  return { url: `http://127.0.0.1:${server.address().port}${path}`, close };
}
