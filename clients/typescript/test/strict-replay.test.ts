// Replays whose result may be wrong, in test mode. tests/workers runs them against a node.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";

import { App, Fail, type Flow, type Handle, type Task, type Testing } from "taskd-worker";

type Body = (shop: Shop, flow: Flow) => unknown;

const warnings: string[] = [];
process.on("warning", ({ message }) => warnings.push(message));

let count = 0;

class Shop {
  readonly app: App;
  readonly calls: string[] = [];
  readonly act: Task<[string], void>;
  readonly tasks: Testing;

  constructor(edition?: "0.5") {
    this.app = new App(`shop${count++}`, { edition });
    this.act = this.app.task("act", (what: string) => void this.calls.push(what));
    this.tasks = this.app.testing();
  }

  async run(flow: Flow, ...names: string[]): Promise<void> {
    for (const name of names) await flow.run(name, this.act.step(name));
  }

  async resultOf(body: (flow: Flow) => unknown): Promise<unknown> {
    return (await this.app.workflow("order", body).submit()).result();
  }

  /** Runs `old` until it waits for a signal, and returns the result of continuing with `changed`. */
  async redeploy(old: Body, changed: Body): Promise<string> {
    let body = old;
    const payout = this.app.workflow("payout", async (flow) => {
      await body(this, flow);
      await flow.signal("settled");
      return "done";
    });
    const handle = await payout.submit();
    body = changed;
    await handle.signal("settled");
    return handle.result();
  }

  async warnings(): Promise<string[]> {
    await setImmediate();
    return warnings.filter((message) => message.includes(` ${this.app.name}.`));
  }

  async assertWarnedOnce(pattern: RegExp): Promise<void> {
    const [warning = "", ...others] = await this.warnings();
    assert.match(warning, pattern);
    assert.deepEqual(others, []);
  }
}

describe("a replay that leaves the recorded path", () => {
  const wire: Body = (shop, flow) => shop.run(flow, "wire");
  const instant: Body = (shop, flow) => shop.run(flow, "instant");
  const divergences: Record<string, Body> = {
    'starts the step "instant"': instant,
    'starts the step "pause"': (_, flow) => flow.sleep("pause", 1),
    'registers the cleanup "undo"': (shop, flow) => flow.cleanup("undo", shop.act.step("undo")),
    'computes the value "id"': (shop, flow) => flow.value("id", () => shop.calls.push("value")),
    fails: () => Promise.reject(new Fail("rejected")),
    returns: () => undefined,
  };
  for (const [action, changed] of Object.entries(divergences)) {
    it(`is suspended before it ${action}`, async () => {
      const shop = new Shop("0.5");
      const place = action === "returns" ? "" : ".*strict-replay.test.js";
      const expected = new RegExp(`suspended.*replay ${action}, but .* step "wire"${place}`, "s");
      await assert.rejects(shop.redeploy(wire, changed), expected);
      assert.deepEqual(shop.calls, ["wire"]);
    });
  }

  it("warns once without an edition", async () => {
    const shop = new Shop();
    assert.deepEqual([await shop.redeploy(wire, instant), shop.calls], ["done", ["wire", "instant"]]);
    await shop.assertWarnedOnce(/recorded step "wire".*strict-replay.test.js/s);
  });

  it("must reach a recorded cleanup", async () => {
    const cleanup =
      (name: string): Body =>
      (shop, flow) =>
        flow.cleanup(name, shop.act.step(name));
    await assert.rejects(new Shop("0.5").redeploy(cleanup("refund"), cleanup("renamed")), /step "refund"/);
  });

  it("can drop a step", async () => {
    const shop = new Shop("0.5");
    await shop.redeploy(wire, (_, flow) => {
      for (const name of ["wire", "settled", "unknown"]) flow.drop(name);
      return instant(shop, flow);
    });
    assert.deepEqual(shop.calls, ["wire", "instant"]);
  });

  it("can reorder steps, and start one early", async () => {
    const shop = new Shop("0.5");
    await shop.redeploy(
      (_, flow) => flow.value("unused", () => 1).then(() => shop.run(flow, "a", "b")),
      (_, flow) => (flow.start("c", shop.act.step("c")), shop.run(flow, "b", "a")),
    );
    assert.deepEqual(shop.calls, ["a", "b", "c"]);
  });
});

