// Watches the source files of a project for `taskd-worker dev`. Polling also works in the shared directories of containers.

import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";

import { log } from "./log.js";

const POLL_MS = 300;
/** Bounds the cost of a scan in a directory that is not a project, such as a home directory. */
const ENTRIES_MAX = 20_000;
const SOURCE = /\.([cm]?[jt]s|[jt]sx)$/;

interface Snapshot {
  /** The modification time and the size of each file. */
  versions: Map<string, string>;
  isComplete: boolean;
}

export class Sources {
  #loaded: Snapshot;

  private constructor(loaded: Snapshot) {
    this.#loaded = loaded;
  }

  /** Records the current state of the working directory. */
  static async read(): Promise<Sources> {
    const snapshot = await scan();
    if (!snapshot.isComplete)
      log(
        "warning",
        `the directory has more than ${ENTRIES_MAX} files: some changes will not reload the app`,
      );
    return new Sources(snapshot);
  }

  /** Calls `onChange` with one of the changed files, once the changes have paused. Resolves when `signal` is aborted. */
  async watch(signal: AbortSignal, onChange: (file: string) => void): Promise<void> {
    let previous = this.#loaded;
    while (await sleep(POLL_MS, true, { signal }).catch(() => false)) {
      const current = await scan();
      const changed = firstChange(this.#loaded, current);
      if (changed && !firstChange(previous, current) && !signal.aborted) {
        this.#loaded = current;
        onChange(changed);
      }
      previous = current;
    }
  }
}

function firstChange(before: Snapshot, after: Snapshot): string | undefined {
  return [...after.versions.keys(), ...before.versions.keys()].find((file) => {
    const old = before.versions.get(file);
    const current = after.versions.get(file);
    // Other files can move a source across the limit.
    return old !== current && (after.isComplete || (old !== undefined && current !== undefined));
  });
}

/** Finds the sources below the working directory, nearest first. */
async function scan(): Promise<Snapshot> {
  const versions = new Map<string, string>();
  const directories = ["."];
  let count = 0;
  for (const directory of directories) {
    for (const entry of await readdir(directory, { withFileTypes: true }).catch(() => [])) {
      if (entry.name.startsWith(".") || entry.name === "node_modules") continue;
      if (++count > ENTRIES_MAX) return { versions, isComplete: false };
      const path = join(directory, entry.name);
      if (entry.isDirectory()) {
        directories.push(path);
      } else if (SOURCE.test(entry.name)) {
        const status = await stat(path).catch(() => undefined);
        if (status) versions.set(path, `${status.mtimeMs} ${status.size}`);
      }
    }
  }
  return { versions, isComplete: true };
}
