// The decisions that follow from histories of the worker protocol which test mode does not produce.

import assert from "node:assert/strict";
import { describe, it } from "node:test";
import { setImmediate } from "node:timers/promises";

import { App, type AppOptions, Fail, type Flow, type Task } from "taskd-worker";

import type { Decision, History, Outcome, StepRecord } from "../dist/protocol.js";
import type { Runtime } from "../dist/runtime.js";

type Body = (flow: Flow, act: Task<unknown[]>, self: Task<[]>) => unknown;

const warnings: string[] = [];
process.on("warning", ({ message }) => warnings.push(message));

let count = 0;

function execute(
  body: Body,
  history: Omit<History, "run">,
  edition: AppOptions["edition"] = "0.5",
): Promise<Outcome> {
  const app = new App("shop", { edition });
  const act = app.task("act", (...args: unknown[]): unknown => args);
  const workflow: Task<[]> = app.workflow(`flow${count++}`, (flow) => body(flow, act, workflow));
  const runtime = (Reflect.get(app, Symbol.for("taskd-worker.runtime")) as () => Runtime).call(app);
  const start = {
    attempt: { task: "", number: 1 },
    kind: workflow.kind,
    payload: "",
    token: "",
    retries_left: 0,
  };
  const controls = { signal: new AbortController().signal, report() {} };
  return runtime.execute({ ...start, workflow: { run: "run", ...history } }, controls);
}

async function decide(body: Body, history: Omit<History, "run">): Promise<Decision> {
  const { decision, error } = await execute(body, history);
  assert.ok(decision, error?.traceback);
  return decision as Decision;
}

function step(name: string, state?: string, fields: Partial<StepRecord> = {}): StepRecord {
  return { name, kind: "shop.act", id: name, state, result: JSON.stringify(name), ...fields };
}

describe("a history of release 0.4", () => {
  const steps = ["approve", "reject"].map((name, n) =>
    step(name, "succeeded", { kind: "signal", sequence: 9 - n }),
  );
  const race: Body = (flow) => Promise.race([flow.signal("approve"), flow.signal("reject")]);

  it("keeps the winners of its native races", async () => {
    const { values } = await decide(race, { level: 5 });
    assert.deepEqual((await decide(race, { level: 5, values, steps })).outcome, { result: '"reject"' });
    const old = await decide(race, { level: 5, steps });
    assert.deepEqual([old.outcome, old.values], [{ result: '"approve"' }, {}]);
    assert.deepEqual((await decide(race, {})).values, {});
  });

  it("has outcomes that precede all later events", async () => {
    const first: Body = async (flow) =>
      (await flow.first(["unread", "b", "a"].map((name) => flow.startSignal(name)))).name;
    const old = ["a", "b"].map((name) => step(name, "succeeded", { kind: "signal" }));
    const { outcome } = await decide(first, { level: 5, steps: old, unread_signals: { unread: 0 } });
    assert.deepEqual(outcome, { result: '"a"' });
  });
});

describe("the arguments of steps", () => {
  it("are discarded only from edition 0.6, at feature level 6", async () => {
    const body: Body = (flow, act) => flow.run("a", act.step());
    for (const [edition, history, expected] of [
      ["0.6", { level: 6 }, true],
      ["0.7", { level: 7 }, true],
      ["0.6", { level: 5 }, undefined],
      ["0.5", { level: 6 }, undefined],
      ["0.6", { level: 6, steps: Array.of(step("a")) }, undefined],
    ] as const) {
      const { decision } = await execute(body, history, edition);
      assert.equal((decision as Decision).discard_arguments, expected);
    }
  });

  it("name the missing storage if they are too large", async () => {
    for (const bytes of [262_136, 300_000]) {
      const { error } = await execute((flow, act) => flow.run("a", act.step("x".repeat(bytes))), {
        level: 6,
      });
      assert.match(`${error?.message}`, /limit of 262144 bytes.*archive\.url/);
    }
  });
});

describe("a cluster below feature level 5", () => {
  const features: Record<string, Body> = {
    messages: (flow) => flow.receive("a", "chat"),
    "published values": (flow) => flow.publish("a", 1),
    children: (flow, _, self) => flow.run("a", self.step()),
    restarts: (flow) => flow.restart(),
    times: (flow) => flow.now(),
    "large payloads": (flow, act) => flow.run("a", act.step("x".repeat(16_384))),
  };
  for (const [feature, body] of Object.entries(features)) {
    it(`suspends a workflow that uses ${feature}`, async () => {
      for (const level of [undefined, 4]) {
        const { outcome, permanent, error } = await execute(body, { level });
        assert.deepEqual([outcome, permanent], ["failed", false]);
        assert.match(error?.message ?? "", /taskd cluster finish-upgrade/);
      }
      await decide(body, { level: 5 });
    });
  }

  it("causes an exceeded limit that recurs after the upgrade", async () => {
    const body: Body = (flow, act) =>
      flow.run("a", act.step("x".repeat(16_384))).catch(() => flow.signal("b"));
    const { values } = await decide(body, { level: 4 });
    const { steps, wait } = await decide(body, {
      level: 5,
      values,
      steps: [step("b", undefined, { kind: "signal" })],
    });
    assert.deepEqual([steps, wait], [[], { all: ["b"] }]);
  });
});