describe("a task that a workflow calls as a function", () => {
  const callDirectly = (shop: Shop): Promise<unknown> =>
    shop.resultOf(async (flow) => {
      await flow.value("allowed", async () => (await shop.act("value"), null));
      await (async () => shop.act("charge"))().catch(() => undefined);
      await shop.run(flow, "pack");
    });

  it("suspends the workflow", async () => {
    const shop = new Shop("0.5");
    await assert.rejects(callDirectly(shop), /suspended.*called as a function.*strict-replay.test.js/s);
    assert.deepEqual(shop.calls, ["value"]);
  });

  it("causes one warning without an edition", async () => {
    const shop = new Shop();
    await callDirectly(shop);
    assert.deepEqual(shop.calls, ["value", "charge", "pack", "charge"]);
    await shop.assertWarnedOnce(/is called as a function/);
  });
});

describe("the loser of a race", () => {
  const slow = (shop: Shop, flow: Flow, name: string, delay = "1h"): Promise<void> =>
    flow.run(name, shop.act.using({ delay }).step(name));
  const fulfil = async (shop: Shop, flow: Flow): Promise<void> => {
    await slow(shop, flow, "reserve");
    await shop.run(flow, "charge", "ship");
  };
  const races: Record<string, (shop: Shop, flow: Flow, deadline: Promise<void>) => Promise<unknown>> = {
    "an async function": (shop, flow, deadline) => Promise.race([fulfil(shop, flow), deadline]),
    "a member of a set": (shop, flow, deadline) => Promise.any(new Set([fulfil(shop, flow), deadline])),
    "a group": (shop, flow, deadline) => Promise.race([Promise.all([fulfil(shop, flow)]), deadline]),
    "a callback": (shop, flow, deadline) =>
      Promise.race([slow(shop, flow, "reserve").then(() => shop.run(flow, "charge")), deadline]),
    "a value": (shop, flow, deadline) =>
      Promise.race([
        slow(shop, flow, "reserve").then(() => flow.value("id", () => shop.calls.push("value"))),
        deadline,
      ]),
  };
  for (const [form, race] of Object.entries(races)) {
    it(`starts nothing after the return, as ${form}`, async () => {
      const shop = new Shop();
      await shop.resultOf(async (flow) => {
        await race(shop, flow, flow.sleep("deadline", "1s"));
        await shop.run(flow, "apologize");
        void slow(shop, flow, "survey", "2h");
      });
      assert.deepEqual(shop.calls, ["apologize", "reserve", "survey"]);
      await shop.assertWarnedOnce(/does not start, because the function has returned/);
    });
  }

  it("continues while the function waits for it", async () => {
    const shop = new Shop("0.5");
    await shop.resultOf(async (flow) => {
      const work = fulfil(shop, flow);
      await Promise.race([work, flow.sleep("deadline", "1s")]);
      await shop.run(flow, "remind");
      await work;
    });
    assert.deepEqual(shop.calls, ["remind", "reserve", "charge", "ship"]);
  });

  it("does not stop other branches", async () => {
    const shop = new Shop("0.5");
    await shop.resultOf(async (flow) => {
      const returning = async (): Promise<void> => fulfil(shop, flow);
      const loser = returning();
      void slow(shop, flow, "survey", "2h").then(() => shop.run(flow, "thank"));
      void (async () => (await slow(shop, flow, "invoice", "3h"), shop.run(flow, "archive")))();
      await Promise.race([loser, flow.sleep("deadline", "1s")]);
    });
    assert.deepEqual(shop.calls, ["reserve", "survey", "thank", "invoice", "archive"]);
  });

  it("is recognized in optimized code, which can inline Promise.resolve", async () => {
    const shop = new Shop("0.5");
    const work = async (steps: (() => Promise<void>)[]): Promise<void> => {
      void Promise.resolve();
      for (const step of steps) await step();
    };
    await shop.resultOf(async (flow) => {
      for (let n = 0; n < 3000; n++) void work([]);
      const loser = work([() => slow(shop, flow, "reserve"), () => shop.run(flow, "charge")]);
      await Promise.race([loser, flow.sleep("deadline", "1s")]);
    });
    assert.deepEqual(shop.calls, ["reserve"]);
  });

  it("replays the steps that release 0.4 has started after the return", async () => {
    const shop = new Shop("0.5");
    let isReleased = true;
    const order = shop.app.workflow("order", async (flow) => {
      const work = async (): Promise<void> => {
        await slow(shop, flow, "reserve");
        await slow(shop, flow, "charge");
        await shop.run(flow, "ship");
      };
      const members = [work(), flow.sleep("deadline", "1s")];
      // A race that the SDK does not observe records the same history as that release.
      if (isReleased) await new Promise((won) => members.forEach((member) => member.then(won)));
      else await Promise.race(members);
    });
    const handle = await order.submit();
    await shop.tasks.run({ advance: "90m" });
    isReleased = false;
    await handle.result();
    assert.deepEqual(shop.calls, ["reserve", "charge"]);
  });
});

