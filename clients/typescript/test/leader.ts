// Lets test mode play the leader for code that needs the decisions of a handler process.

import type { App } from "taskd-worker";

import type { Controls } from "../dist/execute.js";
import type { Outcome, Start } from "../dist/protocol.js";
import type { Runtime } from "../dist/runtime.js";

const RUNTIME = Symbol.for("taskd-worker.runtime");

export const CONTROLS: Controls = { signal: new AbortController().signal, report() {} };

export function runtimeOf(app: App): Runtime {
  return (Reflect.get(app, RUNTIME) as () => Runtime).call(app);
}

/** Passes the decisions of the app's test mode to `decide`. Call it before `app.testing`. */
export function interceptDecisions(
  app: App,
  decide: (start: Start, runtime: Runtime) => Promise<Outcome>,
): void {
  const runtime = runtimeOf(app);
  const execute: Runtime["execute"] = (start, ...rest) =>
    start.workflow ? decide(copyOf(start), runtime) : runtime.execute(start, ...rest);
  Reflect.set(app, RUNTIME, () => ({ ...runtime, execute }));
}

/** Returns a value as another process would receive it. */
export function copyOf<T>(value: T): T {
  return JSON.parse(JSON.stringify(value)) as T;
}
