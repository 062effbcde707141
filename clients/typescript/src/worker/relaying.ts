// Runs the relay of an app's outbox in a process of its own, so that it shares no failure with handlers.

import { type ChildProcess, spawn } from "node:child_process";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import * as sql from "../outbox/sql.js";
import { backoffMs } from "../time.js";
import { level, log } from "./log.js";
import type { WorkerOptions } from "./supervisor.js";

const RESTART_MS_MIN = sql.number("restart_min_ms");
const RESTART_MS_MAX = sql.number("restart_max_ms");
export const STOP_MS = sql.number("stop_ms");

/** Keeps a relay process running until `signal` is aborted. Resolves when it has exited. */
export async function superviseRelay(options: WorkerOptions, signal: AbortSignal): Promise<void> {
  const { execArgv, target, name, devUrl = "" } = options;
  const script = fileURLToPath(new URL("./relay-child.js", import.meta.url));
  for (let failures = 1; !signal.aborted; failures++) {
    const started = performance.now();
    const child = spawn(process.execPath, [...execArgv, script, target, name, level(), devUrl], {
      detached: true,
      stdio: ["ignore", "inherit", "inherit", "pipe"],
    });
    const cause = await exitOf(child, signal);
    if (signal.aborted) return;
    if (performance.now() - started > RESTART_MS_MAX) failures = 1;
    const delayMs = backoffMs(failures, RESTART_MS_MIN, RESTART_MS_MAX);
    if (child.exitCode !== 0)
      log("error", `the outbox relay ${cause}; restarting it in ${Math.round(delayMs)} ms`);
    await sleep(delayMs, undefined, { signal }).catch(() => undefined);
  }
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
