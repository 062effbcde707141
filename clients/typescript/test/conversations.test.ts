// Messages, published values, children, restarts, time and limits of workflows, in test mode.

import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, it } from "node:test";

import superjson from "superjson";
import {
  App,
  context,
  Fail,
  type Flow,
  type Handle,
  LimitExceeded,
  MessageTimeout,
  type Task,
  type Testing,
} from "taskd-worker";

import { CONTROLS, interceptDecisions } from "./leader.js";

let app: App;
let tasks: Testing;
let calls: unknown[];
let echo: Task<[unknown], unknown>;
let count = 0;

beforeEach(() => {
  app = new App("shop", { edition: "0.5", codec: superjson });
  calls = [];
  echo = app.task("echo", (value: unknown) => (calls.push(value), value));
  tasks = app.testing();
});
afterEach(() => tasks.close());

function submit<R>(body: (flow: Flow) => R | Promise<R>): Promise<Handle<R>> {
  return app.workflow(`flow${count++}`, body).submit();
}

async function resultOf<R>(body: (flow: Flow) => R | Promise<R>): Promise<R> {
  return (await submit(body)).result();
}

describe("messages", () => {
  it("arrive in order for each topic, and once for each key", async () => {
    const handle = await submit(async (flow) => {
      await flow.sleep("busy", "1h");
      const first = await flow.receive("first", "b");
      return [first, ...(await flow.all(["x", "y", "z"].map((name) => flow.startReceive(name, "a"))))];
    });
    await handle.send("a", new Date(5), { key: "1" });
    await handle.send("b", "repeated", { key: "1" });
    await handle.send("a");
    await handle.send("b", "other");
    await tasks.run({ advance: "1h" });
    await handle.send("a", "repeated", { key: "1" });
    await handle.send("a", 3);
    assert.deepEqual(await handle.result(), ["other", new Date(5), null, 3]);
    await handle.send("a", "repeated", { key: "1" });
    await assert.rejects(handle.send("a"), { status: 409 });
  });

  it("can be polled, and time out", async () => {
    const handle = await submit(async (flow) => {
      await flow.sleep("busy", "1h");
      for (const name of ["a", "b"]) {
        const polled = flow.receive(name, "jobs", { timeout: 0 });
        const value = await polled.catch((error: unknown) => error instanceof MessageTimeout && error.topic);
        await flow.run(`log-${name}`, echo.step(value));
      }
      await flow.receive("last", "jobs", { timeout: "1d" });
    });
    await handle.send("jobs", 1);
    await assert.rejects(handle.result(), { state: "failed", type: "MessageTimeout" });
    assert.deepEqual(calls, [1, "jobs"]);
  });

  it("withdraw a timeout after which the function would return", async () => {
    let decisions = 0;
    app.aroundTask(async ({ step }, run) => {
      await run();
      if (++decisions === 2) await app.handle(step?.run as string).send("chat", "late");
    });
    assert.equal(
      await resultOf((flow) => flow.receive("a", "chat", { timeout: "1h" }).catch(() => "idle")),
      "late",
    );
  });

  it("are bounded, unless the workflow waits for them", async () => {
    const handle = await submit((flow) => flow.receive("a", "stop"));
    for (let n = 0; n < 1000; n++) await handle.send("spam");
    await assert.rejects(handle.send("spam"), { status: 429 });
    await assert.rejects(handle.send("stop", "x".repeat(16_384)), /limit of 16384 bytes/);
    await assert.rejects(handle.send("", 1), /invalid topic/);
    await assert.rejects(handle.send("stop", 1, { key: "\n" }), /invalid key/);
    await assert.rejects(handle.send("stop", 1, "key" as never), /expected options/);
    await handle.send("stop", 1);
    assert.equal(await handle.result(), 1);
  });
});

describe("published values", () => {
  it("are the latest ones, also after the end", async () => {
    const handle = await submit(async (flow) => {
      for (const stage of ["new", "waiting"]) flow.publish("stage", stage);
      await flow.sleep("pause", "1d");
      flow.publish("due", new Date(5));
      await flow.signal("go");
      flow.publish("stage", null);
    });
    assert.equal(await handle.get("stage"), "waiting");
    await assert.rejects(handle.get("due", { timeout: 0 }), { name: "TimeoutError" });
    assert.deepEqual(await handle.get("due"), new Date(5));
    await assert.rejects(handle.get("other"), /waits for go/);
    await handle.signal("go");
    assert.equal(await handle.get("stage"), null);
    await assert.rejects(handle.get("other"), /finished in the state succeeded without publishing other/);
  });
});

