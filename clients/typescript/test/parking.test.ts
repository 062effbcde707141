// The conditions under which a handler process resumes a parked function.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";

import { App, type AppOptions, context, type Flow } from "taskd-worker";

import type { Decision, History, Start, StepRecord } from "../dist/protocol.js";
import { Decisions } from "../dist/worker/decisions.js";
import { CONTROLS, interceptDecisions, runtimeOf } from "./leader.js";

const CACHE_BYTES = 1 << 24;

const warnings: string[] = [];
process.on("warning", ({ message }) => warnings.push(message));

function signal(name: string | number, state?: string): StepRecord {
  const step = { name: `${name}`, kind: "signal", id: `${name}` };
  return state ? { ...step, state, result: `"value ${name}"`, sequence: Number(name) } : step;
}

/** Returns the history in which the first `count` signals of `collect` have arrived. */
function received(count: number, fields: Partial<History> = {}): History {
  const steps = Array.from({ length: count }, (_, index) => signal(index, "succeeded"));
  return { run: "run", level: 7, version: 1, started_ms: 1, seen: count - 1, steps, ...fields };
}

/** Receives the signals `0`, `1` and so on, and calls `after` with the number of each. */
async function collect(flow: Flow, after: (index: number) => unknown = () => undefined): Promise<void> {
  for (let index = 0; ; index++) {
    flow.publish("latest", await flow.signal(`${index}`));
    await after(index);
  }
}

/** A handler process with one workflow. */
class Process {
  readonly app: App;
  readonly decisions: Decisions;
  calls = 0;
  #count = 0;

  constructor(body: (flow: Flow) => unknown = collect, bytesMax = CACHE_BYTES) {
    this.app = new App("shop", { edition: "0.7" });
    this.app.workflow("flow", (flow) => (this.calls++, body(flow)));
    this.decisions = new Decisions(bytesMax);
  }

  async decide(workflow: History, fields: Partial<Start> = {}): Promise<Decision> {
    const attempt = { task: `decision ${++this.#count}`, number: 1 };
    const start = {
      attempt,
      kind: "shop.flow",
      payload: "",
      token: "",
      retries_left: 0,
      workflow,
      ...fields,
    };
    return (await this.decisions.run(runtimeOf(this.app), start, CONTROLS)).decision as Decision;
  }

  /** Returns true if the decision does not call the function. */
  async resumes(workflow: History, fields?: Partial<Start>): Promise<boolean> {
    const { calls } = this;
    await this.decide(workflow, fields);
    return this.calls === calls;
  }
}

describe("a workflow of 100 steps", () => {
  async function countCalls(edition: AppOptions["edition"], bytesMax?: number): Promise<number> {
    const app = new App("shop", { edition });
    const act = app.task("act", (index: number) => index);
    let calls = 0;
    const workflow = app.workflow("flow", async (flow) => {
      calls++;
      for (let index = 0; index < 100; index += 2) {
        await flow.run(`${index}`, act.step(index));
        await flow.first([flow.start(`${index + 1}`, act.step(index))]);
      }
    });
    const decisions = new Decisions(bytesMax ?? 0);
    if (bytesMax !== undefined)
      interceptDecisions(app, (start, runtime) => decisions.run(runtime, start, CONTROLS));
    app.testing();
    await (await workflow.submit()).result();
    return calls;
  }

  it("is replayed only when its finished steps have doubled", async () => {
    assert.equal(await countCalls("0.7", CACHE_BYTES), [0, 2, 4, 8, 16, 32, 64].length);
  });

  it("is replayed at every wait with an earlier edition, without a cache, and in test mode", async () => {
    assert.equal(await countCalls("0.6", CACHE_BYTES), 101);
    assert.equal(await countCalls("0.7", 0), 101);
    assert.equal(await countCalls("0.7"), 101);
  });
});

