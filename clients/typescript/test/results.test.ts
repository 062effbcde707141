// Results that a workflow cannot decode, in test mode.

import assert from "node:assert/strict";
import { describe, it } from "node:test";

import { App, type AppOptions, type Flow, type Step, type TaskFailed } from "taskd-worker";

const cycle: unknown[] = [];
cycle.push(cycle);

/** Accepts only the dates that `state.isValid` permits. */
function setUp(edition: AppOptions["edition"]) {
  const state = { isValid: (date: Date) => date.getTime() > 0, attempts: 0 };
  const codec = {
    serialize: (value: unknown) => (value instanceof Date ? value.getTime() : assert.fail("unsupported")),
    deserialize(json: unknown) {
      if (!state.isValid(new Date(json as number))) throw new RangeError("the date is too early");
      return new Date(json as number);
    },
  };
  const app = new App("shop", { edition, codec });
  const results: Record<string, unknown> = {
    cycle,
    early: new Date(0),
    late: new Date(1),
    nothing: undefined,
  };
  const produce = app.task("produce", { retries: 3 }, (name: string) => (state.attempts++, results[name]));
  const submit = (body: (flow: Flow) => unknown) => app.workflow("flow", body).submit();
  const resultOf = async (body: (flow: Flow) => unknown) => (await submit(body)).result();
  return { state, produce, submit, resultOf, tasks: app.testing() };
}

function caught(flow: Flow, step: Step): Promise<unknown> {
  return flow
    .run("a", step)
    .catch((error: Error) => `${error.name} ${(error as TaskFailed).state}: ${error.message}`);
}

describe("with edition 0.7", () => {
  for (const [name, problem] of [
    ["cycle", "it has no JSON form: .*circular"],
    ["early", "the codec rejects it: the date is too early"],
  ] as const) {
    it(`a step that returns "${name}" fails without a retry`, async () => {
      const { state, produce, resultOf } = setUp("0.7");
      const expected = new RegExp(`^TaskFailed failed: the task shop.produce .* cannot decode: ${problem}`);
      assert.match(`${await resultOf((flow) => caught(flow, produce.step(name)))}`, expected);
      assert.equal(state.attempts, 1);
    });

    it(`a workflow that returns "${name}" is suspended`, async () => {
      const result = setUp("0.7").resultOf(() => (name === "cycle" ? cycle : new Date(0)));
      await assert.rejects(result, new RegExp(`suspended.*shop.flow returned an invalid result: ${problem}`));
    });

    it(`a cleanup and a plain task can return "${name}"`, async () => {
      const { produce, resultOf, tasks } = setUp("0.7");
      await resultOf((flow) => flow.cleanup("undo", produce.step(name)));
      await produce.submit(name);
      assert.deepEqual(new Set(tasks.submitted.map(({ state }) => state)), new Set(["succeeded"]));
    });
  }

  it("a step can return undefined, and a value that the codec accepts", async () => {
    const { produce, resultOf } = setUp("0.7");
    const result = await resultOf((flow) =>
      Promise.all(["nothing", "late"].map((name) => flow.run(name, produce.step(name)))),
    ).catch((error: unknown) => error);
    assert.deepEqual(result, [null, new Date(1).toJSON()]);
  });
});

describe("a recorded result", () => {
  it("that the codec no longer accepts suspends the workflow, with a repair", async () => {
    const { state, produce, submit } = setUp("0.7");
    const handle = await submit(async (flow) => {
      await flow.run("ada's date", produce.step("late")).catch(() => undefined);
      await flow.signal("go");
    });
    state.isValid = () => false;
    await handle.signal("go");
    const hint = `repeat the step and all later ones (--dry-run lists them) with \`taskd task retry --force --from 'ada'\\''s date' ${handle.id}\``;
    const expected = `step "ada's date" (the date is too early): deploy code that accepts it, or ${hint}`;
    await assert.rejects(handle.result(), ({ message }: Error) => message.includes(expected));
  });

  it("without a JSON form can be caught with an earlier edition, and otherwise suggests the repair", async () => {
    const first = setUp("0.6");
    const result = await first.resultOf((flow) => caught(flow, first.produce.step("cycle")));
    assert.match(
      `${result}`,
      /^TaskdError undefined: task \w+ succeeded, but its result could not be stored/,
    );
    const second = setUp("0.6");
    await assert.rejects(
      second.resultOf((flow) => flow.run("a", second.produce.step("cycle"))),
      /suspended.*could not be stored.*retry --force --from a \w{32}`/s,
    );
  });
});
