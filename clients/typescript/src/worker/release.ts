// Follows a deployment that replaces the working directory, or switches a symbolic link such as `current`.

import { existsSync, lstatSync, realpathSync } from "node:fs";
import { dirname, join, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";

import { messageOf } from "../errors.js";
import { log } from "./log.js";

const SCRIPTS = dirname(fileURLToPath(import.meta.url));

/** The directory of the SDK's scripts in the current release. That of an older release may be deleted. */
let scripts = SCRIPTS;

/** Returns the path of a script that a new process runs. */
export function scriptPath(name: string): string {
  return join(scripts, name);
}

/**
 * Remembers the links through which the worker was started. The kernel keeps only the real working directory, and
 * systemd does not set `PWD`. The links are therefore also taken from the paths in the command.
 */
export class Release {
  readonly #directory = process.cwd();
  /** The links by their original targets. */
  readonly #links = new Map<string, string>();

  constructor(target: string, execArgv: string[]) {
    const options = execArgv.map((option) => option.replace(/^--[\w-]+=/, ""));
    for (const name of [process.env.PWD, target, process.argv[1], ...options]) {
      for (const link of name ? ancestry(resolve(name)) : []) {
        const real = targetOf(link);
        if (real && !this.#links.has(real)) this.#links.set(real, link);
      }
    }
  }

  /**
   * Makes new processes use the directory and the SDK to which the original paths lead now. Returns false if the
   * directory is missing or inaccessible.
   */
  enter(): boolean {
    try {
      changeDirectory(this.#follow(this.#directory) ?? this.#directory);
      const next = this.#follow(SCRIPTS);
      if (next && existsSync(next)) scripts = next;
      return true;
    } catch (error) {
      log("error", `cannot enter the new release: ${messageOf(error)}`);
      return false;
    }
  }

  /** Returns the path that now corresponds to an original one, unless no link has led to it. */
  #follow(path: string): string | undefined {
    for (const target of ancestry(path)) {
      const link = this.#links.get(target);
      if (link) return join(realpathSync(link), relative(target, path));
    }
    return undefined;
  }
}

function changeDirectory(directory: string): void {
  try {
    process.chdir(directory);
  } catch (error) {
    // The worker may have inherited a directory that its user cannot enter.
    if ((error as NodeJS.ErrnoException).code !== "EACCES" || workingDirectory() !== directory) throw error;
  }
}

/** Returns nothing if the directory has been deleted. `process.cwd` would return a cached path. */
function workingDirectory(): string | undefined {
  try {
    return realpathSync.native(".");
  } catch {
    return undefined;
  }
}

/** Returns a path and its ancestors, nearest first. */
function ancestry(path: string): string[] {
  return dirname(path) === path ? [path] : [path, ...ancestry(dirname(path))];
}

function targetOf(path: string): string | undefined {
  try {
    return lstatSync(path).isSymbolicLink() ? realpathSync(path) : undefined;
  } catch {
    return undefined;
  }
}
