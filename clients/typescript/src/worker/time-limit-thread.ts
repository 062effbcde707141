// The thread that enforces the limit of `exitAfter`.

import { closeSync, writeSync } from "node:fs";
import { parentPort } from "node:worker_threads";

import type { Limit } from "./time-limit.js";

const STDERR = 2;
const GRACE_MS = 10_000;

let timer: NodeJS.Timeout | undefined;

async function expire({ message, code }: Limit): Promise<void> {
  // The inspector cannot interrupt a native call, and Node.js can be built without it.
  setTimeout(() => process.kill(process.pid, "SIGKILL"), GRACE_MS);
  writeSync(STDERR, `${message}\n`);
  // Node.js would report that it waits for a debugger.
  closeSync(STDERR);
  // Only the main thread can set the exit code. The session opens no port.
  const session = new (await import("node:inspector")).Session();
  session.connectToMainThread();
  session.post("Runtime.evaluate", { expression: `process.exit(${code})` });
  session.disconnect();
}

parentPort?.on("message", (limit: Limit | null) => {
  clearTimeout(timer);
  if (limit) timer = setTimeout(() => expire(limit).catch(() => undefined), limit.ms);
});