describe("an error in a branch", () => {
  const bug = (): never => {
    throw new TypeError("no contact");
  };
  const unhandled: Record<string, (flow: Flow) => unknown> = {
    "an async function": async () => bug(),
    "a function that awaits a plain value": async () => (await 1, bug()),
    "a function that awaits a thenable": async () => (await { then: (next: () => void) => next() }, bug()),
    "a callback": (flow) => flow.sleep("pause", 1).then(bug),
    "a group": () => Promise.all([(async () => bug())()]).finally(() => undefined),
  };
  for (const [form, branch] of Object.entries(unhandled)) {
    const order = (shop: Shop): Promise<unknown> =>
      shop.resultOf(async (flow) => {
        void branch(flow);
        await flow.sleep("later", "1h");
        await shop.run(flow, "ship");
      });

    it(`suspends the workflow, in ${form}`, async () => {
      const shop = new Shop("0.5");
      await assert.rejects(order(shop), /suspended.*TypeError: no contact/);
      assert.deepEqual(shop.calls, []);
    });

    it(`warns once without an edition, in ${form}`, async () => {
      const shop = new Shop();
      await order(shop);
      await shop.assertWarnedOnce(/unhandled error.*TypeError: no contact/);
    });
  }

  it("is not reported if the function handles it", async () => {
    const shop = new Shop("0.5");
    const fail = async (): Promise<never> => bug();
    await shop.resultOf(async (flow) => {
      fail().catch(() => flow.signal("never"));
      await Promise.allSettled([fail(), (async () => fail())()]);
      await Promise.any([fail(), flow.sleep("a", 1)]);
      await Promise.race([flow.sleep("b", 1), flow.sleep("timeout", 2).then(bug)]);
      const generate = async function* (): AsyncGenerator<never> {
        yield fail();
      };
      for (const items of [() => [fail()], generate]) {
        try {
          for await (const item of items()) shop.calls.push(item);
        } catch {
          shop.calls.length = 0;
        }
      }
      await flow.sleep("c", "1h");
    });
    assert.deepEqual(await shop.warnings(), []);
  });

  it("fails the workflow at its return if it is Fail", async () => {
    const shop = new Shop("0.5");
    const result = shop.resultOf(async (flow) => {
      void Promise.reject(new Fail("sold out"));
      await shop.run(flow, "ship");
      flow.cleanup("undo", shop.act.step("undo"), { on: "failure" });
    });
    await assert.rejects(result, { state: "failed", message: "sold out" });
    assert.deepEqual(shop.calls, ["ship", "undo"]);
  });

  const uses: [string, boolean, (flow: Flow, decline: Task<[], never>) => unknown][] = [
    ["never read", true, (flow, decline) => flow.start("receipt", decline.step())],
    ["not caught", true, (flow, decline) => void (async () => flow.run("receipt", decline.step()))()],
    [
      "caught later",
      false,
      async (flow, decline) => {
        const receipt = flow.run("receipt", decline.step());
        await flow.sleep("pause", "1h");
        await receipt.catch(() => undefined);
      },
    ],
  ];
  for (const [use, warns, body] of uses) {
    it(`${warns ? "warns" : "does not warn"} if it is a step's failure that is ${use}`, async () => {
      const shop = new Shop("0.5");
      const decline = shop.app.task("decline", bug);
      await shop.resultOf(async (flow) => void (await body(flow, decline)));
      if (warns) await shop.assertWarnedOnce(/without handling the failure of the step "receipt"/);
      else assert.deepEqual(await shop.warnings(), []);
    });
  }
});

