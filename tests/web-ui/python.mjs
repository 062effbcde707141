// Runs Python programs for the node in TASKD_PAGE. TASKD_PYTHON is an interpreter with the packages of
// `examples/chat`.
import { spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout as pause } from "node:timers/promises";
import { fileURLToPath } from "node:url";

const { PATH, TASKD_PAGE, TASKD_PYTHON } = process.env;
const SDK = fileURLToPath(new URL("../../clients/python/src", import.meta.url));

/** The time limit for anything that includes the start of an interpreter, in milliseconds. */
export const START_WITHIN_MS = 90_000;

/** True if there are a node and an interpreter. */
export const hasPython = Boolean(TASKD_PAGE && TASKD_PYTHON);

/** A Python program and the processes that it starts. */
export class Program {
  #child;
  #exited;
  #output = "";

  /** Starts the interpreter in the directory `cwd`, with the additional variables `env`. */
  constructor(args, cwd, env = {}) {
    const TASKD_URL = new URL(TASKD_PAGE).origin;
    const variables = { PATH, TASKD_URL, PYTHONPATH: SDK, PYTHONUNBUFFERED: "1", ...env };
    this.#child = spawn(TASKD_PYTHON, args, { cwd, env: variables, detached: true });
    this.#exited = once(this.#child, "exit");
    for (const pipe of [this.#child.stdout, this.#child.stderr]) {
      pipe.setEncoding("utf8").on("data", (text) => (this.#output = (this.#output + text).slice(-20_000)));
    }
    process.once("exit", () => this.#signal());
  }

  /** Waits until the program has printed the URL on which it listens, and returns it. */
  url() {
    return until(
      () => /http:\/\/127\.0\.0\.1:\d+(\/v1)?(?=\s)/.exec(this.#output)?.[0],
      () => `the program printed no URL:\n${this.#output}`,
    );
  }

  /** Kills the process group. */
  async kill() {
    this.#signal();
    await this.#exited;
  }

  #signal() {
    if (this.#child.exitCode === null && this.#child.signalCode === null) {
      process.kill(-this.#child.pid, "SIGKILL");
    }
  }
}

/** Returns the first truthy result of `check`. `describe` returns the message for a timeout. */
export async function until(check, describe) {
  for (const deadline = Date.now() + START_WITHIN_MS; Date.now() < deadline; await pause(50)) {
    const result = await check();
    if (result) return result;
  }
  throw new Error(describe());
}