describe("children", () => {
  it("pass results and failures to their parents, up to eight levels deep", async () => {
    const nested: Task<[number], number> = app.workflow("nested", async (flow, depth: number) => {
      if (depth < 0) throw new Fail("negative");
      return depth === 0 ? 0 : 1 + (await flow.run("child", nested.step(depth - 1)));
    });
    assert.equal(await (await nested.submit(8)).result(), 8);
    await assert.rejects((await nested.submit(9)).result(), /suspended.*8 levels/);
    await assert.rejects(
      resultOf((flow) => flow.run("child", nested.step(-1))),
      { state: "failed", message: "step child failed: negative" },
    );
    await assert.rejects(
      resultOf((flow) => flow.cleanup("undo", nested.step(0))),
      /suspended.*cleanup undo cannot be the workflow/,
    );
  });

  it("are canceled before the cleanups of their parents run", async () => {
    const child = app.workflow("child", async (flow) => {
      flow.cleanup("undo", echo.step("child"));
      await flow.signal("never");
    });
    const handle = await submit(async (flow) => {
      flow.cleanup("undo", echo.step("parent"));
      await flow.run("child", child.step());
    });
    await handle.cancel();
    await assert.rejects(handle.result(), { state: "cancelled" });
    assert.deepEqual(calls, ["child", "parent"]);
  });
});

describe("a restart", () => {
  it("waits for started steps, runs the cleanups, and keeps the messages and the published values", async () => {
    const collect = app.workflow("collect", async (flow, items: Set<unknown>): Promise<unknown> => {
      if (items.size === 3) return [items, flow.id];
      if (items.size === 0) flow.publish("started", true);
      flow.cleanup("always", echo.step("cleanup"));
      flow.cleanup("failure", echo.step("failure"), { on: "failure" });
      items.add(await flow.receive("item", "items"));
      flow.start("slow", echo.using({ delay: "1h" }).step("slow"));
      try {
        return await flow.restart(items);
      } finally {
        calls.push("finally");
      }
    });
    const handle = await collect.submit(new Set());
    for (const item of ["a", "b", "c"]) await handle.send("items", item);
    assert.deepEqual(await handle.result(), [new Set(["a", "b", "c"]), handle.id]);
    assert.deepEqual(calls, ["slow", "cleanup", "slow", "cleanup", "slow", "cleanup"]);
    assert.equal(await handle.get("started"), true);
  });

  it("keeps a signal that has only lost races, and releases the name of one that was read", async () => {
    const cart = app.workflow("cart", async (flow, items: unknown[]): Promise<unknown> => {
      const checkout = flow.signal("checkout").then(() => undefined);
      await flow.signal("open");
      const item = await Promise.race([checkout, flow.receive("item", "items")]);
      return item === undefined ? items : flow.restart([...items, item]);
    });
    const handle = await cart.submit([]);
    for (const item of ["tea", "cup"]) await handle.send("items", item);
    await handle.signal("checkout");
    for (let round = 0; round < 3; round++) await handle.signal("open", round);
    assert.deepEqual(await handle.result(), ["tea", "cup"]);
  });

  it("does not repeat a signal for which the loser of a race has started a task", async () => {
    const shop = app.workflow("shop", async (flow, restarts: number): Promise<unknown> => {
      const refund = async (): Promise<void> => {
        await flow.run("pay", echo.step(await flow.signal("refund")));
        await flow.sleep("pause", "2d");
      };
      await Promise.race([refund(), flow.sleep("day", "1d")]);
      return restarts > 0 && flow.restart(restarts - 1);
    });
    const handle = await shop.submit(2);
    await handle.signal("refund", 7);
    await handle.result();
    assert.deepEqual(calls, [7]);
  });

  it("is not affected by the timers of its predecessor", async () => {
    const waiter = app.workflow("waiter", async (flow, timeout: string): Promise<unknown> => {
      const answer = flow.signal("answer", { timeout });
      return timeout === "2d"
        ? answer
        : Promise.race([answer, flow.sleep("a", 1).then(() => flow.restart("2d"))]);
    });
    const handle = await waiter.submit("1h");
    await tasks.run({ advance: "1d" });
    await handle.signal("answer", 42);
    assert.equal(await handle.result(), 42);
  });

  it("does not happen if a cleanup fails", async () => {
    const decline = app.task("decline", () => Promise.reject(new Error("no")));
    const result = resultOf((flow) => (flow.cleanup("undo", decline.step()), flow.restart()));
    await assert.rejects(result, {
      state: "failed",
      message: "cleanup undo failed: no; the workflow did not restart",
    });
  });
});

