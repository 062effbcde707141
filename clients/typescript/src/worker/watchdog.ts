// A thread of each handler process that keeps working while a handler blocks the event loop. It kills the process group if the
// supervisor dies, or if the supervisor is frozen and does not enforce the lease itself.

import { Socket } from "node:net";
import { parentPort, workerData } from "node:worker_threads";

import { Activity, type Snapshot } from "./activity.js";
import { FD, PROBE, readMessages, type WatchdogCommand } from "./messages.js";
import { killGroup, LEASE_CHECK_MS, leaseClockMs } from "./system.js";

const activity = new Activity(workerData as SharedArrayBuffer);
let timer: NodeJS.Timeout | undefined;

function die(): void {
  killGroup(process.pid);
}

function enforce(deadline: number | null): void {
  clearTimeout(timer);
  if (deadline === null) return;
  const leftMs = deadline - leaseClockMs();
  // The short delay lets a renewal that is already in the pipe take effect.
  if (leftMs <= 0) timer = setTimeout(die, 1);
  else timer = setTimeout(enforce, Math.min(leftMs, LEASE_CHECK_MS), deadline);
}

/** Interrupts the JavaScript code that blocks the main thread. The session opens no port. */
async function identify(): Promise<void> {
  const session = new (await import("node:inspector")).Session();
  session.connectToMainThread();
  session.post("Runtime.evaluate", { expression: `globalThis[Symbol.for("${PROBE}")]()` }, () =>
    session.disconnect(),
  );
}

const lifeline = new Socket({ fd: FD.lifeline, readable: true, writable: true });
lifeline.on("error", die).on("close", die);
readMessages<WatchdogCommand>(lifeline, (command) => {
  if (typeof command !== "string") return enforce(command);
  const last = command === "close" ? activity.close() : undefined;
  lifeline.write(`${JSON.stringify({ running: activity.running, last } satisfies Snapshot)}\n`);
  // Node.js can be built without the inspector. The supervisor does not depend on a response.
  if (command === "identify") identify().catch(() => undefined);
});
parentPort?.postMessage("ready");