describe("the wait of a race", () => {
  it("lists no receive while an earlier signal is unread", async () => {
    const race: Body = (flow) => Promise.race([flow.receive("item", "items"), flow.signal("checkout")]);
    assert.deepEqual((await decide(race, { level: 5 })).wait, { any: ["item", "checkout"] });
    const unread = { unread_signals: { checkout: 1 }, unread_messages: { items: 2 } };
    assert.deepEqual((await decide(race, { level: 5, ...unread })).wait, { any: ["checkout"] });
  });
});

describe("a forced retry", () => {
  it("lets the function skip recorded steps", async () => {
    const history = { level: 5, steps: [step("skipped", "succeeded")] };
    assert.match((await execute(() => 1, history)).error?.message ?? "", /has not reached/);
    const { outcome, seen } = await decide(() => 1, { ...history, forced: true });
    assert.deepEqual([outcome, seen], [{ result: "1" }, 1]);
  });
});

describe("the unhandled steps of a failure", () => {
  const cases: [string, string[], Body][] = [
    [
      "include an error that the function receives after an unrelated step",
      ["a"],
      async (flow, act) => {
        const branch = (async () => (await flow.run("a", act.step()), 1))().then(String);
        await flow.run("b", act.step());
        await flow.run("c", act.step());
        await Promise.all([branch]);
      },
    ],
    [
      "include an error that the function never receives",
      ["a"],
      async (flow, act) => {
        flow.start("a", act.step());
        for (const name of ["b", "c"]) await flow.run(name, act.step());
        throw new Fail("sold out");
      },
    ],
    [
      "exclude an error that the function compensates for",
      [],
      async (flow, act) => {
        try {
          await Promise.all([flow.run("a", act.step()), flow.run("b", act.step())]);
        } finally {
          await flow.run("c", act.step());
        }
      },
    ],
    [
      "exclude an error that another branch may compensate for",
      [],
      async (flow, act) => {
        let cause: unknown;
        flow.run("a", act.step()).catch((error: unknown) => (cause = error));
        for (const name of ["b", "c"]) await flow.run(name, act.step());
        throw new Fail("undone", { cause });
      },
    ],
  ];
  for (const [name, expected, body] of cases) {
    it(name, async () => {
      const steps = [step("a", "failed"), step("b", "succeeded"), step("c", "succeeded")];
      const { outcome } = await decide(body, { level: 5, steps });
      assert.deepEqual(outcome && "error" in outcome && outcome.unhandled, expected);
    });
  }

  const names = ["a", "b"];
  const races: Record<string, Body> = {
    "flow.first": (flow, act) => flow.first(names.map((name) => flow.start(name, act.step()))),
    "Promise.race": (flow, act) => Promise.race(names.map((name) => flow.run(name, act.step()))),
    "Promise.any": (flow, act) => Promise.any(names.map(async (name) => await flow.run(name, act.step()))),
  };
  for (const [name, race] of Object.entries(races)) {
    it(`exclude the loser of ${name}`, async () => {
      const body: Body = async (flow, act, self) => {
        await race(flow, act, self);
        await flow.run("c", act.step());
      };
      const steps = [step("b", "succeeded"), step("a", "failed"), step("c", "failed")];
      const { outcome } = await decide(body, { level: 5, steps });
      assert.deepEqual(outcome && "error" in outcome && outcome.unhandled, ["c"]);
    });
  }
});

describe("the digest of a step", () => {
  async function warnsAbout(
    before: unknown,
    after: unknown,
    history: Partial<History> = {},
  ): Promise<boolean> {
    const { steps } = await decide((flow, act) => flow.run("a", act.step(before)), { level: 5 });
    const recorded = [step("a", "succeeded", { digest: steps[0]?.digest })];
    warnings.length = 0;
    const traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
    await decide((flow, act) => flow.run("a", act.using({ traceparent }).step(after)), {
      level: 5,
      steps: recorded,
      ...history,
    });
    await setImmediate();
    return warnings.some((message) => message.includes('arguments of the step "a" differ'));
  }

  it("reveals changed arguments, but ignores the order of keys and the trace context", async () => {
    assert.equal(await warnsAbout({ user: "ada" }, { user: "bob" }, { seen: 1 }), true);
    assert.equal(await warnsAbout({ a: 1, b: 2 }, { b: 2, a: 1 }), false);
  });

  it("is compared only if this SDK has recorded it", async () => {
    assert.equal(await warnsAbout(1, 1, { steps: [step("a", "succeeded", { digest: 0xfffffff0 })] }), false);
    assert.equal(await warnsAbout(1, 1, { steps: [step("a", "succeeded", { digest: 0xfffffff1 })] }), true);
  });

  it("is not checked again by a process that has already replayed the step", async () => {
    assert.equal(await warnsAbout(1, 2, { seen: 0, isRevisited: true }), true);
    assert.equal(await warnsAbout(1, 2, { seen: 1, isRevisited: true }), false);
  });
});
