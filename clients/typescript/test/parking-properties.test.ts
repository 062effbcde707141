// Generated workflows make the same decisions whether they are resumed or replayed.

import assert from "node:assert/strict";
import { it } from "node:test";
import { isDeepStrictEqual } from "node:util";

import { App, type Flow, type Pending, type Task } from "taskd-worker";

import type { History, Outcome } from "../dist/protocol.js";
import { Decisions } from "../dist/worker/decisions.js";
import { MergedHistory } from "../dist/worker/merged-history.js";
import { CONTROLS, copyOf, interceptDecisions } from "./leader.js";

/** A longer run can set the variable. */
const PROGRAMS = Number(process.env.TASKD_TEST_PROGRAMS ?? 100);
const TOPICS = ["a", "b"];
const SIGNALS = 12;

// The generated programs leave messages and failures unhandled.
process.removeAllListeners("warning");

class Random {
  #state: number;

  constructor(seed: number) {
    this.#state = seed;
  }

  below(bound: number): number {
    this.#state = (Math.imul(this.#state, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.#state / 2 ** 32) * bound);
  }

  pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)] as T;
  }

  several<T>(min: number, max: number, create: () => T): T[] {
    return Array.from({ length: min + this.below(max - min + 1) }, create);
  }
}

/** One call of a generated function. */
interface Call {
  flow: Flow;
  echo: Task<[unknown]>;
  /** Everything that the function has observed, in order. */
  trace: unknown[];
  started: Promise<unknown>[];
}

type Code = (call: Call) => Promise<unknown>;

function generate(random: Random): Code {
  let count = 0;
  let signals = 0;

  function pending(): (call: Call) => Pending {
    const name = `s${count++}`;
    const topic = random.pick(TOPICS);
    const delay = random.below(4) * 1000;
    const kind = random.pick(["task", "task", "failure", "sleep", "signal", "receive", "receive"]);
    if (kind === "signal" && signals < SIGNALS) {
      const signal = `signal${signals++}`;
      return ({ flow }) => flow.startSignal(signal, { timeout: 20_000 });
    }
    if (kind === "receive") return ({ flow }) => flow.startReceive(name, topic);
    if (kind === "sleep") return ({ flow }) => flow.startSleep(name, delay);
    return ({ flow, echo, trace }) =>
      flow.start(name, echo.using({ delay }).step(kind === "failure" ? null : trace.length));
  }

  function operation(depth: number): Code {
    const name = `s${count++}`;
    const topic = random.pick(TOPICS);
    const choice = random.below(depth === 0 ? 7 : 14);
    if (choice < 3) {
      const start = pending();
      return (call) => start(call).result();
    }
    if (choice === 3) return ({ flow }) => flow.receive(name, topic, { timeout: 2000 });
    if (choice === 4) return ({ flow, trace }) => flow.value(name, () => trace.length);
    if (choice < 7) {
      const starts = random.several(1, 3, pending);
      if (choice === 5 && random.below(2)) return (call) => call.flow.all(starts.map((start) => start(call)));
      return async (call) => (await call.flow.first(starts.map((start) => start(call)))).name;
    }
    if (choice === 7) return async ({ flow, echo }) => flow.cleanup(name, echo.step(0));
    if (choice === 8) {
      const branch = block(depth - 1);
      return async (call) => void call.started.push(branch(call));
    }
    const branches = random.several(2, 3, () => (random.below(2) ? block(depth - 1) : operation(0)));
    const members = (call: Call): Promise<unknown>[] => branches.map((branch) => branch(call));
    if (choice === 9) return (call) => Promise.allSettled(members(call)).then(({ length }) => length);
    if (choice === 10) return (call) => Promise.any(members(call));
    if (choice === 11) return (call) => Promise.race([...call.started.slice(-1), ...members(call)]);
    return (call) => Promise.race(members(call));
  }

  function block(depth: number, length = 1 + random.below(3)): Code {
    const operations = Array.from({ length }, () => ({ id: count++, run: operation(depth) }));
    return async (call) => {
      for (const { id, run } of operations) {
        const result = await run(call).catch(({ name }: Error) => name);
        call.trace.push([id, result ?? null, call.flow.now().getTime()]);
        call.flow.publish("trace", call.trace);
      }
    };
  }

  return block(2, 8);
}

/** Runs one program, and returns the numbers of its decisions and of those that resumed the function. */
async function compare(seed: number): Promise<{ decisions: number; resumptions: number }> {
  const random = new Random(Math.imul(seed, 0x9e3779b1));
  const code = generate(random);
  const app = new App("generated", { edition: "0.7" });
  const echo = app.task("echo", (value: unknown) => value ?? assert.fail("no value"));
  let calls = 0;
  const workflow = app.workflow("run", async (flow) => {
    calls++;
    await code({ flow, echo, trace: [], started: [] });
  });

  const live = new Decisions(1 << 24);
  const counts = { decisions: 0, resumptions: 0 };
  let retained: MergedHistory | undefined;
  let mismatch: [Outcome, Outcome] | undefined;
  const essenceOf = ({ decision, error }: Outcome): unknown => copyOf({ decision, error: error?.message });
  interceptDecisions(app, async (start, runtime) => {
    const replayed = await runtime.execute(start, CONTROLS);
    // Another worker makes the decision, or the leader rejects the first of two.
    for (let repetitions = random.pick([0, 2, 1, 1, 1, 1, 1, 1, 1, 1]); repetitions > 0; repetitions--) {
      const whole: History = { ...(start.workflow as History), cursor: `${++counts.decisions}` };
      const changes = random.below(2) ? retained?.changesTo(whole) : undefined;
      const history = changes ? { ...changes, base: retained?.cursor } : whole;
      const callsBefore = calls;
      const outcome = await live.run(runtime, copyOf({ ...start, workflow: history }), CONTROLS);
      if (calls === callsBefore) counts.resumptions++;
      retained = outcome.decision && "wait" in outcome.decision ? new MergedHistory(whole) : undefined;
      if (!isDeepStrictEqual(essenceOf(outcome), essenceOf(replayed))) mismatch ??= [outcome, replayed];
    }
    return replayed;
  });

  const tasks = app.testing({ eager: false });
  const handle = await workflow.submit();
  for (let round = 0; round < 60 && (await handle.status()).state.match(/queued|running/); round++) {
    for (let events = random.pick([0, 0, 1, 1, 2, 5]); events > 0; events--) {
      const sent = random.below(3)
        ? handle.send(random.pick(TOPICS), `${round}.${events}`)
        : handle.signal(`signal${random.below(SIGNALS)}`, "signal");
      // The wait for a signal may have timed out.
      await sent.catch(() => undefined);
    }
    await tasks.run({ advance: random.below(3) * 1000 });
  }
  await tasks.close();
  if (mismatch) assert.deepEqual(essenceOf(mismatch[0]), essenceOf(mismatch[1]), `seed ${seed} differs`);
  return counts;
}

it("makes the decisions of a replay, also after rejected decisions and those of other workers", async () => {
  let decisions = 0;
  let resumptions = 0;
  for (let seed = 1; seed <= PROGRAMS; seed++) {
    const counts = await compare(seed);
    decisions += counts.decisions;
    resumptions += counts.resumptions;
  }
  assert.ok(2 * resumptions > decisions, `only ${resumptions} of ${decisions} decisions resumed a function`);
});
