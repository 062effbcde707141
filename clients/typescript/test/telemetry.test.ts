// The span that an edition creates for each attempt, and the export of telemetry.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { after, afterEach, before, describe, it } from "node:test";

import { App } from "taskd-worker";

import { pathOf, type Program, taskdWorker, temporaryDirectory, until } from "./support.js";

const WAIT = { timeout: "60s" };
const SUBMITTER = "00f067aa0ba902b7";
const traceparent = `00-4bf92f3577b34da6a3ce929d0e0e4736-${SUBMITTER}-01`;

interface Span {
  name: string;
  id: string;
  parent?: string;
  attributes: Record<string, unknown>;
  error: string | null;
  events: number;
}

describe("telemetry", { timeout: 300_000 }, () => {
  const root = temporaryDirectory();
  const url = `unix:${root}/.taskd/taskd.sock`;
  const app = new App("traced", { url, token: "" });
  const [plain, annotated, wrapped] = ["plain", "annotated", "wrapped"].map((name) =>
    app.task(name, (how: string) => how).using({ traceparent }),
  );
  const order = app.workflow("order", () => undefined).using({ traceparent });
  assert.ok(plain && annotated && wrapped);
  let node: Program, worker: Program;

  function start(edition: string): void {
    const args = ["run", pathOf("../test/traced.mjs"), "--kill-grace", "1s"];
    worker = taskdWorker(args, root, { EDITION: edition });
  }
  const spans = (): Span[] =>
    (worker.output.match(/(?<=^span ).*\n/gm) ?? []).map((line) => JSON.parse(line) as Span);
  const spansOf = (id: string): Span[] =>
    spans().filter(({ attributes }) => attributes["messaging.message.id"] === id);

  before(async () => {
    node = taskdWorker(["dev", pathOf("shop.js")], root);
    await node.printed(/connected as/);
  });
  afterEach(() => worker.interrupt());
  after(async () => {
    await node.interrupt();
    rmSync(root, { recursive: true });
  });

  it("runs each attempt in one span below its submitter, also if a hook opens it", async () => {
    start("0.5");
    const handles = await Promise.all(
      [plain, annotated, wrapped].map((task) => task.using({ retries: 1, retryBackoff: 1 }).submit("retry")),
    );
    await app.results(handles, WAIT);
    await worker.interrupt();
    assert.equal(spans().length, 9);
    for (const [index, name] of ["traced.plain", "traced.annotated", "own"].entries()) {
      const found = spansOf(handles[index]?.id ?? "");
      assert.deepEqual(
        found.map((span) => [span.name, span.parent, span.attributes["taskd.attempt"], span.error]),
        [null, "RangeError", null].map((error, number) => [name, SUBMITTER, number + 1, error]),
      );
      assert.equal(found[1]?.events, name === "own" ? 0 : 1);
      assert.equal(found[1].attributes.tenant, name === "traced.annotated" ? "ada" : undefined);
    }
  });

  // With edition 0.7, the second decision resumes the function.
  for (const edition of ["0.5", "0.7"]) {
    it(`makes each decision the parent of its steps with edition ${edition}`, async () => {
      start(edition);
      await (await order.submit()).result(WAIT);
      await worker.interrupt();
      const found = spans();
      assert.deepEqual(
        found.map(({ name, parent }) => [name, parent]),
        [
          ["traced.order", SUBMITTER],
          ["traced.plain", found[0]?.id],
          ["traced.order", SUBMITTER],
          ["traced.plain", found[2]?.id],
          ["traced.order", SUBMITTER],
        ],
      );
    });
  }

  it("has one span for a timeout and for a crash", async () => {
    start("0.5");
    const states = new Map<string, string>();
    for (const [how, state] of Object.entries({ ignore: "timed_out", block: "timed_out", crash: "lost" })) {
      const handle = await plain.using(how === "crash" ? { onLost: "fail" } : { timeout: 300 }).submit(how);
      await assert.rejects(handle.result(WAIT), { state });
      await until(`the span of ${how}`, () => spansOf(handle.id).length);
      states.set(handle.id, state);
    }
    await worker.interrupt();
    for (const [id, state] of states)
      assert.deepEqual(
        spansOf(id).map(({ parent, error }) => [parent, error]),
        [[SUBMITTER, state]],
      );
  });

  it("exports metrics before a process exits, and creates no span without an edition", async () => {
    start("");
    await app.results(await plain.submitMany([["return"], ["return"]]), WAIT);
    await worker.interrupt();
    assert.deepEqual(worker.output.match(/^(span|calls) .*/gm), ["calls 2"]);
  });
});
