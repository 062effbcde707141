// A thread of each handler process that keeps working while a handler blocks the event loop. It kills the process group if the
// supervisor dies, or if the supervisor is frozen and does not enforce the lease itself.

import { Socket } from "node:net";
import { parentPort } from "node:worker_threads";

import { FD, readMessages } from "./messages.js";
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

const lifeline = new Socket({ fd: FD.lifeline, readable: true, writable: false });
lifeline.on("error", die).on("close", die);
readMessages(lifeline, enforce);
parentPort?.postMessage("ready");
