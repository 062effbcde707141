// `taskd-worker check` and the versions that a worker advertises, against a scripted node.

import assert from "node:assert/strict";
import { rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { describe, it, type TestContext } from "node:test";

import { App, chain, group } from "taskd-worker";

import type { End, History, Versions } from "../dist/protocol.js";
import { lowestVersions } from "../dist/versions.js";
import { pathOf, Program, scriptedNode, taskdWorker, temporaryDirectory, until } from "./support.js";

describe("check", () => {
  interface Open extends Partial<History> {
    kind?: string;
    payload?: string;
    inputs?: object[];
    status?: number;
    detail?: string;
    warnings?: string[];
  }

  const charge = { name: "charge", kind: "shop.act", id: "" };
  const blocked = (payload: string): Open => ({ payload, inputs: [{ id: "", state: "queued" }] });
  const mistake = (name: string): Open => ({ payload: JSON.stringify({ args: [name] }) });

  /** Serves one workflow on each page. Its ID is its index. */
  async function check(t: TestContext, workflows: Open[], file = "deployed.js"): Promise<[unknown, string]> {
    const url = await scriptedNode(t, (request) => {
      assert.match(request, /^GET /);
      const id = /(?:runs\/|cursor=)(\d+)/.exec(request)?.[1] ?? "0";
      if (id.length === 32) return { status: 404, detail: "unknown run" };
      const {
        kind = "shop.order",
        payload = "",
        inputs,
        status,
        detail,
        warnings,
        ...history
      } = workflows[+id] ?? {};
      const next = +id + 1 < workflows.length ? `${+id + 1}` : null;
      if (request.includes("/tasks?"))
        return { tasks: [{ id, spec: { kind }, state: "running" }], next, warnings };
      const workflow = { run: id, level: 6, ...history };
      return { status, detail, attempt: { task: id, number: 0 }, kind, payload, inputs, workflow };
    });
    const program = taskdWorker(["check", file], pathOf("."), { TASKD_URL: url });
    return [await program.exitCode, program.output];
  }

  it("accepts compatible workflows without effects", async (t) => {
    const result = await check(t, [
      {},
      { version: 1, steps: [charge] },
      { steps: [{ ...charge, state: "succeeded" }] },
      blocked('{"version":2,"args":[],"pass":"result"}'),
      { status: 409, detail: "workflow 3 is finishing" },
      { status: 404, detail: "unknown run" },
      { kind: "shopping.order" },
    ]);
    assert.deepEqual(result, [0, "4 compatible, 0 incompatible, 2 skipped, 0 unreadable\n"]);
  });

  it("reports each incompatible workflow", async (t) => {
    const problems: [Open, RegExp][] = [
      [{ kind: "shop.act" }, /^0 shop.act: the app does not define this workflow$/],
      [{ version: 3 }, /^1 shop.order: shop.order needs version 3, but this worker has 2$/],
      [blocked('{"version":3,"args":[]}'), /needs version 3/],
      [blocked("[]"), /the payload must have the form/],
      [mistake("bug"), /: RangeError: two lines \(\/.*deployed.js:\d+\)$/],
      [mistake("call"), /is called as a function/],
      [mistake("submit"), /cannot submit tasks/],
      [{ payload: "[]" }, /the payload must have the form/],
      [{ cleanups: ["undo"] }, /starts the step "charge", but has not reached .*deployed.js:\d+\)$/],
      [{ cleanups: ["undo"], steps: [charge] }, /the replay waits, but has not reached/],
      [{ cleanups: ["undo"], steps: [{ ...charge, state: "succeeded" }] }, /computes the value "token", but/],
    ];
    const [code, output] = await check(
      t,
      problems.map(([workflow]) => workflow),
    );
    const lines = output.trimEnd().split("\n");
    assert.deepEqual([code, lines.pop()], [1, "0 compatible, 11 incompatible, 0 skipped, 0 unreadable"]);
    for (const [index, [, pattern]] of problems.entries()) assert.match(`${lines[index]}`, pattern);
  });

  it("reports an app without open workflows", async (t) => {
    const [code, output] = await check(t, [{ kind: "b.x" }, { kind: "a.x.y" }, { kind: "b.y" }]);
    assert.match(output, /no open workflow with the kind prefix "shop."; other .* have "a.", "b."\n/);
    assert.equal(code, 0);
  });

  it("explains only the first denial", async (t) => {
    const denied = { status: 403, detail: "denied" };
    const [, output] = await check(t, [denied, denied]);
    assert.deepEqual(output.match(/cannot read \d|denied/g), ["cannot read 0", "denied", "cannot read 1"]);
  });

  for (const body of ["for (;;);", "for (;;) await 0;", "await new Promise(() => {});"]) {
    it(`has a time limit that ends ${body}`, async () => {
      const source = `import { exitAfter } from "../dist/worker/time-limit.js";
        await exitAfter({ ms: 100, message: "endless", code: 2 }, async () => { ${body} });`;
      const program = new Program(process.execPath, ["--input-type=module", "-e", source], pathOf("."));
      assert.deepEqual([await program.exitCode, program.output], [2, "endless\n"]);
    });
  }

  const gaps: Record<string, [Open, RegExp, string?]> = {
    "access is denied": [{ status: 403, detail: "denied" }, /cannot read 1 shop.order: .*denied/],
    "the list is incomplete": [{ warnings: ["gap"] }, /may be incomplete: gap/],
    "a node is old": [{ status: 404, detail: "path not found" }, /requires taskd 0.6/],
    "the leader is old": [{ status: 409, detail: "upgrade the leader" }, /upgrade the leader/],
    "a proxy hides the history": [{ status: 404 }, /not from a taskd node/],
    "the app ends the process": [mistake("exit"), /needs version 3/],
    "the app does not load": [{}, /does not exist/, "missing.js"],
  };
  for (const [name, [workflow, pattern, file]] of Object.entries(gaps)) {
    it(`exits with 2 if ${name}`, async (t) => {
      const [code, output] = await check(t, [{ version: 3 }, workflow], file);
      assert.match(output, pattern);
      assert.equal(code, 2);
    });
  }
});

