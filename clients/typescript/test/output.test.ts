// The logs and streams that a worker sends to a scripted leader.

import assert from "node:assert/strict";
import { Writable } from "node:stream";
import { describe, it, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Connection } from "../dist/client/connection.js";
import type { Channel, End, Piece, Start } from "../dist/protocol.js";
import { boundBacklog } from "../dist/worker/backlog.js";
import { OutputSender } from "../dist/worker/sender.js";
import { Tails } from "../dist/worker/tails.js";
import { Writer } from "../dist/worker/writer.js";
import { pathOf, scriptedNode, taskdWorker, until } from "./support.js";

const MIB = 1024 * 1024;

/** The output that a leader has received. */
class Buffers {
  readonly #channels = new Map<string, { text: string; end: number }>();

  accept(pieces: Piece[]): number[] {
    return pieces.map(({ attempt, channel, offset, text, oldest }) => {
      const key = `${attempt.task} ${channel}`;
      let buffer = this.#channels.get(key) ?? { text: "", end: 0 };
      if (oldest && offset > buffer.end) buffer = { text: "", end: offset };
      if (offset === buffer.end) buffer = { text: buffer.text + text, end: offset + Buffer.byteLength(text) };
      this.#channels.set(key, buffer);
      return buffer.end;
    });
  }

  of(task: string, channel: Channel): { text: string; end: number } {
    return this.#channels.get(`${task} ${channel}`) ?? { text: "", end: 0 };
  }
}

async function startWorker(t: TestContext, env: Record<string, string> = {}) {
  const leader = { buffers: new Buffers(), isNew: true, outputRequests: 0 };
  const starts: Start[] = [];
  const ends = new Map<string, End>();
  const url = await scriptedNode(t, (request, body) => {
    const sent = JSON.parse(body) as { pieces: Piece[]; ends: End[]; slots: number };
    if (request.endsWith("/output")) {
      leader.outputRequests++;
      return { next: leader.buffers.accept(sent.pieces) };
    }
    for (const end of sent.ends) ends.set(end.attempt.task, end);
    const registered = leader.isNew;
    leader.isNew = false;
    const acknowledged = sent.ends.map(({ attempt }) => attempt);
    return {
      worker: "w",
      registered,
      lease_ms: 600_000,
      starts: starts.splice(0, sent.slots),
      cancel: [],
      acknowledged,
    };
  });
  const worker = taskdWorker(["run", pathOf("writers.js"), "--kill-grace", "10ms"], ".", {
    TASKD_URL: url,
    ...env,
  });
  t.after(() => worker.interrupt());

  function start(task: string, kind: string, fields: Partial<Start> = {}): void {
    const attempt = { task, number: 1 };
    const payload = JSON.stringify({ args: [task] });
    starts.push({
      attempt,
      kind: `writers.${kind}`,
      payload,
      token: "",
      retries_left: 0,
      isolate: false,
      ...fields,
    });
  }
  /** Waits for the end of a task, and for as much output as that states. */
  async function finish(task: string): Promise<{ end: End; log: string; stream: string }> {
    const end = await until(`the end of ${task}`, () => ends.get(task));
    const text = async (channel: Channel): Promise<string> => {
      const size = end.output?.[`${channel}_bytes`] ?? 0;
      await until(`the ${channel} of ${task}`, () => leader.buffers.of(task, channel).end === size);
      return leader.buffers.of(task, channel).text;
    };
    return { end, log: await text("log"), stream: await text("stream") };
  }
  return { leader, worker, start, finish };
}

