// A workflow that runs the programs of `harness/programs.py`. `interpreter.py` is its counterpart.
// An app whose name contains `parked` has edition 0.7.

import process from "node:process";

import { App, MessageTimeout, SignalTimeout, TaskFailed } from "taskd-worker";

/** A result of this size makes a history long enough to be cached. */
const BALLAST_BYTES = 20_000;

/** The share of the decisions that fail after the function has made them. */
const REJECTED = Number(process.env.SUITE_REJECTED ?? "0");

/** Returns a result or the name of its error. Modifies an array, which must not affect other replays. */
async function traced(promise) {
  try {
    const value = await promise;
    if (Array.isArray(value)) value.push("modified");
    return value ?? null;
  } catch (error) {
    if (![MessageTimeout, SignalTimeout, TaskFailed].some((type) => error instanceof type)) throw error;
    return error.name;
  }
}

export function define(name) {
  const app = new App(name, { edition: name.includes("parked") ? "0.7" : "0.5", requestTimeout: "60s" });

  app.aroundTask(async (context, next) => {
    const result = await next();
    if (context.step?.name === "" && Math.random() < REJECTED) throw new Error("this decision is rejected");
    return result;
  });

  const echo = app.task("echo", (value) => {
    if (value === null) throw new RangeError("there is no value");
    return value;
  });

  const child = app.workflow("child", (flow, value) => flow.run("echo", echo.step(value)));

  function start(flow, kind, name, argument) {
    if (kind === "receive") return flow.startReceive(name, argument);
    if (kind === "signal") return flow.startSignal(name, { timeout: argument ?? undefined });
    if (kind === "sleep") return flow.startSleep(name, "1ms");
    return flow.start(name, (kind === "child" ? child : echo).step(argument));
  }

  const interpret = app.workflow("interpret", async (flow, operations, trace) => {
    const started = {};
    const actions = {
      round(name) {
        flow.publish(name, true);
        return flow.signal(name);
      },
      ballast: () => flow.run("ballast", echo.step("x".repeat(BALLAST_BYTES))),
      start: (kind, name, argument) => (started[name] = start(flow, kind, name, argument)),
      first: async (names) => trace.push((await flow.first(names.map((name) => started[name]))).name),
      result: async (name) => trace.push(await traced(started[name].result())),
      wait: (name) => flow.first([started[name]]),
      poll: async (name, topic) => trace.push(await traced(flow.receive(name, topic, { timeout: 0 }))),
      publish: () => flow.publish("latest", trace.slice(-2)),
    };
    let now = flow.now();
    for (const [position, [action, ...args]] of operations.entries()) {
      if (action === "restart") return flow.restart(operations.slice(position + 1), trace);
      await actions[action](...args);
      if (flow.now() < now) trace.push("the time has decreased");
      now = flow.now();
    }
    return trace;
  });

  return { app, interpret };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
