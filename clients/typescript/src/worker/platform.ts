// Checks whether this process can be a worker.

import { log } from "./log.js";

const NODE_MAJOR_MIN = 20;

/** Returns the name of the JavaScript runtime, unless it is supported. */
function unsupportedRuntime(): string | undefined {
  // Bun and Deno also report a version of Node.js.
  const { bun, deno, node } = process.versions;
  if (bun) return "Bun";
  if (deno) return "Deno";
  return parseInt(node) < NODE_MAJOR_MIN ? `Node.js ${node}` : undefined;
}

/**
 * Throws unless the runtime is Node.js. Without its hooks for promises and asynchronous resources, workflows
 * cannot be replayed, and an attempt could release its locks while its work continues.
 */
export function requireNode(command: string): void {
  const runtime = unsupportedRuntime();
  if (runtime) throw new Error(`${command} requires Node.js ${NODE_MAJOR_MIN} or later, not ${runtime}`);
}

/** Throws on Windows, which has neither process groups nor the signals that stop a worker. */
export function requireUnix(): void {
  if (process.platform === "win32") throw new Error("workers require Linux or macOS: use WSL or a container");
}

/** Orphaned processes become children of PID 1, and Node.js can reap only those that it has started. */
export function warnIfInit(): void {
  if (process.pid !== 1) return;
  log(
    "warning",
    "the worker is PID 1 and needs an init process, or orphaned subprocesses remain as zombies: " +
      "use docker run --init, init: true in Compose, or tini",
  );
}