describe("a worker", () => {
  it("separates concurrent attempts, and repeats their output for a new leader", async (t) => {
    const { leader, start, finish } = await startWorker(t);
    start("silent", "silent");
    start("decision", "decide", { workflow: { run: "run" } });
    assert.equal((await finish("silent")).end.output, undefined);
    const { end } = await finish("decision");
    assert.match(end.error?.message ?? "", /write from a step/);
    assert.deepEqual([end.log, end.output, leader.outputRequests], ["deciding\n", undefined, 0]);

    const names = ["ä", "b"];
    for (const name of names) start(name, "mixed");
    for (let term = 0; term < 2; term++) {
      for (const name of names) {
        const { log, stream } = await finish(name);
        assert.equal(stream, `${name}😀\ufffd`);
        assert.equal(log, `${name}€\n${name}\n{"level":30,"msg":"${name}"}\n${`${name}\n`.repeat(100)}`);
      }
      Object.assign(leader, { buffers: new Buffers(), isNew: true });
    }

    start("large", "large");
    const large = await finish("large");
    assert.deepEqual(large.end.output, { log_bytes: 0, stream_bytes: 4 * MIB + 1 });
    assert.ok(large.stream === `${"😀".repeat(MIB / 4 - 1)}.`);
  });

  it("sends what was written just before a failure", async (t) => {
    const { start, finish } = await startWorker(t);
    for (const [how, expected] of Object.entries({
      throw: /^last line\nRangeError: thrown\n {4}at [^]*\n$/,
      uncaught: /^last line\nUncaught RangeError: uncaught\n {4}at /,
      kill: /^last line\nthe handler process died: killed by SIGKILL\n$/,
    })) {
      start(how, "fail", { isolate: how === "kill" });
      const { log, stream } = await finish(how);
      assert.match(log, expected);
      assert.equal(stream, "last token");
    }
  });

  it("sends the stream of a blocked handler, but no log before edition 0.7", async (t) => {
    const { leader, start, finish } = await startWorker(t, { WRITERS_EDITION: "0.6" });
    start("block", "fail", { run_timeout_ms: 500 });
    await until("the token", () => leader.buffers.of("block", "stream").text === "last token");
    const { end } = await finish("block");
    assert.deepEqual([end.log, end.output], ["last line", { log_bytes: 0, stream_bytes: 10 }]);
  });
});

describe("tails", () => {
  function write(tails: Tails, task: string, text: string): void {
    tails.write({ type: "output", key: `${task}.1`, channel: "stream", text });
  }
  function drain(tails: Tails, buffers: Buffers): void {
    while (tails.isDue) {
      const batch = tails.take(256 * 1024);
      tails.settle(batch, buffers.accept(batch.pieces));
    }
  }

  it("retain the last MiB, on character boundaries", () => {
    const tails = new Tails();
    const buffers = new Buffers();
    const texts = Array.from({ length: 3000 }, (_, index) => `${index}€😀`.repeat(index % 300));
    for (const text of texts) write(tails, "a", text);
    drain(tails, buffers);
    const { text, end } = buffers.of("a", "stream");
    assert.equal(end, Buffer.byteLength(texts.join("")));
    assert.ok(texts.join("").endsWith(text));
    assert.ok(tails.bytes === Buffer.byteLength(text) && tails.bytes <= MIB && tails.bytes > MIB - 4);
  });

  it("keep and send small output during floods", () => {
    const tails = new Tails();
    write(tails, "small", "token");
    tails.end("small.1");
    for (let index = 0; index < 20; index++) write(tails, `flood${index}`, "x".repeat(MIB));
    assert.ok(tails.bytes <= 16 * MIB);
    const { pieces, bytes, isFull } = tails.take(256 * 1024);
    assert.deepEqual([pieces.length, pieces[0]?.text, bytes, isFull], [21, "token", 256 * 1024, true]);
  });

  it("only count the bytes that the leader rejects", () => {
    const tails = new Tails();
    write(tails, "a", "ab");
    tails.settle(tails.take(100), [null]);
    write(tails, "a", "é");
    assert.deepEqual([tails.isDue, tails.bytes, tails.end("a.1")?.stream_bytes], [false, 0, 4]);
  });

  it("send none of the earlier text if a task's ID is reused", () => {
    const tails = new Tails();
    write(tails, "a", "earlier");
    tails.end("a.1");
    tails.forget("a.1");
    write(tails, "a", "later");
    tails.query();
    const texts = tails.take(MIB).pieces.map(({ text }) => text);
    assert.deepEqual([texts, tails.bytes], [["later"], 5]);
  });

  it("bound the number and the age of ended attempts", () => {
    const tails = new Tails();
    for (let index = 0; index < 5000; index++) {
      write(tails, `${index}`, "x");
      tails.end(`${index}.1`);
    }
    assert.deepEqual([tails.bytes, tails.take(MIB).pieces.length], [4096, 1024]);
    tails.expire(performance.now() + 61_000);
    assert.deepEqual([tails.bytes, tails.isEmpty, tails.isDue], [0, true, false]);
  });
});

