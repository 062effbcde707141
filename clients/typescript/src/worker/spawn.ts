// Creates the operating system's process for a `HandlerProcess`.

import { type ChildProcess, spawn } from "node:child_process";

import { UPLOADS } from "./messages.js";
import { scriptPath } from "./release.js";

export interface ProcessOptions {
  /** `FILE` or `FILE:EXPORT`. */
  target: string;
  /** Options for Node.js, such as loaders. */
  execArgv: string[];
  killGraceMs: number;
  /** Also the time that the shutdown hooks of a retired process have. */
  shutdownTimeoutMs: number;
  /** The limits at which a process is replaced. */
  tasksMax: number;
  memoryBytesMax: number;
  /** The URL of the development node, if the worker must use it. */
  devUrl?: string;
}

export function spawnHandler({
  target,
  execArgv,
  memoryBytesMax,
  devUrl = "",
}: ProcessOptions): ChildProcess {
  const script = scriptPath("child.js");
  // `detached` creates a process group, which lets one signal reach the subprocesses of handlers.
  return spawn(process.execPath, [...execArgv, script, target, devUrl, String(memoryBytesMax), UPLOADS], {
    detached: true,
    stdio: ["ignore", "inherit", "inherit", "pipe", "pipe", "pipe"],
  });
}
