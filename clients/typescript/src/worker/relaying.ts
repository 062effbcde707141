// Runs the relay of an app's outbox in a process of its own, so that it shares no failure with handlers.

import { type ChildProcess, spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";

import * as sql from "../outbox/sql.js";
import { backoffMs } from "../time.js";
import { level, log } from "./log.js";
import { scriptPath } from "./release.js";
import type { WorkerOptions } from "./supervisor.js";

const RESTART_MS_MIN = sql.number("restart_min_ms");
const RESTART_MS_MAX = sql.number("restart_max_ms");
export const STOP_MS = sql.number("stop_ms");

/** A relay process writes this to its pipe when it has loaded the app. Other text is its fatal error. */
export const LOADED = "\0";
/** Leaves room for the rest of a problem's message. */
export const CAUSE_BYTES_MAX = 400;

/** Receives the reason why no relay is running, or `undefined` if there is none. */
type OnProblem = (problem: string | undefined) => void;

/** Keeps a relay process running until `signal` is aborted. Resolves when it has exited. */
export async function superviseRelay(
  options: WorkerOptions,
  signal: AbortSignal,
  onProblem: OnProblem,
): Promise<void> {
  const { execArgv, target, name, devUrl = "" } = options;
  const script = scriptPath("relay-child.js");
  for (let failures = 1; !signal.aborted; failures++) {
    const started = performance.now();
    const child = spawn(process.execPath, [...execArgv, script, target, name, level(), devUrl], {
      detached: true,
      stdio: ["ignore", "inherit", "inherit", "pipe"],
    });
    const finishWatch = watch(child, onProblem);
    const cause = (await exitOf(child, signal)) + finishWatch();
    if (signal.aborted) break;
    if (performance.now() - started > RESTART_MS_MAX) failures = 1;
    if (failures > 1) onProblem(`the outbox relay keeps failing: it ${cause}`);
    const delayMs = backoffMs(failures, RESTART_MS_MIN, RESTART_MS_MAX);
    if (child.exitCode !== 0)
      log("error", `the outbox relay ${cause}; restarting it in ${Math.round(delayMs)} ms`);
    await sleep(delayMs, undefined, { signal }).catch(() => undefined);
  }
  onProblem(undefined);
}

/**
 * Reports whether a process that has lasted for `RESTART_MS_MAX` has loaded the app. The returned function
 * ends the reports, and returns the process's fatal error as a suffix for a message.
 */
function watch(child: ChildProcess, onProblem: OnProblem): () => string {
  let isLoaded = false;
  let hasLasted = false;
  let error = "";
  const report = (): void => {
    if (hasLasted) onProblem(isLoaded ? undefined : "the outbox relay is stuck loading the app");
  };
  const timer = setTimeout(() => {
    hasLasted = true;
    report();
  }, RESTART_MS_MAX);
  child.stdio?.[3]?.on("data", (data: Buffer) => {
    isLoaded ||= data.includes(LOADED);
    error = (error + data.toString().replace(LOADED, "")).slice(0, CAUSE_BYTES_MAX);
    report();
  });
  return () => {
    clearTimeout(timer);
    return error && `: ${error}`;
  };
}

async function exitOf(child: ChildProcess, signal: AbortSignal): Promise<string> {
  let timer: NodeJS.Timeout | undefined;
  const stop = (): void => {
    // The process exits when this pipe is closed, which also happens if the supervisor dies.
    child.stdio[3]?.destroy();
    timer = setTimeout(() => child.kill("SIGKILL"), STOP_MS);
  };
  signal.addEventListener("abort", stop);
  child.stdio?.[3]?.on("error", () => undefined);
  const cause = await new Promise<string>((resolve) => {
    child.on("error", ({ message }) => resolve(`cannot be started: ${message}`));
    child.on("exit", (code, name) => resolve(name ? `was killed by ${name}` : `exited with code ${code}`));
  });
  signal.removeEventListener("abort", stop);
  clearTimeout(timer);
  child.stdio?.[3]?.destroy();
  return cause;
}
