// Workflows with large payloads and results. Test mode plays the leader.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

import { App, type AppOptions, chain, type Flow, group, type Task } from "taskd-worker";

import type { Decision, History, Outcome, Start } from "../dist/protocol.js";
import type { Runtime } from "../dist/runtime.js";
import { Decisions } from "../dist/worker/decisions.js";
import { ValueCache } from "../dist/worker/value-cache.js";
import { CONTROLS, interceptDecisions, runtimeOf } from "./leader.js";

const LARGE = "x".repeat(300_000);
const EDITIONS = [undefined, "0.5", "0.6", "0.7"] as const;

type Body = (flow: Flow, echo: Task<[unknown]>, restarted?: string) => Promise<unknown>;
type Decide = (start: Start, runtime: Runtime) => Promise<Outcome>;

async function resultOf(body: Body, edition: AppOptions["edition"], decide?: Decide): Promise<unknown> {
  const app = new App("shop", { edition });
  const echo = app.task("echo", (value: unknown) => value);
  const workflow = app.workflow("flow", (flow, restarted?: string) => body(flow, echo, restarted));
  if (decide) interceptDecisions(app, decide);
  app.testing();
  return (await workflow.submit()).result();
}

function referenceOf(index: number, bytes = 1): string {
  return `taskd-value:1:${"0".repeat(32)}:1:${String(index).padStart(32, "0")}:${bytes}:${"0".repeat(64)}::`;
}

/**
 * Replaces the results of all steps by references. `wait` delays a download, and `requested` gains the new
 * steps.
 */
function withReferences(
  wait: (name: string) => unknown,
  requested: string[] = [],
  cacheBytes = 0,
  resultBytes = 1,
): Decide {
  const decisions = new Decisions(cacheBytes);
  return async (start, runtime) => {
    const originals = new Map<string, { name: string; result: string }>();
    for (const [index, step] of (start.workflow?.steps ?? []).entries()) {
      if (step.result === undefined) continue;
      const reference = referenceOf(index, resultBytes);
      originals.set(reference, { name: step.name, result: step.result });
      step.result = reference;
    }
    const download = async (reference: string): Promise<string> => {
      const { name = "", result = "" } = originals.get(reference) ?? {};
      await wait(name);
      return result;
    };
    const outcome = await decisions.run(runtime, start, { ...CONTROLS, storage: { download } });
    requested.push(...((outcome.decision as Decision | undefined)?.steps ?? []).map(({ name }) => name));
    return outcome;
  };
}

describe("test mode", () => {
  it("passes large values through chains, callbacks, steps, children, cleanups and restarts", async () => {
    const app = new App("shop", { edition: "0.7" });
    const seen: unknown[] = [];
    const echo = app.task("echo", (value: unknown) => value);
    const note = app.task("note", (value: unknown) => void seen.push(value));
    const fail = app.task("fail", { retries: 0 }, (text: string) => Promise.reject(new Error(text[0])));
    fail.onFailure(({ args }) => seen.push(...args));
    const child = app.workflow("child", (flow, text: string) => flow.run("echo", echo.step(text)));
    const parent = app.workflow("parent", async (flow, text: string, restarts: boolean): Promise<unknown> => {
      if (restarts) return flow.restart(text, false);
      flow.cleanup("note", note.step(text));
      return flow.run("child", child.step(text));
    });
    app.testing();
    const both = group([echo.step(LARGE), parent.step(LARGE, true)]);
    assert.deepEqual(await (await chain(both, echo.pipe()).submit()).result(), [LARGE, LARGE]);
    await fail.submit(LARGE);
    assert.deepEqual(seen, [LARGE, LARGE]);
  });

  it("limits neither a decision nor a history by the sizes of steps", async () => {
    const text = "x".repeat(100_000);
    const results = await resultOf(async (flow, echo) => {
      const steps = Array.from({ length: 40 }, (_, index) => flow.start(`${index}`, echo.step(text)));
      return (await flow.all(steps)).filter((result) => result === text).length;
    }, "0.7");
    assert.equal(results, 40);
  });
});

