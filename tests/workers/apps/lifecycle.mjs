// Workflows that run the programs of `harness/lifecycles.py`. `lifecycle.py` is the counterpart.
// An app whose name ends with `.testing` is in test mode.

import process from "node:process";

import { App, Fail, TaskFailed } from "taskd-worker";

import { isReleased, mark } from "./marking.mjs";

const VERSION = Number(process.env.SUITE_VERSION ?? 1);

export function define(name) {
  const app = new App(name, { edition: VERSION > 1 ? "0.7" : "0.6", requestTimeout: "60s" });

  const act = app.task("act", async (scope, name, fails) => {
    await mark(scope.tag, name, { required: scope.version, worker: VERSION });
    if (fails && !isReleased(scope.tag)) throw new RangeError("the service is down");
  });
  const cancel = app.task("cancel", (id) => app.handle(id).cancel());
  const notify = app.task("notify", (id, signal) => app.handle(id).signal(signal));

  async function cancelAndSuspend(id) {
    await app.handle(id).cancel();
    throw new Error("this decision is never stored");
  }

  /** Resolves to `{ restart }` if an operation restarts, because that promise must not be awaited here. */
  async function apply(flow, scope, operations, laterRounds) {
    const actions = {
      step: (name) => flow.run(name, act.step(scope, name, false)),
      cleanup: (name, on, fails) => flow.cleanup(name, act.step(scope, name, fails), { on }),
      async finally(name, body) {
        try {
          return await apply(flow, scope, body, laterRounds);
        } finally {
          await actions.step(name);
        }
      },
      async child(name, kind, program, mode) {
        const child = flow.start(name, tasks[kind].step({ ...scope, parent: flow.id }, program));
        try {
          await (mode === "race" ? flow.first([child, flow.startSignal(`${name}-lingers`)]) : child.result());
        } catch (error) {
          if (!(mode === "catch" && error instanceof TaskFailed)) throw error;
        }
      },
      restart: () => scope.restarts && { restart: flow.restart(scope, laterRounds) },
      fail() {
        throw new Fail("the program fails");
      },
      async linger(name) {
        await flow.run(name, notify.step(scope.parent, name));
        await flow.signal("never");
      },
      async "cancel-in-step"(name) {
        await flow.run(name, cancel.step(scope.root));
        await flow.signal("never");
      },
      "cancel-in-decision": (name) => flow.value(name, () => cancelAndSuspend(scope.root)),
      "cancel-in-cleanup": (name) => flow.cleanup(name, cancel.step(scope.root)),
    };
    for (const [action, ...args] of operations) {
      const result = await actions[action](...args);
      if (result?.restart) return result;
    }
    return {};
  }

  /** The scope has the highest version among the workflow's ancestors and predecessors. */
  async function interpret(flow, scope, program) {
    if (scope.version > VERSION) void mark(scope.tag, "decision", { required: scope.version, worker: VERSION });
    scope = { root: flow.id, ...scope, version: Math.max(scope.version, flow.version) };
    for (const [number, operations] of program.entries()) {
      const { restart } = await apply(flow, scope, operations, program.slice(number + 1));
      if (restart) return restart;
    }
  }

  const tasks = {
    versioned: app.workflow("versioned", { version: VERSION }, interpret),
    unversioned: app.workflow("unversioned", interpret),
  };
  if (name.endsWith(".testing")) app.testing();
  return { app, tasks };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
