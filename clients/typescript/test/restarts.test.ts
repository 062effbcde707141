// The unwinding of a restart, and the cleanups of restarts and of children, in test mode.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";

import { App, type AppOptions, Fail, type Flow, type Handle, type Task, type Testing } from "taskd-worker";

const warnings: string[] = [];
process.on("warning", ({ message }) => warnings.push(message));

let count = 0;

type Body = (flow: Flow, run: (name: string) => Promise<unknown>) => unknown;

class Shop {
  readonly app: App;
  readonly tasks: Testing;
  readonly calls: string[] = [];
  readonly act: Task<[string], void>;

  constructor(options: AppOptions = { edition: "0.6" }) {
    this.app = new App(`shop${count++}`, options);
    this.act = this.app.task("act", (name: string) => {
      this.calls.push(name);
      if (name === "broken") throw new Error("no");
    });
    this.tasks = this.app.testing();
  }

  /** Submits a workflow that runs `first`, and after a restart `next`, or else returns its argument. */
  submit(first: Body, next?: Body): Promise<Handle> {
    const workflow = this.app.workflow("flow", (flow, argument: unknown) => {
      const body = argument === null ? first : next;
      return body ? body(flow, (name) => flow.run(name, this.act.step(name))) : argument;
    });
    return workflow.submit(null);
  }

  async result(first: Body): Promise<unknown> {
    return (await this.submit(first)).result();
  }

  async warnings(): Promise<string> {
    await setImmediate();
    return warnings.filter((warning) => warning.includes(`${this.app.name}.`)).join("\n");
  }
}

async function withFinally(body: () => unknown, last: () => unknown): Promise<unknown> {
  try {
    return await body();
  } finally {
    await last();
  }
}

/** Returns a restart from a `try` block. */
async function restartBefore(flow: Flow, last: () => unknown): Promise<never> {
  try {
    return flow.restart(1);
  } catch {
    return assert.fail("the function has caught the restart");
  } finally {
    await last();
  }
}

describe("a returned restart with edition 0.6", () => {
  const forms: Record<string, (flow: Flow, release: () => Promise<void>) => unknown> = {
    "is in the function": restartBefore,
    "is in an awaited helper": async (flow, release) => void (await restartBefore(flow, release)),
    "wins a race": (flow, release) => Promise.race([flow.signal("never"), restartBefore(flow, release)]),
    "loses a race": (flow, release) => Promise.race([restartBefore(flow, release), flow.sleep("a", 1)]),
    "is in Promise.any": (flow, release) => Promise.any([restartBefore(flow, release)]),
    "is repeated there": (flow, release) => restartBefore(flow, () => release().then(() => flow.restart(2))),
    "is repeated by another branch": (flow, release) =>
      Promise.all([restartBefore(flow, release), flow.sleep("a", 1).then(() => flow.restart(2))]),
  };
  for (const [name, form] of Object.entries(forms)) {
    it(`runs finally blocks if it ${name}`, async () => {
      const shop = new Shop();
      const handle = await shop.submit((flow, run) =>
        form(flow, async () => {
          await run("stop");
          await flow.sleep("cool", "1h");
          await run(await flow.value("name", () => "release"));
          flow.cleanup("bill", shop.act.step("bill"));
          flow.publish("released", true);
        }),
      );
      assert.equal(await handle.result(), 1);
      assert.deepEqual(shop.calls, ["stop", "release", "bill"]);
      assert.equal(await handle.get("released"), true);
      assert.equal(await shop.warnings(), "");
    });
  }

  it("is replaced by an error in a finally block", async () => {
    const resultOf = (last: Body): Promise<unknown> =>
      new Shop().result((flow, run) => restartBefore(flow, () => last(flow, run)));
    await assert.rejects(
      resultOf((_, run) => run("broken")),
      { message: "step broken failed: no" },
    );
    await assert.rejects(
      resultOf(() => JSON.parse("")),
      /suspended.*SyntaxError/,
    );
  });

  it("gives messages only to the code that unwinds", async () => {
    const shop = new Shop();
    const handle = await shop.submit(
      (flow, run) =>
        Promise.all([
          flow.receive("item", "items"),
          restartBefore(flow, async () => run(await flow.receive("reply", "replies"))),
        ]),
      (flow) => flow.receive("item", "items"),
    );
    await handle.send("items", "tea");
    await handle.send("replies", "released");
    assert.equal(await handle.result(), "tea");
    assert.deepEqual(shop.calls, ["released"]);
  });

  it("unwinds only its own branch if nothing awaits that", async () => {
    const shop = new Shop();
    const result = await shop.result((flow, run) => {
      void restartBefore(flow, () => run("branch"));
      return withFinally(
        () => flow.signal("never"),
        () => run("main"),
      );
    });
    assert.deepEqual([result, shop.calls], [1, ["branch"]]);
    assert.match(await shop.warnings(), /skips any finally blocks.*return the restart/);
  });
});

