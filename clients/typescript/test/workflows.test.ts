// Workflows in test mode. tests/workers runs them against a node.

import assert from "node:assert/strict";
import { on } from "node:events";
import { afterEach, beforeEach, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import superjson from "superjson";
import {
  App,
  chain,
  context,
  Fail,
  type Flow,
  SignalTimeout,
  Snooze,
  type Task,
  TaskFailed,
  type Testing,
} from "taskd-worker";

describe("workflows in test mode", () => {
  let app: App;
  let tasks: Testing;
  let calls: unknown[];
  let echo: Task<[unknown], unknown>;
  let decline: Task<[], never>;

  beforeEach(() => {
    app = new App("shop", { codec: superjson });
    calls = [];
    echo = app.task("echo", (value: unknown) => (calls.push(value), value));
    decline = app.task("decline", (): never => {
      throw new RangeError("no funds");
    });
    tasks = app.testing();
  });
  afterEach(() => tasks.close());

  let count = 0;
  async function resultOf<R>(body: (flow: Flow) => Promise<R>): Promise<R> {
    return (await app.workflow(`flow${count++}`, body).submit()).result();
  }

  function defineOrder(): Task<[number], string> {
    return app.workflow("order", { version: 2, timeout: "60d" }, async (flow, id: number) => {
      await flow.run("charge", echo.step(id));
      flow.cleanup("refund", echo.step("refund"), { on: "failure" });
      flow.cleanup("close", echo.step("close"));
      await flow.all(["a", "b"].map((item) => flow.start(`pack-${item}`, echo.step(item))));
      await flow.sleep("transit", "3d");
      const { by } = await flow.signal<{ by: string }>("delivered", { timeout: "30d" });
      return `${by} ${flow.version}`;
    });
  }

  it("runs each step once, and accepts an early signal", async () => {
    const handle = await defineOrder().submit(7);
    await handle.signal("delivered", { by: "post" });
    await handle.signal("delivered", { by: "post" });
    await assert.rejects(handle.signal("delivered", { by: "bike" }), { status: 409 });
    assert.equal(await handle.result(), "post 2");
    assert.deepEqual(calls, [7, "a", "b", "close"]);
    assert.deepEqual(
      tasks.submitted.map(({ args }) => args[0]),
      [7, ...calls],
    );
    await assert.rejects(handle.signal("late"), { status: 409 });
  });

  it("advances the time on request, and until a timeout for a result", async () => {
    const order = defineOrder();
    const [first, second] = [await order.submit(1), await order.submit(2)];
    await tasks.run({ advance: "32d" });
    assert.equal((await second.status()).state, "running");
    await app.handle(first.id).signal("delivered", { by: "post" });
    assert.equal((await first.status()).state, "succeeded");
    await assert.rejects(second.result(), { state: "failed", type: "SignalTimeout" });
    assert.deepEqual(calls.slice(-2), ["close", "refund"]);
  });

  it("keeps the order of timers during concurrent waits", async () => {
    const race = app.workflow("race", async (flow, delay: string) => {
      const limit = flow.startSleep("limit", "1h");
      await flow.sleep("delay", delay);
      return (await flow.first([limit, flow.start("work", echo.step(0))])).name;
    });
    const handles = await race.submitMany([["1m"], ["2h"], ["59m"]]);
    assert.deepEqual(await app.results(handles), ["work", "limit", "work"]);
  });

  it("runs cleanups after a cancellation and after a timeout", async () => {
    const order = defineOrder();
    const cancelled = await order.submit(1);
    await cancelled.cancel();
    assert.deepEqual(calls.slice(-2), ["close", "refund"]);
    await assert.rejects(cancelled.result(), { state: "cancelled" });
    await assert.rejects((await order.using({ timeout: "1d" }).submit(2)).result(), { state: "timed_out" });
    assert.deepEqual(calls.slice(-5), [2, "a", "b", "close", "refund"]);
  });

  for (const [end, state, cause] of [
    ["return", "failed", ""],
    ["fail", "failed", "; sold out"],
    ["cancel", "failed", "; the workflow had been cancelled"],
    ["wait", "timed_out", "; the workflow exceeded its timeout"],
  ]) {
    it(`names failed cleanups with the cause, after the end "${end}"`, async () => {
      const cleaned = app.workflow("cleaned", { timeout: "1d" }, async (flow) => {
        flow.cleanup("undo", echo.step("undo"), { on: "failure" });
        flow.cleanup("a", decline.step());
        flow.cleanup("b", decline.step());
        if (end === "fail") throw new Fail("sold out");
        if (end !== "return") await flow.signal("never");
      });
      cleaned.onFailure(({ error }) => calls.push(error.message));
      const handle = await cleaned.submit();
      if (end === "cancel") await handle.cancel();
      const message = `cleanup b failed: no funds; cleanup a failed: no funds${cause}`;
      await assert.rejects(handle.result(), { state, message });
      await tasks.run();
      assert.deepEqual(calls, end === "return" ? [message] : ["undo", message]);
    });
  }

  it("passes failures to the function, which can catch them", async () => {
    const caught = await resultOf(async (flow) => [
      await flow
        .run("charge", decline.step())
        .catch((error: unknown) => error instanceof TaskFailed && error.type),
      await flow
        .signal("paid", { timeout: -5 })
        .catch((error: unknown) => error instanceof SignalTimeout && error.signal),
    ]);
    assert.deepEqual(caught, ["RangeError", "paid"]);
    const failure = { state: "failed", type: "RangeError", message: "step charge failed: no funds" };
    await assert.rejects(
      resultOf((flow) => flow.run("charge", decline.step())),
      failure,
    );
    await assert.rejects(
      resultOf((flow) => Promise.any([flow.run("charge", decline.step())])),
      failure,
    );
    await assert.rejects(
      resultOf(() => Promise.reject(new Fail("no stock"))),
      { type: "Fail", message: "no stock" },
    );
  });

  it("replays a race with the same winner, and concurrent branches in the same order", async () => {
    const order = await resultOf(async (flow) => {
      const seen = [await Promise.race(["2d", "1d"].map((time) => flow.sleep(time, time).then(() => time)))];
      const branch = async (time: string): Promise<void> => {
        await flow.sleep(time, time);
        seen.push(time);
        await flow.run(`step-${seen.length}`, echo.step(time));
      };
      await Promise.all(["5d", "3d", "4d"].map(branch));
      return seen;
    });
    assert.deepEqual(order, ["1d", "3d", "4d", "5d"]);
    assert.deepEqual(calls, ["3d", "4d", "5d"]);
  });

  it("finishes the tasks that it never awaited, but cancels the losers of a race", async () => {
    const poll = app.task("poll", () => Promise.reject(new Snooze("1s")));
    await resultOf(async (flow) => {
      await flow.first([flow.start("lost-1", poll.step()), flow.start("won-1", echo.step(1))]);
      await Promise.race([flow.run("lost-2", poll.step()), flow.sleep("limit-2", 1)]);
      await Promise.any([flow.run("lost-3", poll.step()).then(String), flow.sleep("limit-3", 1)]);
      flow.start("started", echo.step(2));
      flow.run("caught", echo.step(3)).catch(() => undefined);
      [4].forEach(async (n) => {
        await flow.run("branch", echo.step(n));
        await flow.run("continued", echo.step(await flow.value("next", () => n + 1)));
        await flow.signal("never");
      });
    });
    assert.deepEqual(calls, [1, 2, 3, 4, 5]);
    assert.equal(tasks.submitted.filter(({ state }) => state === "cancelled").length, 3);
  });

  it("applies the simulated clock to delays and snoozes, and tells a step its workflow", async () => {
    const poll = app.task("poll", () => {
      calls.push(context().step);
      throw new Snooze("10h");
    });
    const [winner, id] = await resultOf(async (flow) => {
      const steps = [
        flow.start("poll", poll.step()),
        flow.start("late", echo.using({ delay: "2d" }).step(0)),
      ];
      return [(await flow.first([...steps, flow.startSleep("limit", "1d")])).name, flow.id];
    });
    assert.equal(winner, "limit");
    assert.deepEqual(
      calls,
      Array(3).fill({ run: id, job: tasks.submitted[0]?.kind, name: "poll", index: undefined }),
    );
  });

  it("rejects a late signal, and a step that needs the workflow's lock", async () => {
    const locked = app.workflow("locked", { lock: "a" }, async (flow) => {
      await flow.signal("paid", { timeout: 1 }).catch(() => undefined);
      await flow.run("work", echo.using({ lock: "a" }).step(0));
    });
    const handle = await locked.submit();
    await assert.rejects(handle.result(), /suspended.*wait forever/);
    await assert.rejects(handle.signal("paid"), { status: 409 });
  });

  it("is suspended if a deployment breaks the codec", async () => {
    const codec = { serialize: String, deserialize: (json: unknown): unknown => json };
    const other = new App("other", { codec });
    other.testing();
    const handle = await other
      .workflow("wait", (flow, date: Date) => flow.sleep(String(date), 1))
      .submit(new Date());
    codec.deserialize = () => assert.fail("unknown type");
    await assert.rejects(handle.result(), /suspended.*unknown type/);
  });

  it("records a value once, with the codec, and lets it submit tasks", async () => {
    const values = await resultOf(async (flow) => {
      const date = await flow.value("date", async () => {
        await sleep(1);
        await echo.submit("submitted");
        return new Date(5);
      });
      await flow.sleep("pause", "1d");
      return [date, await flow.run("copy", echo.step(date)), flow.id];
    });
    assert.deepEqual(values, [new Date(5), new Date(5), tasks.submitted[0]?.id]);
    assert.deepEqual(calls, ["submitted", new Date(5)]);
  });

  it("runs finally blocks only at the end, and causes no unhandled rejection", async () => {
    const outcome = await resultOf(async (flow) => {
      const branch = (async () => flow.run("charge", decline.step()))().then(() => "paid");
      try {
        await flow.sleep("pause", "1d");
        await flow.value("slow", () => sleep(5));
        return await branch;
      } catch {
        return "declined";
      } finally {
        await flow.run("release", echo.step("release"));
      }
    });
    assert.deepEqual([outcome, calls], ["declined", ["release"]]);
  });

  const mistakes: [RegExp, (flow: Flow) => unknown][] = [
    [/used twice/, (flow) => Promise.all([flow.sleep("a", 1), flow.sleep("a", 1)])],
    [/invalid name/, (flow) => flow.sleep("a\n", 1)],
    [/invalid duration/, (flow) => flow.sleep("a", "soon")],
    [/cannot submit tasks/, () => echo.submit(1)],
    [/awaits something other/, () => sleep(1)],
    [/awaits something other/, (flow) => Promise.all([flow.sleep("a", 1), sleep(1)])],
    [/awaits something other/, (flow) => Promise.race([flow.value("a", () => sleep(50)), sleep(1)])],
    [/awaits something other/, (flow) => (void sleep(1), flow.value("a", () => sleep(50)))],
    [/10 years/, (flow) => flow.sleep("a", "4000d")],
    [/uses the flow/, (flow) => flow.value("a", () => flow.sleep("b", 1))],
    [/no clock/, (flow) => flow.value("a", () => Promise.reject(new Error("no clock")))],
    [/4096 bytes/, (flow) => flow.value("a", () => "x".repeat(4096))],
    [/33554432 bytes/, (flow) => flow.run("a", echo.step("x".repeat(2 ** 25 - 8)))],
    [/single task/, (flow) => flow.run("a", chain(echo.step(1), echo.step(2)))],
    [/option key/, (flow) => flow.run("a", echo.using({ key: 1 }).step(1))],
    [/results of flow.start/, (flow) => flow.all([flow.run("a", echo.step(1)) as never])],
  ];
  for (const [index, [message, mistake]] of mistakes.entries()) {
    it(`is suspended by mistake ${index} (${message.source}), which it cannot catch`, async () => {
      const result = resultOf(async (flow) => {
        flow.cleanup("cleanup", echo.step("cleanup"));
        try {
          await mistake(flow);
        } catch {
          await flow.run("compensate", echo.step("compensate"));
        }
      });
      await assert.rejects(
        result,
        (error: Error) => /is suspended/.test(error.message) && message.test(error.message),
      );
      assert.deepEqual(calls, []);
    });
  }

  it("never lets a timer win a race, and warns about it", async () => {
    const warnings = on(process, "warning");
    const winner = resultOf((flow) =>
      Promise.race([flow.sleep("pause", "1d").then(() => "flow"), sleep(1, "timer")]),
    );
    assert.equal(await winner, "flow");
    const expected = `${tasks.submitted[0]?.kind} awaits something other`;
    for await (const [warning] of warnings) if (String(warning).includes(expected)) break;
  });

  it("reports a wait that cannot end", async () => {
    await assert.rejects(
      resultOf((flow) => flow.signal("approved")),
      /waits for approved/,
    );
  });

  it("fails at the limits of steps and history, after its cleanups", async () => {
    const many = resultOf(async (flow) => {
      flow.cleanup("cleanup", echo.step("many"));
      for (let n = 0; n < 1000; n++) flow.startSleep(`${n}`, 1);
    });
    await assert.rejects(many, { state: "failed", message: /limit of 1000 steps/ });
    const big = resultOf(async (flow) => {
      flow.cleanup("cleanup", echo.step("big"));
      for (let n = 0; ; n++) {
        await flow.value(`${n}`, () => "x".repeat(4000));
        if (n % 100 === 99) await flow.sleep(`pause ${n}`, 1);
      }
    });
    await assert.rejects(big, { state: "failed", message: /2 MiB of history/ });
    assert.deepEqual(calls, ["many", "big"]);
  });

  it("is part of a chain, has a failure callback, and rejects the options of attempts", async () => {
    const twice = app.workflow("twice", async (flow, n: number) => {
      await flow.sleep("pause", "1d");
      if (n < 0) throw new Fail("negative");
      return 2 * n;
    });
    twice.onFailure(({ args }) => calls.push(args));
    assert.equal(await (await chain(echo.step(2), twice.pipe(), echo.pipe()).submit()).result(), 4);
    await assert.rejects((await twice.submit(-1)).result(), { message: "negative" });
    await tasks.run();
    assert.deepEqual(calls, [2, 4, [-1]]);
    assert.throws(() => twice.using({ retries: 1 }), /set it on a step/);
    await assert.rejects(twice.submit("x".repeat(2 ** 25) as never), /limit of 33554432 bytes/);
    assert.throws(() => twice(1), /cannot be called/);
    // @ts-expect-error The flow is not an argument.
    assert.ok(twice.step("1"));
  });
});