describe("a parked function", () => {
  const changed = (index: number, fields: Partial<StepRecord>): Partial<History> => ({
    steps: received(5).steps?.map((step) => (step.name === `${index}` ? { ...step, ...fields } : step)),
  });
  const doubts: Record<string, [Partial<History>, Partial<Start>?]> = {
    "its step is missing": [{ steps: received(4).steps }],
    "its step has another kind": [changed(4, { kind: "sleep" })],
    "an outcome was removed": [{ steps: received(5).steps?.slice(1) }],
    "a step was repeated": [changed(1, { id: "other" })],
    "a result has changed": [changed(1, { result: "0" })],
    "a result has expired": [changed(1, { unavailable: "expired" })],
    "a retry was forced": [{ forced: true }],
    "the workflow has restarted": [{ started_ms: 2 }],
    "the arguments differ": [{}, { payload: '{"args":[1]}' }],
    "no version is stored": [{ version: undefined }],
    "the feature level has changed": [{ level: 8 }],
    "the decision is retried": [{}, { attempt: { task: "decision", number: 2 } }],
  };
  for (const [doubt, [history, start]] of Object.entries(doubts)) {
    it(`is discarded if ${doubt}`, async () => {
      const process = new Process();
      await process.decide(received(4));
      assert.equal(await process.resumes(received(5, history), start), false);
    });
  }

  it("continues after the decisions of other workers, and publishes all values each time", async () => {
    const process = new Process((flow) => (flow.publish("first", 1), collect(flow)));
    await process.decide(received(4));
    const { steps, wait, seen, published } = await process.decide(received(7));
    assert.deepEqual(
      [process.calls, steps.map(({ name }) => name), wait, seen, published],
      [1, ["7"], { all: ["7"] }, 7, { first: "1", latest: '"value 6"' }],
    );
  });

  it("receives only the changes, and is replayed from the retained history if they lack its step", async () => {
    const process = new Process();
    await process.decide(received(4, { cursor: "a" }));
    assert.ok(
      await process.resumes(received(5, { base: "a", cursor: "b", steps: [signal(4, "succeeded")] })),
    );
    const { steps } = await process.decide(received(5, { base: "b", cursor: "c", steps: [] }));
    assert.deepEqual([process.calls, steps.map(({ name }) => name)], [2, ["5"]]);
    assert.deepEqual(await process.decide(received(6, { base: "b" })), { history_missing: true, seen: 5 });
  });

  it("needs its values and cleanups to be stored unchanged", async () => {
    const undo = new App("other").task("undo", () => undefined);
    const body = (flow: Flow): Promise<void> =>
      collect(flow, (index) => {
        if (index !== 3) return undefined;
        flow.cleanup("undo", undo.step());
        return flow.value("id", () => 1);
      });
    for (const [stored, resumes] of [
      [{ values: { id: "1" }, cleanups: ["undo"] }, true],
      [{ values: { id: "2" }, cleanups: ["undo"] }, false],
      [{ cleanups: ["undo"] }, false],
      [{ values: { id: "1" } }, false],
    ] as [Partial<History>, boolean][]) {
      const process = new Process(body);
      await process.decide(received(4));
      assert.equal(await process.resumes(received(5, stored)), resumes);
    }
  });

  it("is checked against the steps that other workers have added", async () => {
    const process = new Process();
    await process.decide(received(4));
    assert.equal(await process.decide(received(5, { cleanups: ["unknown"] })), undefined);
    assert.equal(process.calls, 1);
  });

  it("is discarded after a hook has failed its attempt", async () => {
    const process = new Process();
    process.app.aroundTask(async ({ id }, run) => (await run(), assert.notEqual(id, "decision 2")));
    for (const count of [4, 5]) await process.decide(received(count));
    assert.equal(await process.resumes(received(6)), false);
  });

  it("is discarded if foreign work runs its code", async () => {
    const disturbances: Record<string, (flow: Flow, later: (callback: () => void) => void) => unknown> = {
      promise: (_, later) => new Promise<void>((resolve) => later(resolve)),
      callback: (flow, later) => later(() => flow.publish("late", true)),
    };
    for (const disturb of Object.values(disturbances)) {
      let fire = (): void => undefined;
      const process = new Process((flow) => (disturb(flow, (callback) => (fire = callback)), collect(flow)));
      await process.decide(received(4));
      assert.ok(await process.resumes(received(5)));
      await setImmediate();
      fire();
      await setImmediate();
      assert.equal(await process.resumes(received(6)), false);
    }
  });

  it("has the context, the logs and the limits of each attempt", async (t) => {
    const log = t.mock.method(console, "log", () => undefined);
    const act = new App("other").task("act", (text: string) => text);
    const process = new Process((flow) =>
      collect(flow, (index) => {
        console.log(index, context().id);
        if (index < 7) return;
        for (const part of "ab") flow.start(`${index}${part}`, act.step("x".repeat(200_000)));
      }),
    );
    const tasks: StepRecord[] = [];
    const values: Record<string, string> = {};
    for (const count of [8, 9, 10]) {
      const history = received(count, { values: { ...values } });
      const decision = await process.decide({ ...history, steps: [...(history.steps ?? []), ...tasks] });
      Object.assign(values, decision.values);
      for (const { name, task } of decision.steps) if (task) tasks.push({ name, kind: task.kind, id: name });
    }
    assert.deepEqual([process.calls, tasks.length], [1, 6]);
    assert.deepEqual(
      log.mock.calls.map((call) => call.arguments.join(" ")),
      ["7 decision 1", "8 decision 2", "9 decision 3"],
    );
  });

  it("has its arguments compared by the next replay", async () => {
    const app = new App("shop", { edition: "0.7" });
    const act = app.task("act", (value: number) => value);
    let calls = 0;
    const workflow = app.workflow("unstable", async (flow) => {
      calls++;
      for (let index = 0; index < 8; index++) await flow.run(`${index}`, act.step(index === 5 ? calls : 0));
    });
    const decisions = new Decisions(CACHE_BYTES);
    interceptDecisions(app, (start, runtime) => decisions.run(runtime, start, CONTROLS));
    app.testing();
    await (await workflow.submit()).result();
    await setImmediate();
    assert.match(warnings.join("\n"), /shop.unstable.*arguments of the step "5" differ/);
  });
});

