// Calls kinds of the Rust worker. `calling_rust.py` defines the same task and workflow.

import process from "node:process";

import { App, chain, TaskFailed } from "taskd-worker";

// No TypeScript worker runs this app, so its functions only declare the kinds.
const rust = new App("rust", { requestTimeout: "60s" });
const resize = rust.task("resize", () => {});
const sum = rust.task("sum", () => {});
const reject = rust.task("reject", () => {});

async function conventions() {
  return {
    positional: await (await resize.submit("v1", 2)).result(),
    object: await (await resize.submit({ volume: "v1", gib: 2 })).result(),
    chain: await (await chain(resize.step({ volume: "v1", gib: 2 }), resize.pipe()).submit()).result(),
  };
}

async function grow(flow) {
  const resized = await flow.run("resize", resize.step({ volume: "v1", gib: 2 }));
  const results = { resized, total: await flow.run("sum", sum.step([resized.gib, 3])) };
  try {
    await flow.run("reject", reject.step("no space"));
  } catch (error) {
    if (!(error instanceof TaskFailed)) throw error;
    results.error = error.message;
  }
  return results;
}

export function define(name) {
  const app = new App(name, { requestTimeout: "60s" });
  const tasks = { conventions: app.task("conventions", conventions), grow: app.workflow("grow", grow) };
  return { app, tasks };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
