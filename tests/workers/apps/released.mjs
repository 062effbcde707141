// The task `work` of `handlers.mjs`, written for the SDK of release 0.4. `released.py` is equivalent.

import process from "node:process";
import { setTimeout } from "node:timers/promises";

import { App, context } from "taskd-worker";

import { beats, countCall, finish, record } from "./recording.mjs";

async function work(number, ms, failures) {
  const call = failures > 0 ? countCall() : 0;
  for (const pause of beats(ms, call)) {
    await setTimeout(pause);
    if (context().signal.aborted) return record("stop");
  }
  if (call > 0 && call <= failures) throw new Error("try again");
  return finish(number);
}

export function define(name) {
  const app = new App(name, { requestTimeout: "60s" });
  return { app, tasks: { work: app.task("work", work) } };
}

export const { app } = define(process.env.SUITE_APP);