describe("downloads", () => {
  const branches: Body = async (flow, echo) => {
    const early = flow.start("early", echo.step(0));
    const order: string[] = [];
    const branch = async (name: string): Promise<void> => {
      await flow.run(name, echo.step(name));
      if (name !== "b") await early.result();
      if (name === "c") await flow.value("value", () => 1);
      await flow.run(`${name}${order.push(name)}`, echo.step(name));
    };
    const all = Promise.all(["a", "b", "c"].map(branch));
    const winner = await Promise.race(["x", "y"].map((name) => flow.run(name, echo.step(name))));
    await Promise.all([all, early.result().then(() => order.push("early"))]);
    return [winner, order];
  };

  for (const edition of EDITIONS) {
    it(`do not change the order of branches (edition ${edition})`, async () => {
      const runs = [];
      for (const slow of [[], ["a", "x"], ["early"], ["b", "c", "y"]]) {
        for (const cacheBytes of [0, 2 ** 26]) {
          const requested: string[] = [];
          const wait = (name: string): unknown => slow.includes(name) && sleep(2);
          runs.push([
            await resultOf(branches, edition, withReferences(wait, requested, cacheBytes)),
            requested,
          ]);
        }
      }
      for (const run of runs) assert.deepEqual(run, runs[0]);
      assert.match(JSON.stringify(runs[0]), /^\[\["x",\["a","b","c","early"\]\]/);
    });
  }

  for (const edition of EDITIONS) {
    it(`do not change the winner of a race between finished steps (edition ${edition})`, async () => {
      const winnerWith = (first: string): Promise<unknown> =>
        resultOf(async (flow, echo) => {
          const steps = [first, "second"].map((text, index) => flow.start(`${index}`, echo.step(text)));
          await flow.sleep("pause", 1000);
          return String(await Promise.race(steps.map((step) => step.result()))).slice(0, 1);
        }, edition);
      assert.deepEqual([await winnerWith("x"), await winnerWith(LARGE)], ["x", "x"]);
    });
  }

  it("happen only for results that are read", async () => {
    const downloaded = new Set<string>();
    const body: Body = async (flow, echo) => {
      flow.start("unread", echo.step(1));
      return flow.run("read", echo.step(2));
    };
    assert.equal(
      await resultOf(
        body,
        "0.7",
        withReferences((name) => downloaded.add(name)),
      ),
      2,
    );
    assert.deepEqual([...downloaded], ["read"]);
  });

  it("never let a timer win a race", async () => {
    let computed = 0;
    const body: Body = async (flow, echo) => {
      const step = flow.start("step", echo.step("step"));
      await flow.first([step]);
      await flow.value("value", () => computed++);
      return Promise.race([step.result(), sleep(1, "timer")]);
    };
    let downloads = 0;
    assert.equal(
      await resultOf(
        body,
        "0.7",
        withReferences(() => downloads++ === 0 && sleep(30)),
      ),
      "step",
    );
    assert.deepEqual([downloads, computed], [2, 1]);
    const uncached = resultOf(
      body,
      "0.7",
      withReferences(() => sleep(30)),
    );
    await assert.rejects(uncached, /suspended.*awaits something other than its flow/);
  });

  it("are not retained by the replay", async () => {
    setFlagsFromString("--expose-gc");
    const gc = runInNewContext("gc") as () => void;
    const app = new App("shop", { edition: "0.7" });
    const page = app.task("page", () => "");
    const count = 60;
    const heaps: number[] = [];
    app.workflow("book", async (flow) => {
      let length = 0;
      for (let index = 0; index < count; index++) {
        length += (await flow.run(`${index}`, page.step())).length;
        if (index % (count - 1) > 0) continue;
        gc();
        heaps.push(process.memoryUsage().heapUsed);
      }
      return length;
    });
    const steps = Array.from({ length: count }, (_, index) => {
      return { name: `${index}`, kind: page.kind, id: "", state: "succeeded", result: referenceOf(index) };
    });
    const workflow = { run: "run", level: 7, has_storage: true, version: 1, steps };
    const start = {
      attempt: { task: "", number: 1 },
      kind: "shop.book",
      payload: "",
      token: "",
      retries_left: 0,
    };
    const storage = { download: () => Promise.resolve(JSON.stringify("x".repeat(1e6))) };
    const { decision } = await runtimeOf(app).execute({ ...start, workflow }, { ...CONTROLS, storage });
    assert.deepEqual((decision as Decision).outcome, { result: `${count * 1e6}` });
    const [first = 0, last = Infinity] = heaps;
    assert.ok(last - first < 10e6, `the heap has grown by ${last - first} bytes`);
  });

  it("are repeated only when the history doubles, also in concurrent workflows", async () => {
    const app = new App("shop", { edition: "0.7" });
    const page = app.task("page", () => 0);
    const workflows = 12;
    const pages = 40;
    const book = app.workflow("book", async (flow) => {
      for (let index = 0; index < pages; index++) await flow.run(`${index}`, page.step());
    });
    let downloads = 0;
    const count = (): number => downloads++;
    interceptDecisions(app, withReferences(count, [], 2 ** 26, 30_000_000));
    app.testing();
    await Promise.all(Array.from({ length: workflows }, async () => (await book.submit()).result()));
    assert.ok(downloads <= 3 * workflows * pages, `${downloads} downloads`);
  });

  it("are cached within a bound", () => {
    const cache = new ValueCache(25);
    for (const reference of "ab") cache.add(reference, "x".repeat(9));
    cache.get("a");
    cache.add("c", "x".repeat(9));
    cache.add("d", "x".repeat(25));
    assert.deepEqual(
      [..."abcd"].filter((reference) => cache.get(reference)),
      ["a", "c"],
    );
    cache.expire(performance.now() + 600_000);
    assert.equal(cache.get("a"), undefined);
  });
});

describe("a change of the cluster's storage", () => {
  const storage = { download: () => Promise.reject(new Error("there are no references")) };

  /** Makes the decisions for which `hasStorage` returns true like those of a cluster with storage. */
  function decideWith(hasStorage: (index: number) => boolean, changes: Partial<History> = {}): Decide {
    let index = 0;
    return (start, runtime) => {
      const workflow = { ...(start.workflow as History), ...changes, has_storage: hasStorage(index++) };
      return runtime.execute({ ...start, workflow }, { ...CONTROLS, storage });
    };
  }

  const excesses: Record<string, Body> = {
    arguments: (flow, echo) => flow.run("large", echo.step(LARGE)),
    payload: (flow, echo) => flow.run("large", echo.step("x".repeat(262_136))),
    restart: (flow) => flow.restart(LARGE),
    decision: (flow, echo) =>
      flow.all([..."abc"].map((name) => flow.start(name, echo.step("x".repeat(250_000))))),
  };
  for (const [name, exceed] of Object.entries(excesses)) {
    it(`repeats a caught rejection, and accepts later requests (${name})`, async () => {
      const body: Body = async (flow, echo) => {
        let message = "accepted";
        try {
          await exceed(flow, echo);
        } catch (error) {
          message = await flow.value("message", () => String(error));
          await flow.run("fallback", echo.step(0));
        }
        assert.equal(await flow.run("later", echo.step(LARGE)), LARGE);
        await flow.sleep("last", 1);
        return message;
      };
      const message = await resultOf(
        body,
        "0.7",
        decideWith((index) => index > 0),
      );
      assert.match(String(message), /^LimitExceeded: .*(262144 bytes|700 KiB).*archive\.url/);
    });

    it(`suspends a workflow without an edition or storage (${name})`, async () => {
      await assert.rejects(
        resultOf(
          exceed,
          undefined,
          decideWith(() => false),
        ),
        /suspended.*archive\.url/,
      );
    });
  }

  it("replays a recorded step after the storage was removed", async () => {
    const body: Body = async (flow, echo) => String(await flow.run("large", echo.step(LARGE))).length;
    assert.equal(
      await resultOf(
        body,
        "0.5",
        decideWith((index) => index === 0),
      ),
      LARGE.length,
    );
  });

  it("does not suspend a workflow whose new code seems to have run before", async () => {
    const body: Body = (flow, echo) => flow.run("large", echo.step(LARGE));
    for (const edition of EDITIONS)
      assert.equal(
        await resultOf(
          body,
          edition,
          decideWith(() => true, { seen: 0 }),
        ),
        LARGE,
      );
  });
});
