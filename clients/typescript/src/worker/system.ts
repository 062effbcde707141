import { uptime } from "node:os";

/** Timers stand still during a suspension, so a deadline on `leaseClockMs` is checked at least this often. */
export const LEASE_CHECK_MS = 250;

/** Reads a clock that includes suspension and is the same in all processes. Its resolution is 10 ms on Linux. */
export function leaseClockMs(): number {
  // On macOS, uptime follows the wall clock, but hrtime includes suspension.
  return process.platform === "linux" ? uptime() * 1000 : Number(process.hrtime.bigint() / 1_000_000n);
}

/** Kills a handler process and the processes that it has started. */
export function killGroup(leader: number): void {
  try {
    process.kill(-leader, "SIGKILL");
  } catch {
    // The group has no processes left.
  }
}