describe("an awaited restart with edition 0.6", () => {
  const fail = (): Promise<never> => Promise.reject(new Fail("wrapped"));
  const mistakes: Record<string, Body> = {
    async "a catch block compensates"(flow, run) {
      try {
        await flow.restart(1);
      } catch {
        await run("refund");
      }
    },
    "a finally block of a caller uses the flow": (flow, run) =>
      withFinally(
        async () => flow.restart(1),
        () => run("release"),
      ),
    "a handler follows a race": (flow, run) =>
      Promise.race([flow.signal("never"), flow.restart(1)]).catch(() => run("refund")),
    "a handler waits first"(flow, run) {
      const pause = flow.sleep("pause", "1h");
      return flow.restart(1).catch(() => pause.then(() => run("refund")));
    },
    "a handler throws another error": (flow) => flow.restart(1).catch(fail),
    "an unawaited handler throws another error": (flow) => void flow.restart(1).catch(fail),
    async "a loop catches every error"(flow) {
      for (;;) await flow.restart(1).catch(() => undefined);
    },
  };
  for (const [name, body] of Object.entries(mistakes)) {
    it(`suspends the workflow if ${name}`, async () => {
      const shop = new Shop();
      const result = shop.result((flow, run) => {
        flow.cleanup("undo", shop.act.step("undo"), { on: "failure" });
        return body(flow, run);
      });
      await assert.rejects(result, /suspended.*write `return flow.restart\(...\)`/);
      assert.deepEqual(shop.calls, []);
    });
  }

  it("succeeds if only other branches use the flow", async () => {
    const shop = new Shop();
    const result = await shop.result(async (flow, run) => {
      void run("a").then(() => run("b"));
      try {
        await flow.restart(1);
      } catch (error) {
        if (!(error instanceof Fail)) throw error;
      }
      await run("refund");
    });
    assert.deepEqual([result, shop.calls, await shop.warnings()], [1, ["a", "b"], ""]);
  });
});

for (const edition of [undefined, "0.5"] as const) {
  describe(`a restart with the edition ${edition}`, () => {
    it("runs no catch block, and warns about finally blocks", async () => {
      const shop = new Shop({ edition });
      const result = await shop.result(async (flow, run) => {
        try {
          await flow.restart(1);
        } catch {
          await run("refund");
        }
      });
      assert.deepEqual([result, shop.calls], [1, []]);
      assert.match(await shop.warnings(), /skips any finally blocks.*edition "0.6"/);
    });

    it("does not warn if it is returned", async () => {
      const shop = new Shop({ edition });
      const result = await shop.result(async (flow, run) => {
        try {
          return flow.restart(1);
        } finally {
          await run("release");
        }
      });
      assert.deepEqual([result, shop.calls, await shop.warnings()], [1, ["release"], ""]);
    });
  });
}

describe("a restart", () => {
  it("names the tasks that it cancels", async () => {
    const shop = new Shop();
    await shop.result(async (flow) => {
      const steps = ["1h", "3h", "2h"].map((delay) =>
        flow.start(delay, shop.act.using({ delay }).step(delay)),
      );
      await flow.first([...steps, flow.startSleep("limit", "1d")]);
      return flow.restart(1);
    });
    assert.match(await shop.warnings(), /the restart cancels the unfinished steps "2h", "3h": wait/);
  });

  const successors: [string, Body, string[]][] = [
    ["retains its failure cleanups until", () => JSON.parse(""), ["always", "undo"]],
    ["discards its failure cleanups when", (flow) => flow.signal("never"), ["always"]],
  ];
  for (const [name, successor, calls] of successors) {
    it(`${name} the successor has decided`, async () => {
      const shop = new Shop();
      const handle = await shop.submit((flow) => {
        flow.cleanup("always", shop.act.step("always"));
        flow.cleanup("undo", shop.act.step("undo"), { on: "failure" });
        return flow.restart(1);
      }, successor);
      await handle.cancel();
      await assert.rejects(handle.result(), { state: "cancelled" });
      assert.deepEqual(shop.calls, calls);
    });
  }

  it("runs no failure cleanup if another cleanup prevents it", async () => {
    const shop = new Shop();
    const result = shop.result((flow) => {
      flow.cleanup("always", shop.act.step("broken"));
      flow.cleanup("undo", shop.act.step("undo"), { on: "failure" });
      return flow.restart(1);
    });
    await assert.rejects(result, { state: "failed" });
    assert.deepEqual(shop.calls, ["broken"]);
  });
});

describe("a failed cleanup of a grandchild", () => {
  const ends: Record<string, (flow: Flow, child: Promise<unknown>) => unknown> = {
    "catches the error": (_, child) => child.catch(() => undefined),
    returns: (flow, child) => Promise.race([child, flow.sleep("limit", 1)]),
    restarts: (flow, child) => child.catch(() => flow.restart()),
    fails: (flow) => flow.sleep("limit", 1).then(() => Promise.reject(new Fail("late"))),
    "times out": (flow) => flow.signal("never"),
    "is cancelled": (_, child) => child,
  };
  for (const [name, end] of Object.entries(ends)) {
    it(`is reported by a root that ${name}`, async () => {
      const { app, act } = new Shop();
      const leaf = app.workflow("leaf", (flow) => {
        flow.cleanup("undo", act.step("broken"));
        return flow.sleep("work", "1h");
      });
      const middle = app.workflow("middle", (flow) => flow.run("b", leaf.step()).catch(() => undefined));
      const root = app.workflow("root", { timeout: "1d" }, (flow) => end(flow, flow.run("a", middle.step())));
      const handle = await root.submit();
      if (name === "is cancelled") await handle.cancel();
      await assert.rejects(handle.result(), {
        state: name === "times out" ? "timed_out" : "failed",
        message: /^child a: child b: cleanup undo failed: no/,
      });
    });
  }
});
