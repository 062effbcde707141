// Tasks with queues, headers, snoozes, logs and callbacks. `features.py` defines the same tasks.

import console from "node:console";
import { appendFileSync } from "node:fs";
import process from "node:process";

import { context, Snooze } from "taskd-worker";

import { die, hang } from "./hazards.mjs";
import { countCall, finish, record } from "./recording.mjs";

async function doomed(how) {
  if (how === "crash-then-hang") how = countCall() <= 3 ? "crash" : "hang";
  if (how === "crash") die();
  if (how === "hang") await hang();
  if (how === "raise") throw new Error("no stock");
}

function report({ id, state, args, headers, error }) {
  appendFileSync(`failure-${id}`, `${JSON.stringify({ state, args, headers, message: error.message })}\n`);
}

function chatter(how, lines) {
  for (let number = 0; number < lines; number++) console.warn("%s line %d ä", how, number);
  return doomed(how);
}

/** Snoozes several times, fails once, and then succeeds. */
function snooze(times, duration) {
  record("start");
  const call = countCall();
  if (call <= times) throw new Snooze(duration);
  if (call === times + 1) throw new Error("try again");
  return finish(0);
}

function headers() {
  return context().headers;
}

function setHeaders(kind, headers) {
  if (/\.(headers|doomed)$/.test(kind)) Object.assign(headers, { sdk: "typescript", tenant: { name: "ä", ids: [1, null] } });
}

export function defineFeatures(app) {
  const tasks = {};
  for (const handler of [doomed, chatter, snooze, headers]) tasks[handler.name] = app.task(handler.name, handler);
  for (const queue of ["mail", "reports"]) tasks[queue] = app.task(queue, { queue }, () => context().kind);
  tasks.doomed.onFailure(report);
  app.onSubmit(setHeaders);
  if (process.env.SUITE_TIME_ZONE) {
    app.schedule("billing", "0 0 29 2 *", tasks.mail.step(), { tz: process.env.SUITE_TIME_ZONE });
    app.schedule("cleanup", "0 0 29 2 *", tasks.mail.step());
  }
  return tasks;
}