describe("a function whose race an unread message has delayed", () => {
  /** The signals 0 to 7 have arrived, after the messages. `taken` has the sequence of each finished receive. */
  function history(taken: Record<string, number>, unread?: number): History {
    const receives = ["early", "item", "late"].map((name) => {
      const step = { name, kind: "message", id: name };
      return name in taken ? { ...step, state: "succeeded", sequence: taken[name] } : step;
    });
    const signals = (received(8).steps ?? []).map((step, index) => ({ ...step, sequence: 10 + index }));
    return received(8, {
      values: { "taskd:races": "true" },
      steps: [
        ...signals,
        ...receives.filter((step) => "state" in step),
        ...receives.filter((step) => !("state" in step)),
      ],
      unread_messages: unread === undefined ? {} : { chat: unread },
    });
  }

  /** Returns a process that has declared one receive before the race, and one after it. */
  async function delayed(race: (flow: Flow) => Promise<unknown>): Promise<Process> {
    const process = new Process(async (flow) => {
      const early = flow.receive("early", "chat");
      const winner = race(flow);
      for (let index = 1; index < 8; index++) await flow.signal(`${index}`);
      await Promise.all([early, winner, flow.receive("late", "chat")]);
    });
    assert.ok((await process.decide(history({}, 1))).wait);
    return process;
  }

  it("is resumed unless a later receive takes the message", async () => {
    const race = (flow: Flow) => Promise.race([flow.receive("item", "chat"), flow.signal("0")]);
    for (const taker of ["early", "item", "late"])
      assert.equal(await (await delayed(race)).resumes(history({ [taker]: 1 })), taker !== "late");
  });

  it("is discarded if a replay would have ended its flow.first earlier", async () => {
    const process = await delayed((flow) =>
      flow.first([flow.startReceive("item", "chat"), flow.startSignal("0")]),
    );
    assert.equal(await process.resumes(history({ early: 1 }, 2)), true);
    assert.equal(await process.resumes(history({ early: 1, late: 2 })), false);
  });

  it("is not parked if the delay comes from an undecided flow.first", async () => {
    const process = await delayed((flow) =>
      Promise.race([flow.first([flow.startReceive("item", "chat")]), flow.signal("0")]),
    );
    assert.equal(await process.resumes(history({ item: 1 })), false);
  });
});

describe("the parked functions of a process", () => {
  it("are at most 1,000, and an evicted one is replayed from its retained history", async () => {
    const process = new Process();
    for (let run = 0; run <= 1000; run++) await process.decide(received(2, { run: `${run}`, cursor: "a" }));
    const changes = (run: string): History =>
      received(3, { run, base: "a", steps: [signal(2, "succeeded")] });
    assert.equal(await process.resumes(changes("1")), true);
    assert.deepEqual((await process.decide(changes("0"))).wait, { all: ["3"] });
    assert.equal(process.calls, 1002);
  });

  it("expire after ten minutes", async () => {
    const process = new Process();
    await process.decide(received(4));
    process.decisions.expire(performance.now() + 540_000);
    assert.equal(await process.resumes(received(5)), true);
    process.decisions.expire(performance.now() + 600_001);
    assert.equal(await process.resumes(received(6)), false);
  });

  it("are bounded by the size of their histories and arguments", async () => {
    const process = new Process(collect, 35_000);
    const start = { payload: JSON.stringify({ args: ["x".repeat(10_000)] }) };
    for (const run of "abc") await process.decide(received(2, { run }), start);
    assert.equal(await process.resumes(received(3, { run: "b" }), start), true);
    assert.equal(await process.resumes(received(3, { run: "a" }), start), false);
  });
});