it("begins the payload of a workflow with its version", async (t) => {
  const bodies: string[] = [];
  const url = await scriptedNode(t, (_, body) => {
    bodies.push(body);
    return { status: 400 };
  });
  const app = new App("shop", { url });
  const order = app.workflow("order", { version: 2, unique: "key" }, (_, items: unknown[]) => items);
  await assert.rejects(order.submit([]));
  await assert.rejects(order.step([]).sendOrStart("topic"));
  await assert.rejects(chain(group([]), order.pipe()).submit());
  await assert.rejects(app.workflow("first", () => undefined).submit());
  assert.deepEqual(
    bodies.map((body) => /"payload":"(.*?})"/.exec(body)?.[1]?.replaceAll("\\", "")),
    [...Array<string>(3).fill('{"version":2,"args":[[]]}'), '{"args":[]}'],
  );
});

describe("the versions of a worker", () => {
  it("are the lowest of its processes", () => {
    assert.deepEqual(
      lowestVersions([
        { a: 2, b: 1 },
        { a: 1, b: 2, c: 3 },
      ]),
      { a: 1, b: 1, c: 3 },
    );
    assert.equal(lowestVersions([{}]), undefined);
  });

  it("cover other queues, follow reloads and replaced processes, and guard steps", async (t) => {
    const directory = temporaryDirectory();
    t.after(() => rmSync(directory, { recursive: true }));
    const deploy = (version: number): void =>
      writeFileSync(
        join(directory, "app.cjs"),
        `const { App } = require(${JSON.stringify(pathOf("../dist/cjs/index.js"))});
        exports.app = new App("shop");
        exports.app.task("act", { queue: "steps" }, () => {});
        exports.app.workflow("order", { version: ${version} }, () => {});`,
      );
    const advertised: (number | undefined)[] = [];
    const starts: object[] = [];
    const ends: End[] = [];
    const url = await scriptedNode(t, (_, body) => {
      const sync = JSON.parse(body) as { versions?: Versions; ends: End[] };
      advertised.push(sync.versions?.["shop.order"]);
      ends.push(...sync.ends);
      const acknowledged = sync.ends.map(({ attempt }) => attempt);
      return {
        worker: "test",
        lease_ms: 600_000,
        starts: ends.length > 0 ? [] : starts,
        cancel: [],
        acknowledged,
      };
    });
    deploy(1);
    const args = ["run", "app.cjs", "--queue=steps", "--max-tasks-per-process=1"];
    const worker = taskdWorker(args, directory, { TASKD_URL: url });
    try {
      await until("version 1", () => advertised.includes(1));
      deploy(3);
      worker.child.kill("SIGHUP");
      await until("version 3", () => advertised.includes(3));
      deploy(2);
      const step = { run: "", step: "a", versions: { "other.order": 9, "shop.order": 4 } };
      starts.push({ attempt: { task: "a", number: 1 }, kind: "shop.act", payload: "", isolate: false, step });
      const { outcome, error } = await until("an end", () => ends[0]);
      assert.equal(
        `${outcome}: ${error?.message}`,
        "declined: shop.order needs version 4, but this worker has 3",
      );
      await until("version 2", () => advertised.includes(2));
      assert.deepEqual([...new Set(advertised)], [1, 3, 2]);
    } finally {
      await worker.interrupt();
    }
  });
});
