// A thread of each handler process that keeps working while a handler blocks the event loop. It kills the process group if the
// supervisor dies, or if the supervisor is frozen and does not enforce the lease itself.

import { Socket } from "node:net";
import { parentPort } from "node:worker_threads";

import { FD, PROBE, type Probe, readMessages, type WatchdogCommand } from "./messages.js";
import { killGroup, LEASE_CHECK_MS, leaseClockMs } from "./system.js";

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
async function probe(request: Probe): Promise<void> {
  const session = new (await import("node:inspector")).Session();
  session.connectToMainThread();
  session.post("Runtime.evaluate", { expression: `globalThis[Symbol.for("${PROBE}")]("${request}")` }, () =>
    session.disconnect(),
  );
}

const lifeline = new Socket({ fd: FD.lifeline, readable: true, writable: false });
lifeline.on("error", die).on("close", die);
readMessages<WatchdogCommand>(lifeline, (command) => {
  // Node.js can be built without the inspector. The supervisor does not depend on a response.
  if (typeof command === "string") probe(command).catch(() => undefined);
  else enforce(command);
});
parentPort?.postMessage("ready");