describe("the time of a workflow", () => {
  it("starts after its delay", async () => {
    const child = app.workflow("child", { delay: 5000 }, (flow) => flow.now().getTime());
    const delayMs = await resultOf(async (flow) => {
      const start = flow.now().getTime();
      return (await flow.run("child", child.step())) - start;
    });
    assert.equal(delayMs, 5000);
  });

  it("follows the outcomes that the function has received, and is equal in every replay", async () => {
    const replays: number[][] = [];
    await resultOf(async (flow) => {
      const start = flow.now().getTime();
      const times: number[] = [];
      replays.push(times);
      const [early, late] = [flow.startSleep("early", 1000), flow.startSleep("late", 5000)];
      for (const wait of [
        () => flow.first([late, early]),
        () => flow.sleep("long", 9000),
        () => late.result(),
      ]) {
        await wait();
        times.push(flow.now().getTime() - start);
      }
      await flow.sleep("last", 1);
    });
    assert.deepEqual(replays, [[], [1000], [1000, 10_000, 10_000], [1000, 10_000, 10_000]]);
  });
});

describe("an exceeded limit", () => {
  // These decisions have no storage.
  beforeEach(async () => {
    await tasks.close();
    interceptDecisions(app, (start, runtime) => runtime.execute(start, CONTROLS));
    tasks = app.testing();
  });

  const large = (bytes: number): string => "x".repeat(bytes);
  const excesses: Record<string, (flow: Flow) => unknown> = {
    "args exceeds": (flow) => flow.run("a", echo.step(large(300_000))),
    "payload exceeds": (flow) => flow.run("a", echo.step(large(262_136))),
    "value a exceeds": (flow) => flow.value("a", () => (calls.push("computed"), large(5000))),
    "700 KiB": (flow) => ["b", "c", "a"].map((name) => flow.start(name, echo.step(large(250_000)))),
    "65536 bytes in total": (flow) => ["a", "b"].forEach((name) => flow.publish(name, large(40_000))),
    "32 names": (flow) => Array.from({ length: 33 }, (_, n) => flow.publish(`${n}`, n)),
    "limit of 262144": (flow) => flow.restart(large(300_000)),
  };
  for (const [message, exceed] of Object.entries(excesses)) {
    it(`can be caught in every replay, and otherwise suspends the workflow (${message})`, async () => {
      const caught = await resultOf(async (flow) => {
        try {
          await exceed(flow);
          return "accepted";
        } catch (error) {
          await flow.run("a", echo.step("small"));
          return error instanceof LimitExceeded && error.message;
        }
      });
      assert.match(String(caught), new RegExp(message));
      assert.ok(calls.filter((call) => call === "computed").length <= 1);
      await assert.rejects(resultOf(exceed), new RegExp(`suspended.*LimitExceeded.*${message}`));
    });
  }

  it("of steps can lead to a restart, and otherwise fails the workflow", async () => {
    const many = app.workflow("many", async (flow, restarts: boolean | null): Promise<unknown> => {
      try {
        for (let n = 0; restarts !== null; n++) flow.startSleep(`${n}`, 1);
        return context().step?.job;
      } catch (error) {
        if (restarts) return flow.restart(null);
        throw error;
      }
    });
    assert.equal(await (await many.submit(true)).result(), "shop.many");
    await assert.rejects((await many.submit(false)).result(), { state: "failed", message: /1000 steps/ });
  });
});

describe("the console", () => {
  const chatty = async (flow: Flow): Promise<void> => {
    console.log("start");
    await Promise.all([1, 2].map((n) => flow.sleep(`${n}`, n).then(() => console.log(n))));
    console.log("end");
  };

  it("receives each line once with an edition, and in each replay without one", async (t) => {
    t.mock.method(console, "log", (line: unknown) => calls.push(line));
    await resultOf(chatty);
    assert.deepEqual(calls.splice(0), ["start", 1, 2, "end"]);
    const old = new App("old");
    old.testing();
    await (await old.workflow("chatty", chatty).submit()).result();
    assert.deepEqual(calls, ["start", "start", 1, "start", 1, 2, "end"]);
  });

  it("receives the repeated lines of a replay that is suspended in old code", async (t) => {
    t.mock.method(console, "log", (line: unknown) => calls.push(line));
    let replays = 0;
    const result = resultOf(async (flow) => {
      console.log(++replays);
      if (replays === 3) throw new Error("bug");
      for (const name of ["a", "b"]) await flow.sleep(name, 1);
    });
    await assert.rejects(result, /suspended/);
    assert.deepEqual(calls, [1, 3]);
  });
});