describe("a message that the loser of a race has taken", () => {
  type Collect = (flow: Flow, branches: () => Promise<unknown>[], results: unknown[]) => Promise<unknown>;

  /** Submits a workflow that calls `collect` twice. Each of the branches receives a message, and then runs a step. */
  async function submit(shop: Shop, collect: Collect): Promise<Handle<unknown[]>> {
    const echo = shop.app.task("echo", (text: string) => (shop.calls.push(text), text));
    const workflow = shop.app.workflow("inbox", async (flow) => {
      const results: unknown[] = [];
      for (const round of [1, 2]) {
        const handle = async (topic: string, delay: string): Promise<string> => {
          const text = await flow.receive<string>(`${topic}-${round}`, topic);
          return flow.run(`echo-${topic}-${round}`, echo.using({ delay }).step(text));
        };
        await collect(flow, () => [handle("a", "1m"), handle("b", "90s")], results);
      }
      return [...results].sort();
    });
    const handle = await workflow.submit();
    for (const text of ["a1", "b1", "a2", "b2"]) await handle.send(text.charAt(0), text);
    return handle;
  }

  for (const name of ["race", "any"] as const) {
    const winnersOnly: Collect = async (_, branches, results) =>
      results.push(await Promise[name](branches()));

    it(`suspends a loop over Promise.${name} that discards its result`, async () => {
      const shop = new Shop("0.5");
      const handle = await submit(shop, winnersOnly);
      await assert.rejects(handle.result(), /suspended.*message of the step "b-1" and 1 more.*its result/);
      assert.deepEqual(shop.calls, ["a1", "b1", "a2", "b2"]);
    });

    it(`causes a warning without an edition, with Promise.${name}`, async () => {
      const shop = new Shop();
      assert.deepEqual(await (await submit(shop, winnersOnly)).result(), ["a1", "a2"]);
      await shop.assertWarnedOnce(/message of the step "b-1" and 1 more.*with an edition/);
    });
  }

  it("is not lost if the loser is awaited later", async () => {
    const shop = new Shop("0.5");
    const handle = await submit(shop, async (_, branches, results) => {
      const members = branches();
      await Promise.race(members);
      results.push(...(await Promise.all(members)));
    });
    assert.deepEqual(await handle.result(), ["a1", "a2", "b1", "b2"]);
    assert.deepEqual([shop.calls, await shop.warnings()], [["a1", "b1", "a2", "b2"], []]);
  });

  it("causes a warning if the loser stores its result too late", async () => {
    const shop = new Shop("0.5");
    const handle = await submit(shop, (_, branches, results) =>
      Promise.race(branches().map(async (branch) => void results.push(await branch))),
    );
    assert.deepEqual(await handle.result(), ["a1", "a2", "b1"]);
    await shop.assertWarnedOnce(/"b-1" and 1 more, and may not have handled it/);
  });

  it("can be dropped on purpose", async () => {
    const shop = new Shop("0.5");
    const handle = await submit(shop, async (flow, branches, results) => {
      results.push(await Promise.race(branches()));
      flow.drop(`b-${results.length}`);
    });
    assert.deepEqual([await handle.result(), await shop.warnings()], [["a1", "a2"], []]);
  });

  it("prevents a restart, if a receive with a timeout has taken it before the race", async () => {
    const shop = new Shop("0.5");
    const workflow = shop.app.workflow("inbox", async (flow) => {
      const members = [flow.sleep("limit", "1m"), flow.receive("reply", "replies", { timeout: "1d" })];
      await flow.sleep("busy", "1h");
      await Promise.race(members);
      return flow.restart();
    });
    const handle = await workflow.submit();
    await shop.tasks.run({ advance: "2m" });
    await handle.send("replies", "late");
    await assert.rejects(handle.result(), /suspended.*message of the step "reply", and its result/);
  });

  it("causes a warning for each workflow if the loser has not completed", async () => {
    const shop = new Shop("0.5");
    const workflow = shop.app.workflow("quorum", async (flow) => {
      const votes = Promise.all(["first", "second"].map((name) => flow.receive(name, "votes")));
      return Promise.race([votes, flow.sleep("limit", "1d").then(() => "expired")]);
    });
    for (const count of [1, 2]) {
      const handle = await workflow.submit();
      await handle.send("votes", "yes");
      assert.equal(await handle.result(), "expired");
      const warnings = await shop.warnings();
      assert.equal(warnings.length, count);
      assert.match(String(warnings.at(-1)), new RegExp(`${handle.id}.*"first".*may not have handled it`));
    }
  });
});

