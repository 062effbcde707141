// `handle.stream`, against a scripted node and in test mode.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Readable } from "node:stream";
import { json } from "node:stream/consumers";
import { describe, it, type TestContext } from "node:test";

import { App, context, type StreamEvent } from "taskd-worker";

import { ResultExpired } from "../dist/errors.js";
import { followRows } from "../dist/outbox/following.js";
import { createEvent, type Follow, openStream } from "../dist/stream.js";
import { pathOf, Program, scriptedNode, until } from "./support.js";

const A = "a".repeat(32);
const B = "b".repeat(32);
const END = { type: "end", cursor: "end", task: A, state: "failed" } as const;

interface Poll {
  readers: { id: string; after?: string }[];
  wait_ms: number;
  isClosed: boolean;
  respond(...pages: object[]): void;
}

/** Returns an app whose node holds each request until the test responds. */
async function holdingNode(t: TestContext) {
  const polls: Poll[] = [];
  const server = createServer((request, response) => {
    void json(request).then((body) => {
      const respond = (...pages: object[]): void => void response.end(JSON.stringify({ pages }));
      const poll = { ...(body as Poll), isClosed: false, respond };
      response.on("close", () => (poll.isClosed = true));
      polls.push(poll);
    });
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  return { app: new App("chat", { url }), url, nextPoll: () => until("a request", () => polls.shift()) };
}

function text(cursor: string, content = cursor): object {
  return { type: "text", cursor, task: A, attempt: 1, text: content };
}

async function collect(stream: AsyncIterable<StreamEvent>): Promise<StreamEvent[]> {
  const events = [];
  for await (const event of stream) events.push(event);
  return events;
}

describe("a stream", () => {
  it("continues after each page, and skips unknown events", async (t) => {
    const { app, nextPoll } = await holdingNode(t);
    const events = collect(app.handle(A).stream({ after: "c0" }));
    for (const [after, page] of Object.entries({
      c0: { events: [text("c1"), { type: "later", cursor: "c2", task: A }] },
      c2: { events: [], cursor: "c3" },
      c3: { events: [{ type: "gap", cursor: "c4", task: B, step: "s", missing_bytes: 7 }, END] },
    })) {
      const poll = await nextPoll();
      assert.deepEqual(poll.readers, [{ id: A, after }]);
      poll.respond({ reader: 0, ...page });
    }
    const none = { text: "", attempt: 0, step: undefined, missingBytes: undefined, state: undefined };
    assert.deepEqual(await events, [
      { ...none, ...text("c1") },
      { ...none, type: "gap", cursor: "c4", task: B, step: "s", missingBytes: 7 },
      { ...none, ...END },
    ]);
  });

  it("shares a request, and leaves a slow reader out until it has consumed", async (t) => {
    const { app, nextPoll } = await holdingNode(t);
    const slow = app.handle(A).stream();
    const first = slow.next();
    const interrupted = await nextPoll();
    const other = collect(app.handle(B).stream({ after: null }));
    const shared = await nextPoll();
    assert.deepEqual([shared.readers, shared.wait_ms], [[{ id: A }, { id: B }], 0]);
    await until("the interruption", () => interrupted.isClosed);
    shared.respond({ reader: 0, events: [text("c1"), text("c2", "x".repeat(65_536))] });
    await first;
    assert.deepEqual((await nextPoll()).readers, [{ id: B }]);
    await slow.next();
    const resumed = await nextPoll();
    assert.deepEqual(resumed.readers, [{ id: B }, { id: A, after: "c2" }]);
    const error = (kind: string): object => ({ events: [], error: { kind, message: "the cause" } });
    resumed.respond({ reader: 0, ...error("not_found") }, { reader: 1, ...error("invalid") });
    await assert.rejects(other, { name: "ResultExpired", id: B });
    await assert.rejects(slow.next(), { name: "RequestError", status: 400, message: /the cause/ });
  });

  it("has at most 256 readers in a request", async (t) => {
    const { app, nextPoll } = await holdingNode(t);
    const streams = Array.from({ length: 300 }, () => collect(app.handle(A).stream()));
    const polls = [await nextPoll(), await nextPoll()];
    assert.deepEqual(new Set(polls.map(({ readers }) => readers.length)), new Set([256, 44]));
    for (const poll of polls) poll.respond(...poll.readers.map((_, reader) => ({ reader, events: [END] })));
    assert.equal((await Promise.all(streams)).flat().length, 300);
  });

  it("releases its request while next() is pending", async (t) => {
    const { app, nextPoll } = await holdingNode(t);
    async function expectRelease(release: () => unknown): Promise<void> {
      const poll = await nextPoll();
      await release();
      await until("the release", () => poll.isClosed);
    }
    const handle = app.handle(A);
    const returned = handle.stream();
    const pending = returned.next();
    await expectRelease(() => returned.return?.());
    assert.deepEqual(await pending, { done: true, value: undefined });

    const readable = Readable.from(handle.stream()).resume();
    await expectRelease(() => readable.destroy());

    const controller = new AbortController();
    const aborted = assert.rejects(collect(handle.stream({ signal: controller.signal })), RangeError);
    await expectRelease(() => controller.abort(new RangeError()));
    await aborted;
    await assert.rejects(collect(handle.stream({ signal: controller.signal })), RangeError);
    await assert.rejects(collect(handle.stream({ timeout: 1 })), { name: "TimeoutError" });
    for (const after of ["x".repeat(5000), '"'.repeat(4096)])
      await assert.rejects(collect(handle.stream({ after })), { status: 400 });
  });

  it("does not keep the process alive after a break", async (t) => {
    const { url, nextPoll } = await holdingNode(t);
    const script = `const handle = new (require("taskd-worker").App)("chat").handle("${A}");
      handle.stream({ timeout: "1h" });
      (async () => { for await (const event of handle.stream({ timeout: "1h" })) break; })();`;
    const program = new Program(process.execPath, ["--eval", script], pathOf(".."), { TASKD_URL: url });
    (await nextPoll()).respond({ reader: 0, events: [text("c1")] });
    assert.equal(await program.exitCode, 0, program.output);
  });

  it("does not keep the process alive if it is abandoned", async (t) => {
    const { url, nextPoll } = await holdingNode(t);
    const script = `new (require("taskd-worker").App)("chat").handle("${A}").stream().next();`;
    const program = new Program(process.execPath, ["--eval", script], pathOf(".."), { TASKD_URL: url });
    (await nextPoll()).respond({ reader: 0, events: [text("c1")] });
    assert.equal(await program.exitCode, 0, program.output);
  });

  it("leaves an idle reader out until its next call", async (t) => {
    const { app, nextPoll } = await holdingNode(t);
    const [idle, active] = [app.handle(A).stream(), app.handle(B).stream()];
    const first = idle.next();
    void active.next();
    const poll = await nextPoll();
    const now = performance.now.bind(performance);
    t.mock.method(performance, "now", () => now() + 6000);
    poll.respond({ reader: 0, events: [text("c1")] });
    await first;
    assert.deepEqual((await nextPoll()).readers, [{ id: B }]);
    void idle.next();
    assert.deepEqual((await nextPoll()).readers, [{ id: B }, { id: A, after: "c1" }]);
    await Promise.all([idle.return?.(), active.return?.()]);
  });

  it("avoids old and failing nodes, and names the required release", async (t) => {
    const old = await scriptedNode(t, () => ({ status: 404, detail: "path not found" }));
    const failing = await scriptedNode(t, () => ({ status: 503 }));
    const current = await scriptedNode(t, () => ({ pages: [{ reader: 0, events: [END] }] }));
    const read = (...urls: string[]) => collect(new App("chat", { url: urls.join() }).handle(A).stream());
    assert.equal((await read(old, failing, current))[0]?.state, "failed");
    await assert.rejects(read(old, old), { status: 404, message: /streams require taskd 0\.7/ });
  });

  it("follows the row of an outbox to its task, or to its own end", async () => {
    const follow: Follow = (id, _, sink) => ({
      pull: () => (id === B ? sink.push(createEvent(END)) : sink.fail(new ResultExpired(id))),
      close: () => undefined,
    });
    async function finalState(...views: { id: string; state: string }[]): Promise<string | undefined> {
      const locate = async (id: string) => views.shift() ?? Promise.reject(new ResultExpired(id));
      return (await collect(openStream(followRows(follow, locate), A, {})))[0]?.state;
    }
    assert.equal(await finalState({ id: A, state: "queued" }, { id: B, state: "running" }), "failed");
    assert.equal(await finalState({ id: A, state: "cancelled" }), "cancelled");
    await assert.rejects(finalState(), ResultExpired);
  });
});

describe("a stream in test mode", () => {
  const app = new App("chat", { edition: "0.7" });
  const say = app.task("say", { retries: 1 }, (word: string) => {
    const { attempt, write } = context();
    write(`${word}\ud83d`);
    if (attempt === 1 && word === "retry") throw new Error("once");
    write("\ude00");
    assert.throws(() => write(1 as never), TypeError);
  });
  const child = app.workflow("child", (flow) => flow.run("inner", say.step("b")));
  const talk = app.workflow("talk", async (flow) => {
    await flow.run("first", say.step("a"));
    await flow.signal("go");
    await flow.run("child", child.step());
  });
  const summary = ({ type, step, attempt, text, state }: StreamEvent): string =>
    [type, step, attempt, text, state].filter(Boolean).join(" ");

  for (const eager of [true, false]) {
    it(`has attempts and cursors (eager: ${eager})`, async (t) => {
      const tasks = app.testing({ eager });
      t.after(() => tasks.close());
      const handle = await say.submit("retry");
      const events = await collect(handle.stream());
      assert.deepEqual(events.map(summary), [
        ...["attempt 1", "text 1 retry", "text 1 \ufffd"],
        ...["attempt 2", "text 2 retry", "text 2 😀", "end succeeded"],
      ]);
      const after = (index: number) =>
        collect(app.handle(handle.id).stream({ after: events[index]?.cursor }));
      assert.deepEqual([await after(3), await after(6)], [events.slice(4), events.slice(6)]);
      await assert.rejects(collect(handle.stream({ after: "other" })), { status: 400 });
      await assert.rejects(collect(app.handle(A).stream()), { name: "ResultExpired" });
    });

    it(`follows a workflow that a reader signals (eager: ${eager})`, async (t) => {
      const tasks = app.testing({ eager });
      t.after(() => tasks.close());
      const handle = await talk.submit();
      await assert.rejects(collect(handle.stream()), /waits for go/);
      const seen = [];
      for await (const event of handle.stream()) {
        if (seen.push(summary(event)) === 3) await handle.signal("go");
      }
      assert.deepEqual(seen, [
        ...["attempt first 1", "text first 1 a", "text first 1 😀"],
        ...["attempt inner 1", "text inner 1 b", "text inner 1 😀", "end succeeded"],
      ]);
    });
  }
});
