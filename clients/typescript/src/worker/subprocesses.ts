// Finds the subprocesses that a handler has left in its process group, without blocking the event loop.

import { execFile } from "node:child_process";
import { readdir, readFile } from "node:fs/promises";
import { promisify } from "node:util";

/** The unit of start times in /proc. */
const TICK_MS = 10;
const PS_TIMEOUT_MS = 1000;
export const SUBPROCESS_CHECK_MS = 100;

interface Member {
  pid: number;
  parent: number;
  /** 0 if it is unknown, as in some sandboxes. */
  startTicks: number;
}

/**
 * Returns true if the process group has a live member besides its leader, or if that cannot be determined.
 * On Linux, members that started before `since`, a time on the lease clock, are ignored.
 * If `children` is given, only those processes and orphans count.
 */
export async function hasSubprocesses(leader: number, since: number, children?: number[]): Promise<boolean> {
  try {
    const members = await (process.platform === "linux" ? searchProc(leader) : searchPs(leader));
    const group = new Set([leader, ...members.map(({ pid }) => pid)]);
    return members.some(({ pid, parent, startTicks }) => {
      if (children?.includes(pid)) return true;
      const isRecent = startTicks === 0 || startTicks >= Math.round(since / TICK_MS);
      return isRecent && !(children && group.has(parent));
    });
  } catch {
    return true;
  }
}

async function searchPs(leader: number): Promise<Member[]> {
  const { stdout } = await promisify(execFile)("ps", ["-A", "-o", "pid,ppid,pgid"], {
    timeout: PS_TIMEOUT_MS,
  });
  return stdout.split("\n").flatMap((line) => {
    const [pid = 0, parent = 0, group] = line.trim().split(/\s+/).map(Number);
    return group === leader && pid !== leader ? { pid, parent, startTicks: 0 } : [];
  });
}

async function searchProc(leader: number): Promise<Member[]> {
  const seen = new Set([String(leader)]);
  const members: Member[] = [];
  // The second pass finds the child of a member that forked and exited during the first.
  for (let pass = 0; pass < 2; pass++) {
    const pids = (await readdir("/proc")).filter((name) => /^\d+$/.test(name) && !seen.has(name));
    for (const pid of pids) seen.add(pid);
    // Batches bound the number of open files.
    while (pids.length > 0) {
      const found = await Promise.all(pids.splice(-32).map((pid) => readMember(pid, leader)));
      members.push(...found.filter((member) => member !== undefined));
    }
  }
  return members;
}

async function readMember(pid: string, leader: number): Promise<Member | undefined> {
  const stat = await readFile(`/proc/${pid}/stat`, "latin1").catch((error: NodeJS.ErrnoException) => {
    // The process has exited, or belongs to another user.
    if (["ENOENT", "ESRCH", "EACCES", "EPERM"].includes(error.code ?? "")) return "";
    throw error;
  });
  // The fields from the third on. The command name before them can contain spaces and parentheses.
  const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
  if (fields[0] === "Z" || Number(fields[2]) !== leader) return undefined;
  return { pid: Number(pid), parent: Number(fields[1]), startTicks: Number(fields[19]) };
}
