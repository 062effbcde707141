// The application in `examples/chat`, with a real node and a real worker.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, afterEach, before, describe, test } from "node:test";

import { open, unfit } from "./browser.mjs";
import { hasPython, Program, START_WITHIN_MS, until } from "./python.mjs";

const EXAMPLE = new URL("../../examples/chat/", import.meta.url);
const MARKUP = "<img src=x onerror=alert(1)>\n\nevent: failed\ndata: ü ";

/** A model whose tokens the test sends one at a time. */
class Model {
  #responses = [];
  server = createServer((request, response) => {
    request.resume();
    this.#responses.push(response.writeHead(200, { "Content-Type": "text/event-stream" }));
  });

  /** Waits for the next request, and returns the functions that respond to it. */
  async next() {
    const response = await until(
      () => this.#responses.shift(),
      () => "the worker did not call the model",
    );
    const send = (choice) => response.write(`data: ${JSON.stringify({ choices: [choice] })}\n\n`);
    const abort = () => response.end();
    const finish = () => {
      send({ delta: {}, finish_reason: "stop" });
      abort();
    };
    return { write: (content) => send({ delta: { content } }), finish, abort };
  }
}

describe("the chat example", { skip: !hasPython }, () => {
  const model = new Model();
  const programs = [];
  let browser, directory, web, worker, url;

  function start(args, env) {
    programs.push(new Program(args, EXAMPLE, { CHAT_DATABASE: join(directory, "chat.db"), ...env }));
    return programs.at(-1);
  }
  const startWeb = (port) => start(["-m", "uvicorn", "web:api", "--port", port]);
  const startWorker = (OPENAI_BASE_URL) =>
    start(["-m", "taskd_worker", "run", "agent:app", "--pool", "thread"], { OPENAI_BASE_URL });

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "taskd-chat-"));
    await once(model.server.listen(0, "127.0.0.1"), "listening");
    worker = startWorker(`http://127.0.0.1:${model.server.address().port}/v1`);
    web = startWeb("0");
    browser = await open();
    url = `${await web.url()}/`;
  });
  afterEach(() => browser.leave());
  after(async () => {
    await Promise.all([browser?.close(), ...programs.map((program) => program.kill())]);
    model.server.close().closeAllConnections();
    await rm(directory, { recursive: true });
  });

  async function visit() {
    const page = await browser.page(url, { token: null, ready: "button:enabled" });
    page.setDefaultTimeout(START_WITHIN_MS);
    return page;
  }

  async function ask(page, question) {
    await page.getByLabel("Question").fill(question);
    await page.getByRole("button", { name: "Send" }).click();
  }

  /** Waits until the last turn has exactly this answer and status. */
  function shows(page, answer, status) {
    const matches = (expected) =>
      expected.every(
        (text, index) => document.querySelector("li:last-child")?.children[index + 1].textContent === text,
      );
    return page.waitForFunction(matches, [answer, status]);
  }

  const turns = async (page) => (await page.request.get(`${url}turns`)).json();

  test("an answer survives a reload and a restart of the web server, and stays private", async () => {
    const page = await visit();
    await ask(page, "<b>Hello</b>");
    const reply = await model.next();
    reply.write(MARKUP);
    await shows(page, MARKUP, "Answering…");
    await page.reload();
    await shows(page, MARKUP, "Answering…");
    reply.write("two ");
    await shows(page, `${MARKUP}two `, "Answering…");
    assert.equal(await page.locator("img, b").count(), 0);
    assert.deepEqual(await unfit(page), []);

    const [{ id }] = await turns(page);
    const stranger = await visit();
    assert.deepEqual(await turns(stranger), []);
    assert.equal((await stranger.request.get(`${url}turns/${id}/events`)).status(), 404);

    await web.kill();
    await shows(page, `${MARKUP}two `, "Reconnecting…");
    reply.write("three ");
    const resumed = page.waitForResponse(/events$/).then((response) => response.request().allHeaders());
    web = startWeb(new URL(url).port);
    assert.ok((await resumed)["last-event-id"]);
    const whole = `${MARKUP}two three `;
    await shows(page, whole, "Answering…");
    reply.finish();
    await shows(page, whole, "");
    await page.reload();
    await shows(page, whole, "");

    const invalid = await page.request.get(`${url}turns/${id}/events`, { headers: { "Last-Event-ID": "?" } });
    assert.match(await invalid.text(), /^event: gap\n[^]*event: answer\n.*three/);
    assert.deepEqual(page.wrong, []);
  });

  test("a gap falls back to the result", async () => {
    const page = await visit();
    await ask(page, "Write more than the buffer holds.");
    const reply = await model.next();
    const [{ id }] = await turns(page);
    await page.goto("about:blank");
    // The padding exceeds the buffer, but needs no layout.
    const whole = `First${" ".repeat(1_100_000)}last`;
    reply.write(whole);
    await until(
      async () => {
        await page.goto(url);
        await page.locator(".answer:not(:empty), .status:has-text('Waiting')").first().waitFor();
        return (await page.locator(".answer").textContent()) === "";
      },
      () => `the stream of ${id} has no gap`,
    );
    await shows(page, "", "Waiting for the complete answer…");
    reply.finish();
    await shows(page, whole, "");
  });

  test("a new attempt replaces the partial answer of a failed model and of a killed worker", async () => {
    const page = await visit();
    await ask(page, "Hello");
    const first = await model.next();
    first.write("The first attempt");
    await shows(page, "The first attempt", "Answering…");
    first.abort();
    (await model.next()).write("The second");
    await shows(page, "The second", "Answering…");

    await worker.kill();
    worker = startWorker(await start(["mock_model.py", "--port", "0", "--delay", "0.01"]).url());
    // Releasing the worker saves waiting for its lease.
    const [{ id }] = await turns(page);
    const node = `${browser.at("calm")}v1`;
    const { attempts } = await (await page.request.get(`${node}/tasks/${id}`)).json();
    await until(
      async () => (await page.request.post(`${node}/nodes/${attempts[1].node}/release`, { data: {} })).ok(),
      () => "the killed worker cannot be released",
    );
    await page.locator(".answer", { hasText: /^This is question 1 .*partial answer\.$/s }).waitFor();
    await ask(page, "And now?");
    await page.locator(".answer", { hasText: /^This is question 2 / }).waitFor();
    assert.deepEqual([...page.wrong, ...page.consoleErrors], []);
  });
});
