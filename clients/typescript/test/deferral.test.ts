// Replays that do not encode the arguments of recorded steps.

import assert from "node:assert/strict";
import { describe, it } from "node:test";

import { App, type AppOptions, type Flow, type Task } from "taskd-worker";

import type { Decision } from "../dist/protocol.js";
import { CONTROLS, interceptDecisions } from "./leader.js";

const LARGE = "x".repeat(20_000);

type Body = (flow: Flow, echo: Task<[unknown]>, note: string[]) => Promise<unknown>;

/** Runs `body` after a large step. Returns its result, and the names of the recorded values. */
async function run(body: Body, options: AppOptions = { edition: "0.6" }): Promise<[unknown, string[]]> {
  const app = new App("shop", options);
  const echo = app.task("echo", (value: unknown) => value);
  const workflow = app.workflow("flow", async (flow, note: string[]) => {
    await flow.run("large", echo.step(LARGE));
    return body(flow, echo, note);
  });
  const values: string[] = [];
  interceptDecisions(app, async (start, runtime) => {
    const outcome = await runtime.execute(start, CONTROLS);
    values.push(...Object.keys((outcome.decision as Decision | undefined)?.values ?? {}));
    return outcome;
  });
  app.testing();
  const result = await (await workflow.submit([])).result();
  return [result, values.filter((name) => name !== "taskd:races")];
}

describe("the arguments of a recorded step", () => {
  for (const edition of [undefined, "0.7"] as const) {
    it(`are encoded once with the edition ${edition}`, async () => {
      let encodings = 0;
      const codec = { serialize: () => ++encodings, deserialize: () => null };
      const body: Body = async (flow, echo) => {
        for (let index = 0; index < 30; index++) await flow.run(`${index}`, echo.step(new Date(0)));
      };
      assert.deepEqual(await run(body, { edition, codec }), [null, ["taskd:defer"]]);
      assert.equal(encodings, 30);
    });
  }

  it("are encoded for a step that starts after a wait, without repeating values or logs", async (t) => {
    const log = t.mock.method(console, "log", () => undefined);
    let computed = 0;
    const [result] = await run(async (flow, echo, note) => {
      note.push("called");
      const list = ["before"];
      const step = echo.step(list);
      await flow.run("first", step);
      list.push("after");
      console.log("one");
      const id = await flow.value("id", () => ++computed);
      const second = flow.run("second", step);
      console.log("two");
      return [await second, id, await flow.run("note", echo.step(note))];
    });
    assert.deepEqual([result, computed], [[["before"], 1, ["called"]], 1]);
    assert.deepEqual(
      log.mock.calls.map((call) => call.arguments[0]),
      ["one", "two"],
    );
  });

  it("are encoded before the function of a value can submit their step", async () => {
    let computed = 0;
    const [result] = await run(async (flow, echo) => {
      const list = ["before"];
      const step = echo.step(list);
      list.push("after");
      await flow.sleep("pause", 1);
      return flow.value("submitted", async () => (computed++, (await step.submit()).result()));
    });
    assert.deepEqual([result, computed], [["before"], 1]);
  });
});

describe("an error of task.step()", () => {
  const body: Body = async (flow, echo) => {
    let argument = "valid";
    try {
      echo.step(new Date());
    } catch {
      argument = "invalid";
    }
    for (const name of "ab") await flow.sleep(name, 1);
    return argument;
  };

  it("recurs in each replay", async () => {
    assert.deepEqual(await run(body), ["invalid", ["taskd:defer", "taskd:encode"]]);
  });

  it("prevents deferral if it comes first", async () => {
    const app = new App("shop");
    const echo = app.task("echo", (value: unknown) => value);
    const workflow = app.workflow("flow", async (flow) => {
      assert.throws(() => echo.step(new Date()), TypeError);
      for (const name of "abc") await flow.run(name, echo.step(LARGE));
      return "done";
    });
    app.testing();
    assert.equal(await (await workflow.submit()).result(), "done");
  });
});
