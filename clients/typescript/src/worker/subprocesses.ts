// Finds the subprocesses that a handler has left in its process group, without blocking the supervisor.

import { execFile } from "node:child_process";
import { readdir, readFile } from "node:fs/promises";
import { promisify } from "node:util";

/** The unit of start times in /proc. */
const TICK_MS = 10;
const PGREP_TIMEOUT_MS = 1000;

/**
 * Returns true if the process group has a live member besides its leader, or if that cannot be determined.
 * On Linux, members that started before `since`, a time on the lease clock, are ignored.
 */
export async function hasSubprocesses(leader: number, since: number): Promise<boolean> {
  try {
    if (process.platform === "linux") return await searchProc(leader, Math.round(since / TICK_MS));
    const { stdout } = await promisify(execFile)("pgrep", ["-g", String(leader)], {
      timeout: PGREP_TIMEOUT_MS,
    });
    return stdout.trim() !== String(leader);
  } catch {
    return true;
  }
}

async function searchProc(leader: number, sinceTicks: number): Promise<boolean> {
  const seen = new Set([String(leader)]);
  // The second pass finds the child of a member that forked and exited during the first.
  for (let pass = 0; pass < 2; pass++) {
    const pids = (await readdir("/proc")).filter((name) => /^\d+$/.test(name) && !seen.has(name));
    for (const pid of pids) seen.add(pid);
    // Batches bound the number of open files.
    while (pids.length > 0) {
      const found = await Promise.all(pids.splice(-32).map((pid) => isMember(pid, leader, sinceTicks)));
      if (found.includes(true)) return true;
    }
  }
  return false;
}

async function isMember(pid: string, leader: number, sinceTicks: number): Promise<boolean> {
  const stat = await readFile(`/proc/${pid}/stat`, "latin1").catch((error: NodeJS.ErrnoException) => {
    // The process has exited, or belongs to another user.
    if (["ENOENT", "ESRCH", "EACCES", "EPERM"].includes(error.code ?? "")) return "";
    throw error;
  });
  // The fields from the third on. The command name before them can contain spaces and parentheses.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  const [state, group, startTicks] = [fields[0], Number(fields[2]), Number(fields[19])];
  // Some sandboxes report every start time as 0.
  return group === leader && state !== "Z" && (startTicks === 0 || startTicks >= sinceTicks);
}
