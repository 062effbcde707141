// The JavaScript handlers of the worker suites. `handlers.py` defines the same tasks.

import { performance } from "node:perf_hooks";
import process from "node:process";
import { setTimeout } from "node:timers/promises";

import { App, context, Fail, Retry } from "taskd-worker";

import { defineFeatures } from "./features.mjs";
import * as hazards from "./hazards.mjs";
import { beats, countCall, finish, record } from "./recording.mjs";

class CardDeclined extends Error {}

function blockFor(ms) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

function authorize(message) {
  throw new CardDeclined(message);
}

const handlers = {
  ...hazards,

  /** Checks for cancellation. */
  async work(number, ms, failures = 0) {
    const call = failures > 0 ? countCall() : 0;
    for (const pause of beats(ms, call)) {
      await setTimeout(pause);
      if (context().signal.aborted) return record("stop");
    }
    if (call > 0 && call <= failures) throw new CardDeclined("try again");
    return finish(number);
  },

  /** Is interrupted by a cancellation. */
  async sleep(number, ms) {
    try {
      for (const pause of beats(ms)) await setTimeout(pause, undefined, { signal: context().signal });
    } catch (error) {
      record("stop");
      throw error;
    }
    return finish(number);
  },

  /** Blocks the event loop. */
  block(number, ms) {
    for (const pause of beats(ms)) blockFor(pause);
    return finish(number);
  },

  spin(number, ms) {
    for (const pause of beats(ms)) {
      const until = performance.now() + pause;
      while (performance.now() < until);
    }
    return finish(number);
  },

  /** Blocks in native code. */
  freeze() {
    record("start");
    blockFor(Infinity);
  },

  crash() {
    record("start");
    if (countCall() === 1) process.kill(process.pid, "SIGKILL");
    return finish(0);
  },

  echo: (...args) => args,
  add: async (first, second) => first + second,
  repeat: (text, count) => text.repeat(count),
  nothing: () => undefined,

  describe() {
    const { id, kind, attempt, retriesLeft, token, traceparent } = context();
    return [id, kind, attempt, retriesLeft, token, traceparent ?? null];
  },

  describe_step(...args) {
    const { step, origin, nominalTime, inputs } = context();
    return {
      args,
      step: step ? [step.run, step.job, step.name, step.index ?? null] : null,
      origin: origin ? [origin.schedule, origin.tick.getTime(), origin.triggered] : null,
      nominal: nominalTime ? [nominalTime.date, nominalTime.localTime, nominalTime.zone] : null,
      inputs: inputs.map(({ state, result, error }) => [state, result, error?.type ?? null]),
    };
  },

  postpone(after) {
    record("start");
    if (countCall() === 1) throw new Retry("the bank is busy", { after });
    return finish(0);
  },

  reject(message) {
    throw new Fail(message);
  },

  charge(text, count) {
    authorize(text.repeat(count));
  },

  /** Call 1 saves a checkpoint and is killed, call 2 extends it and fails, and call 3 returns it. */
  async resume() {
    const [attempt, call] = [context(), countCall()];
    record("start");
    if (call === 1) {
      attempt.saveCheckpoint({ rows: [1] });
      attempt.progress(40, "row 1 of ä");
      await setTimeout(600_000);
    }
    if (call === 2) {
      attempt.saveCheckpoint({ rows: [...attempt.checkpoint.rows, 2] });
      throw new CardDeclined("try again");
    }
    return attempt.checkpoint;
  },

  /** Calls a task of another app. */
  async relay(name, task, args) {
    const handle = await define(name).tasks[task].submit(...args);
    return handle.result();
  },
};

export function define(name) {
  const app = new App(name, { requestTimeout: "60s", ...(process.env.SUITE_CAPTURE_LOGS && { captureLogs: true }) });
  const tasks = Object.fromEntries(Object.entries(handlers).map(([task, handler]) => [task, app.task(task, handler)]));
  return { app, tasks: { ...tasks, ...defineFeatures(app) } };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
