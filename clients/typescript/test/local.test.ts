// Tests that need no node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { text } from "node:stream/consumers";
import { afterEach, beforeEach, describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { runInNewContext } from "node:vm";

import { App, chain, type Handle, type Testing } from "taskd-worker";

import { checkChainCancellation, itRunsTasks } from "./shared.js";
import { add, app, echo, reindex, sum } from "./shop.js";
import { pathOf } from "./support.js";

describe("test mode", () => {
  let tasks: Testing;
  beforeEach(() => void (tasks = app.testing()));
  afterEach(() => tasks.close());

  itRunsTasks();

  it("cancels the tasks that a chain created", async () => {
    tasks.close();
    tasks = app.testing({ eager: false });
    await checkChainCancellation();
  });

  it("rejects arguments that are not JSON, and names their place", async () => {
    const cycle: { self?: unknown } = {};
    cycle.self = [cycle];
    const cases: [unknown, string][] = [
      [{ a: undefined }, ".a is undefined"],
      [new Array(1), "[0] is undefined"],
      [{ "a b": [NaN] }, '["a b"][0] is NaN'],
      [-Infinity, " is -Infinity"],
      [1n, " is a BigInt"],
      [{ at: new Date() }, ".at is an instance of Date"],
      [new Map(), " is an instance of Map"],
      [Buffer.from("x"), " is an instance of Buffer"],
      [{ toJSON: () => 1 }, ".toJSON is a function"],
      [cycle, ".self[0] is a circular reference"],
      ["😀".slice(1), " contains a lone surrogate"],
    ];
    for (const [value, expected] of cases) {
      const isExpected = (error: Error) =>
        error instanceof TypeError && error.message.startsWith(`shop.echo: args[1]${expected}`);
      await assert.rejects(echo.submitMany([[1], [0, value]]), isExpected);
    }
    await assert.rejects(echo.submit("é".repeat(140_000)), RangeError);
    await assert.rejects(
      echo.submit(Array.from({ length: 60 }).reduce((half) => [half, half], 0)),
      RangeError,
    );
    await assert.rejects(
      echo.submit(Array.from({ length: 101 }).reduce((inner) => [inner], 0)),
      /nested more than 100 levels/,
    );
    assert.deepEqual(tasks.submitted, []);
    assert.deepEqual(await (await echo.submit(runInNewContext("({ a: [1] })"))).result(), [{ a: [1] }]);
  });

  it("defers, debounces and prioritizes tasks if it is not eager", async () => {
    tasks.close();
    tasks = app.testing({ eager: false });
    const order: Handle[] = [];
    const handles = [
      await reindex.submit(2, 1),
      await reindex.submit(2, 5),
      await reindex.using({ priority: 1 }).submit(3, 1),
    ];
    assert.deepEqual(
      tasks.submitted.map(({ args, state }) => [args, state]),
      [
        [[2, 5], "queued"],
        [[3, 1], "queued"],
      ],
    );
    const results = await Promise.all(
      handles.map((handle) => handle.result().finally(() => order.push(handle))),
    );
    assert.deepEqual(results, [10, 10, 3]);
    assert.equal(order[0], handles[2]);
  });
});

it("nests hooks, and ends an attempt only when its handler has settled", async () => {
  const app = new App("hooks");
  const events: string[] = [];
  app.aroundTask(async ({ kind }, run) => {
    events.push(`before ${kind}`);
    await run().catch(() => events.push("swallowed"));
  });
  app.aroundTask((_, run) => void run());
  const task = app.task("slow", async () => {
    await setImmediate();
    events.push("handler");
    throw new Error("late");
  });
  app.testing();
  await assert.rejects((await task.submit()).result(), { message: "late" });
  assert.deepEqual(events, ["before hooks.slow", "handler", "swallowed"]);
});

it("rejects mistakes both at compile time and at run time", async () => {
  // @ts-expect-error The option is misspelled.
  assert.throws(() => add.using({ retry: 1 }), /unknown option retry/);
  assert.throws(
    // @ts-expect-error A key cannot be undefined.
    () => add.using({ fair: () => undefined }).step(1, 2),
    /the result of the fair function must be a string or a number/,
  );
  // @ts-expect-error Each task needs an array of arguments.
  await assert.rejects(add.submitMany([1, 2]), /one array of arguments for each task/);
  // @ts-expect-error A chain consists of steps.
  assert.throws(() => chain(add, sum.pipe(1)), /expected a step/);
  // @ts-expect-error The arguments have the handler's types.
  add.step("1", 2);
  assert.throws(() => add.using({ timeout: "5" }), /timeout: invalid duration "5"/);
  assert.throws(() => add.using({ lock: (a) => `n-${a}` }).pipe(1), /cannot depend on the piped argument/);
  assert.throws(() => app.task("add", () => 0), /already defined/);
  await assert.rejects(add.pipe(1).submit(), /needs a previous step/);
});

it("drops log messages while stderr is not read", { timeout: 30_000 }, async (t) => {
  const script = `import { log } from ${JSON.stringify(pathOf("../dist/worker/log.js"))};
    for (let line = 0; line < 2000; line++) log("error", "x".repeat(4000));
    process.stdout.write(String(process.stderr.writableLength), () => process.exit());`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", script]);
  t.after(() => child.kill());
  const backlog = Number(await text(child.stdout));
  assert.ok(backlog > 0 && backlog < 1_100_000, `${backlog} bytes are waiting`);
});