describe("the sender", () => {
  /** Flushes a text to nodes that respond with the given statuses in turn. Returns the requests' statuses. */
  async function flush(t: TestContext, ...nodes: number[][]): Promise<number[]> {
    const responded: number[] = [];
    const serve = (statuses: number[]): Promise<string> =>
      scriptedNode(t, () => {
        const status = statuses.shift() ?? 200;
        responded.push(status);
        return { status, next: [4] };
      });
    const urls = await Promise.all(nodes.map(serve));
    const connection = new Connection({ urls, token: "", caFile: undefined, requestTimeoutMs: 0 });
    const sender = new OutputSender(connection, "session", "name");
    sender.write({ type: "output", key: "a.1", channel: "log", text: "text" });
    await sender.close(60_000);
    return responded;
  }

  it("tries the other nodes after any error", async (t) => {
    assert.deepEqual(await flush(t, [404, 404], [429, 413]), [404, 429, 404, 413, 200]);
  });

  it("ends a pause for a new leader", async (t) => {
    const warning = t.mock.method(process.stderr, "write", () => true);
    let requests = 0;
    const urls = [await scriptedNode(t, () => ({ status: ++requests > 1 ? 200 : 409, next: [4] }))];
    const connection = new Connection({ urls, token: "", caFile: undefined, requestTimeoutMs: 0 });
    const sender = new OutputSender(connection, "session", "name");
    sender.write({ type: "output", key: "a.1", channel: "log", text: "text" });
    await until("the warning", () => warning.mock.callCount() > 0);
    sender.resend();
    await sender.close(60_000);
    assert.equal(requests, 2);
  });

  it("pauses and warns if no node accepts output", async (t) => {
    const stderr = t.mock.method(process.stderr, "write", () => true);
    assert.deepEqual(await flush(t, [405], [409]), [405, 409]);
    assert.match(String(stderr.mock.calls[0]?.arguments[0]), /requires taskd 0\.7/);
  });
});

it("starts a record on its own line", () => {
  let log = "";
  const writer = new Writer("a.1", true, (event) => (log += event.type === "output" ? event.text : ""));
  writer.write("stdout", "unfinished");
  for (const record of ["one\n", "two\n"]) writer.write("record", record);
  assert.equal(log, "unfinished\none\ntwo\n");
});

it("bounds the backlog of a standard stream, and calls all callbacks", async () => {
  let received = "";
  const stream = new Writable({
    writev(chunks, done) {
      received += chunks.map(({ chunk }) => String(chunk)).join("");
      setImmediate(done);
    },
  });
  boundBacklog(stream);
  let callbacks = 0;
  const callback = (): void => void callbacks++;
  for (let count = 0; count < 100_000; count++) stream.write("x", callback);
  assert.ok(stream.writableLength < 70_000);
  while (stream.writableLength > 0) await nextTurn();
  const [, written = "", dropped] = /^(x+)\ntaskd-worker: dropped (\d+) writes/.exec(received) ?? [];
  assert.deepEqual([written.length + Number(dropped), callbacks], [100_000, 100_000]);
});