describe("a restart loses no message", () => {
  it("to a branch that nothing awaits", async () => {
    const shop = new Shop("0.5");
    const workflow = shop.app.workflow("inbox", async (flow, earlier: unknown[]) => {
      if (earlier.length > 0) return [...earlier, await flow.receive("next", "items", { timeout: 0 })];
      const items: unknown[] = [];
      void (async () => {
        for (;;) items.push(await flow.receive(`item-${items.length}`, "items"));
      })();
      await flow.sleep("collect", "1m");
      flow.start("save", shop.act.using({ delay: "1h" }).step("save"));
      return flow.restart(items);
    });
    const handle = await workflow.submit([]);
    await handle.send("items", "tea");
    await shop.tasks.run({ advance: "2m" });
    await handle.send("items", "cup");
    assert.deepEqual([await handle.result(), await shop.warnings()], [["tea", "cup"], []]);
  });

  const cases: Record<string, Body> = {
    "a receive with a timeout that nothing awaits": (_, flow) => {
      void flow.receive("order", "orders", { timeout: "1d" });
      return flow.sleep("limit", "1m");
    },
    "a loser whose next task would not start": (shop, flow) => {
      const fulfill = async (): Promise<void> => {
        await flow.receive("order", "orders");
        await flow.run("charge", shop.act.using({ delay: "1h" }).step("charge"));
        await shop.run(flow, "ship");
      };
      return Promise.race([fulfill(), flow.sleep("limit", "1m")]);
    },
    "a loser that sleeps": (_, flow) => {
      const fulfilled = flow.receive("order", "orders").then(() => flow.sleep("pause", "1h"));
      return Promise.race([fulfilled, flow.sleep("limit", "1m")]);
    },
    "a loser that throws": async (_, flow) => {
      const fulfill = async (): Promise<void> => {
        await flow.receive("order", "orders");
        await flow.sleep("pause", "2m");
        throw new TypeError("no address");
      };
      await Promise.race([fulfill(), flow.sleep("limit", "1m")]);
      await flow.sleep("rest", "1h");
    },
  };
  for (const [name, body] of Object.entries(cases)) {
    it(`to ${name}, which a return only reports`, async () => {
      const shop = new Shop("0.5");
      const workflow = shop.app.workflow("inbox", async (flow, restarts: boolean) => {
        await body(shop, flow);
        return restarts ? flow.restart(false) : "done";
      });
      const resultOf = async (restarts: boolean): Promise<string> => {
        const handle = await workflow.submit(restarts);
        await handle.send("orders", 7);
        return handle.result();
      };
      assert.equal(await resultOf(false), "done");
      assert.match(String(await shop.warnings()), /"order", and may not have handled it/);
      await assert.rejects(resultOf(true), /suspended.*"order", and the restart would discard it/);
    });
  }
});

describe("an unawaited branch that is handling a message", () => {
  async function fulfill(shop: Shop, flow: Flow): Promise<void> {
    await flow.sleep("pause", "1h");
    await shop.run(flow, "ship");
  }

  async function resultOf(shop: Shop, body: Body, restarts: boolean): Promise<string> {
    const workflow = shop.app.workflow("inbox", async (flow, isFirst: boolean) => {
      if (!isFirst) return "done";
      await body(shop, flow);
      await flow.sleep("limit", "1m");
      return restarts ? flow.restart(false) : "done";
    });
    const handle = await workflow.submit(true);
    await handle.send("orders", 7);
    return handle.result();
  }

  const interrupted: Record<string, Body> = {
    "has received it": (shop, flow) => void flow.receive("order", "orders").then(() => fulfill(shop, flow)),
    "was started for it": async (shop, flow) => {
      await flow.receive("order", "orders");
      void fulfill(shop, flow);
    },
    "is combined with an idle one": async (shop, flow) => {
      await flow.receive("order", "orders");
      void Promise.all([fulfill(shop, flow), flow.receive("next", "orders")]);
    },
  };
  for (const [name, body] of Object.entries(interrupted)) {
    it(`is reported if it ${name}`, async () => {
      await assert.rejects(resultOf(new Shop("0.5"), body, true), /suspended.*restarts while.*"pause"/);
      const returning = new Shop("0.5");
      assert.equal(await resultOf(returning, body, false), "done");
      await returning.assertWarnedOnce(/returns while a branch waits for the step "pause"/);
      const lenient = new Shop();
      assert.equal(await resultOf(lenient, body, true), "done");
      await lenient.assertWarnedOnce(/"pause".*with an edition/);
    });
  }

  const harmless: Record<string, Body> = {
    "a dropped wait": async (shop, flow) => {
      await flow.receive("order", "orders");
      void fulfill(shop, flow);
      flow.drop("pause");
    },
    "a wait that precedes the messages": (shop, flow) => {
      void flow.signal("cancel").then(() => shop.run(flow, "refund"));
      return flow.receive("order", "orders");
    },
    "a timer that no code waits for": async (_, flow) => {
      await flow.receive("order", "orders");
      void flow.sleep("unused", "1h");
      await Promise.race([flow.sleep("long", "1h").then(() => "late"), flow.sleep("short", 1)]);
    },
    "a loop that waits for the next message or a timer": (_, flow) =>
      void (async () => {
        for (let n = 0; ; n++)
          await Promise.race([flow.receive(`order-${n}`, "orders"), flow.sleep(`idle-${n}`, "1h")]);
      })(),
  };
  for (const [name, body] of Object.entries(harmless)) {
    it(`is not confused with ${name}`, async () => {
      const shop = new Shop("0.5");
      assert.deepEqual([await resultOf(shop, body, true), await shop.warnings()], ["done", []]);
    });
  }
});
