// Races over signals, messages, timers and steps, in test mode.

import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, it } from "node:test";

import { App, type Flow, type Handle, type Task, type Testing } from "taskd-worker";

let app: App;
let tasks: Testing;
let slow: Task<[unknown], unknown>;

beforeEach(() => {
  app = new App("shop", { edition: "0.5" });
  slow = app.task("slow", { delay: "1m" }, (value: unknown) => value);
  tasks = app.testing();
});
afterEach(() => tasks.close());

function submit<R>(body: (flow: Flow) => Promise<R>): Promise<Handle<R>> {
  return app.workflow("flow", body).submit();
}

const wrappers: Record<string, (wait: () => Promise<unknown>) => Promise<unknown>> = {
  "promises of the flow": (wait) => wait(),
  callbacks: (wait) => wait().then((value) => value),
  "async functions": async (wait) => (await 0, await wait()),
  "async functions that return the promise": async (wait) => wait(),
  groups: (wait) => Promise.all([wait()]).then(([value]) => value),
  "nested races": (wait) => Promise.any([wait()]),
  "promises with an error handler": (wait) => {
    const promise = wait();
    promise.catch(() => undefined);
    return promise;
  },
};

for (const [form, wrap] of Object.entries(wrappers)) {
  describe(`a race of ${form}`, () => {
    for (const begins of ["before", "after"]) {
      it(`goes to the earlier signal, if the waits begin ${begins} the signals`, async () => {
        const handle = await submit(async (flow) => {
          const start = (): Promise<unknown>[] =>
            ["approve", "reject"].map((name) => wrap(() => flow.signal(name)));
          const early = begins === "before" ? start() : undefined;
          await flow.sleep("busy", "1h");
          const members = early ?? start();
          const winners = [await Promise.race(members), await Promise.any(members)];
          await flow.run("replay", slow.step(0));
          return winners;
        });
        for (const name of ["reject", "approve"]) await handle.signal(name, name);
        assert.deepEqual(await handle.result(), ["reject", "reject"]);
      });
    }

    it("takes the messages that precede a timer, and leaves the later one", async () => {
      const handle = await submit(async (flow) => {
        const deadline = wrap(() => flow.sleep("deadline", "90s"));
        const items: unknown[] = [];
        for (let n = 0; ; n++) {
          const item = await Promise.race([deadline, wrap(() => flow.receive(`item-${n}`, "items"))]);
          if (item === null) break;
          items.push(await flow.run(`reserve-${n}`, slow.step(item)));
        }
        await flow.run("order", slow.step(items));
        return [items, await flow.receive("late", "items", { timeout: 0 })];
      });
      for (const item of ["tea", "cup", "pot", "jam"]) await handle.send("items", item);
      await tasks.run({ advance: "100s" });
      await handle.send("items", "late");
      assert.deepEqual(await handle.result(), [["tea", "cup", "pot", "jam"], "late"]);
    });

    it("leaves no loser that takes a message, until it is raced again", async () => {
      const handle = await submit(async (flow) => {
        const lost = wrap(() => flow.receive("lost", "chat"));
        await Promise.race([lost, flow.sleep("idle", "1s")]);
        const next = await flow.receive("next", "chat");
        return [next, await Promise.race([lost, flow.sleep("idle-again", "1d")])];
      });
      await tasks.run({ advance: "1m" });
      for (const text of ["first", "second"]) await handle.send("chat", text);
      assert.deepEqual(await handle.result(), ["first", "second"]);
    });
  });
}

describe("a race", () => {
  it("of flow.first loses no item of a cart", async () => {
    const handle = await submit(async (flow) => {
      const checkout = flow.startSignal("checkout");
      const items: unknown[] = [];
      for (let n = 0; ; n++) {
        const added = flow.startReceive(`item-${n}`, "items");
        if ((await flow.first([checkout, added])) === checkout)
          return [items, await flow.receive("late", "items")];
        items.push(await flow.run(`reserve-${n}`, slow.step(await added.result())));
      }
    });
    for (const item of ["tea", "cup", "pot"]) await handle.send("items", item);
    await handle.signal("checkout");
    await handle.send("items", "late");
    assert.deepEqual(await handle.result(), [["tea", "cup", "pot"], "late"]);
  });

  it("takes only the earlier of two messages", async () => {
    const handle = await submit(async (flow) => {
      const members = ["a", "b"].map((topic) => flow.receive(topic, topic));
      await flow.sleep("busy", "1h");
      return [await Promise.race(members), await flow.receive("again", "a", { timeout: 0 })];
    });
    for (const topic of ["b", "a"]) await handle.send(topic, topic);
    assert.deepEqual(await handle.result(), ["b", "a"]);
  });

  it("counts an async function from the last event that it has awaited", async () => {
    const handle = await submit(async (flow) => {
      const approved = (async () => (await flow.sleep("review", "2h"), flow.signal("approve")))();
      const expired = flow.sleep("limit", "1h").then(() => "expired");
      await flow.sleep("busy", "3h");
      return Promise.race([approved, expired]);
    });
    await handle.signal("approve", "approved");
    assert.equal(await handle.result(), "expired");
  });

  it("is not delayed by a group of which only an earlier signal has arrived", async () => {
    const handle = await submit(async (flow) => {
      const limit = flow.sleep("limit", "1h").then(() => "expired");
      await flow.sleep("busy", "2h");
      return Promise.race([flow.all(["ada", "bob"].map((name) => flow.startSignal(name))), limit]);
    });
    await handle.signal("ada");
    assert.equal(await handle.result(), "expired");
  });

  it("can test whether a promise has settled", async () => {
    const handle = await submit(async (flow) => {
      const paid = flow.sleep("paid", "1h").then(() => "paid");
      const before = await Promise.race([paid, "open"]);
      await flow.sleep("later", "2h");
      return [before, await Promise.race([paid, "open"])];
    });
    assert.deepEqual(await handle.result(), ["open", "paid"]);
  });

  it("lets a loser take a message if the function can continue in no other way", async () => {
    const handle = await submit(
      (flow) =>
        new Promise(
          (resolve) => void Promise.race([flow.receive("a", "chat").then(resolve), flow.sleep("idle", 1)]),
        ),
    );
    await tasks.run({ advance: "1s" });
    await handle.send("chat", "hello");
    assert.equal(await handle.result(), "hello");
  });

  const races: Record<string, (flow: Flow) => Promise<unknown>> = {
    "Promise.race": (flow) => Promise.race([flow.receive("second", "jobs"), flow.signal("stop")]),
    "flow.first": (flow) => flow.first([flow.startReceive("second", "jobs"), flow.startSignal("stop")]),
  };
  for (const [form, race] of Object.entries(races)) {
    it(`of ${form} ends at the same point of each replay if another branch takes its message`, async () => {
      const replays: string[][] = [];
      const handle = await submit(async (flow) => {
        const ends: string[] = [];
        replays.push(ends);
        await flow.sleep("busy", "1h");
        const branches = {
          first: flow.receive("first", "jobs"),
          race: race(flow),
          early: flow.signal("early"),
        };
        await Promise.all(
          Object.entries(branches).map(([name, branch]) => branch.then(() => ends.push(name))),
        );
      });
      await handle.signal("early");
      await handle.send("jobs");
      await handle.signal("stop");
      await handle.result();
      assert.deepEqual(replays.slice(-2), [["early"], ["early", "first", "race"]]);
    });
  }
});
