// Tests that need no node.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";
import { afterEach, beforeEach, describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";
import { runInNewContext } from "node:vm";

import pg from "pg";
import superjson from "superjson";
import { App, chain, group, type Handle, Outbox, type Testing } from "taskd-worker";

import { Ledger } from "../dist/worker/ledger.js";
import { checkChainCancellation, checkReminder, itRunsTasks } from "./shared.js";
import { add, app, echo, poll, reindex, sum } from "./shop.js";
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

  it("moves and cancels a reminder by its key", async () => {
    await tasks.close();
    tasks = app.testing({ eager: false });
    await checkReminder();
  });

  it("runs a snoozed task on request, and does not wait for it forever", async () => {
    const handle = await poll.submit(1e9);
    await tasks.run();
    assert.equal((await handle.status()).attempts, 2);
    await assert.rejects(handle.result(), /after 100 snoozes/);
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
    await assert.rejects(echo.submit("é".repeat(2 ** 24)), RangeError);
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

it("passes only the values that are not JSON through the codec", async () => {
  const app = new App("codec", { codec: superjson });
  const same = app.task("same", (value: unknown) => value);
  const tasks = app.testing();
  const values = [new Date(5), { ids: new Map([[1, 2n]]), none: undefined }, [{ $codec: { json: 1 } }]];
  const handle = await chain(group(values.map((value) => same.step(value))), same.pipe()).submit();
  assert.deepEqual(await app.handle(handle.id).result(), values);
  assert.deepEqual(tasks.submitted[0]?.args, [new Date(5)]);
  await assert.rejects(
    same.submit(
      new (class Order {
        id = 1;
      })(),
    ),
    /instance of Order/,
  );

  const unused = new App("plain", {
    codec: { serialize: () => assert.fail(), deserialize: () => assert.fail() },
  });
  unused.testing();
  assert.deepEqual(await (await unused.task("same", same).submit({ json: 1 })).result(), { json: 1 });
});

it("runs failure callbacks and all shutdown hooks in test mode", async () => {
  const app = new App("hooks");
  const events: unknown[] = [];
  const task = app.task(
    "pay",
    { retries: 2, retryOn: (error) => error instanceof RangeError },
    (order: number) => {
      throw new RangeError(`order ${order}`);
    },
  );
  task.onFailure(({ id, state, error, args }) => events.push([id, state, error.type, args]));
  app.onShutdown(() => events.push("closed"));
  app.onShutdown(() => {
    events.push("closing");
    throw new Error("broken");
  });
  const tasks = app.testing();
  const { id } = await task.using({ priority: 1 }).submit(7);
  await assert.rejects(tasks.close(), AggregateError);
  assert.deepEqual(events, [[id, "dead", "RangeError", [7]], "closing", "closed"]);
});

it("rejects mistakes both at compile time and at run time", async () => {
  // @ts-expect-error The option is misspelled.
  assert.throws(() => add.using({ retry: 1 }), /unknown option retry/);
  assert.throws(
    // @ts-expect-error A key cannot be undefined.
    () => add.using({ fair: () => undefined }).step(1, 2),
    /the result of the fair function must be a string or a number/,
  );
  // @ts-expect-error Only a definition has a queue.
  assert.throws(() => add.using({ queue: "mail" }), /only in app.task/);
  // @ts-expect-error A class is not a predicate.
  assert.throws(() => app.task("bad", { retryOn: RangeError }, () => 0), /array of error classes/);
  // @ts-expect-error Each task needs an array of arguments.
  await assert.rejects(add.submitMany([1, 2]), /one array of arguments for each task/);
  // @ts-expect-error A chain consists of steps.
  assert.throws(() => chain(add, sum.pipe(1)), /expected a step/);
  // @ts-expect-error The arguments have the handler's types.
  add.step("1", 2);
  assert.throws(() => add.using({ timeout: "5" }), /timeout: invalid duration "5"/);
  assert.throws(() => add.using({ lock: (a) => `n-${a}` }).pipe(1), /cannot depend on the piped argument/);
  for (const slots of [0, 100_001])
    assert.throws(() => add.using({ slots }), /slots must be from 1 to 100000/);
  assert.throws(() => add.using({ slots: 1.5 }), /slots must be an integer/);
  // @ts-expect-error A string is not a boolean.
  assert.throws(() => add.using({ fifo: "yes" }), /fifo must be a boolean/);
  // @ts-expect-error A workflow occupies no slots.
  assert.throws(() => app.workflow("bad", { slots: 2 }, () => 0), /cannot have the option slots/);
  // @ts-expect-error A workflow is not queued for a worker.
  assert.throws(() => app.workflow("bad", { fifo: true }, () => 0), /cannot have the option fifo/);
  assert.throws(() => app.task("add", () => 0), /already defined/);
  await assert.rejects(add.pipe(1).submit(), /needs a previous step/);
});

it("drops log messages while stderr is not read", { timeout: 120_000 }, async (t) => {
  const script = `import { log } from ${JSON.stringify(pathOf("../dist/worker/log.js"))};
    for (let line = 0; line < 2000; line++) log("error", "x".repeat(4000));
    process.stdout.write(String(process.stderr.writableLength), () => process.exit());`;
  const child = spawn(process.execPath, ["--input-type=module", "-e", script]);
  t.after(() => child.kill());
  const backlog = Number(await text(child.stdout));
  assert.ok(backlog > 0 && backlog < 1_100_000, `${backlog} bytes are waiting`);
});

it("repeats the reports of a request that no leader has stored", () => {
  const ledger = new Ledger();
  ledger.accept("a.1", { task: "a", number: 1 });
  ledger.report("a.1", { checkpoint: "7" });
  ledger.confirm(ledger.statement(), [], true);
  assert.equal(ledger.statement().reports.length, 1);
  ledger.confirm(ledger.statement(), [], false);
  assert.equal(ledger.statement().reports.length, 0);
});

for (const args of ["--help", "--version", "outbox schema"]) {
  it(`exits quietly if the reader of its output has gone (${args})`, async () => {
    const script = 'read line; exec "$@"';
    const child = spawn("sh", [
      "-c",
      script,
      "sh",
      process.execPath,
      pathOf("../dist/cli.js"),
      ...args.split(" "),
    ]);
    await once(child.stdout.destroy(), "close");
    child.stdin.end();
    const [errors, [code]] = await Promise.all([text(child.stderr), once(child, "exit")]);
    assert.deepEqual([code, errors], [141, ""]);
  });
}

it("defers the tasks of an outbox in test mode, without a database", async (t) => {
  const shop = new App("shop");
  const double = shop.task("double", (number: number) => 2 * number);
  const pool = new pg.Pool({ host: "/absent" });
  const outbox = new Outbox(shop, pool);
  const tasks = shop.testing();
  t.after(() => tasks.close());
  await outbox.createTable();
  const client = new pg.Client({ host: "/absent" });
  const handle: Handle<number> = await outbox.add(client, double.step(2));
  assert.equal(tasks.submitted[0]?.state, "queued");
  assert.equal(await handle.result(), 4);
  // @ts-expect-error A pool has no transaction.
  await assert.rejects(outbox.add(pool, double.step(2)), /outside your transaction/);
  const wrapper = { query: (text: string) => pool.query(text) };
  // @ts-expect-error Neither has its wrapper.
  await assert.rejects(outbox.add(wrapper, double.step(2)), /outside your transaction/);
  const invalid = { priority: 500, retries: -1, rate: "x", limit: { a: 0 }, fair: "", debounce: 1000 };
  for (const [name, value] of Object.entries(invalid))
    await assert.rejects(
      outbox.add(client, double.using({ [name]: value }).step(2)),
      new RegExp(`${name}.* must be`),
    );
  await assert.rejects(outbox.add(client, chain(double.step(1), double.pipe())), /no chain/);
});
