// The command `taskd-worker relay`. No worker supervises it, so it reports a failed start itself.

import { spawnSync } from "node:child_process";
import { fileURLToPath } from "node:url";

import { publicMessageOf } from "../errors.js";
import { shorten } from "../json.js";
import * as sql from "../outbox/sql.js";
import { preload } from "./load.js";
import { relay } from "./outbox-commands.js";
import { CAUSE_BYTES_MAX } from "./relaying.js";

/** Allows for the start of a process, and for its request. */
const REPORT_MS_MAX = 3 * sql.number("request_ms");

/** Relays until `signal` is aborted. If the process exits before it has loaded the app, reports the cause. */
export async function standaloneRelay(
  target: string,
  imports: string[],
  name: string,
  signal: AbortSignal,
): Promise<void> {
  let cause: string | undefined;
  const record = (error: unknown): void => {
    cause = shorten(publicMessageOf(error), CAUSE_BYTES_MAX);
  };
  // The app can also call `process.exit`. This process can then send no request, so another one does.
  const report = (code: number): void => {
    const script = fileURLToPath(new URL("./relay-failure.js", import.meta.url));
    spawnSync(process.execPath, [script, target, name], {
      input: `the outbox relay cannot start: ${cause ?? `the app exited with code ${code}`}`,
      stdio: ["pipe", "ignore", "inherit"],
      timeout: REPORT_MS_MAX,
    });
  };
  // An import cannot be cancelled, and may never finish.
  const quit = (): never => process.off("exit", report).exit(0);
  const onLoaded = (): void => {
    process.off("exit", report);
    signal.removeEventListener("abort", quit);
  };
  process.on("uncaughtExceptionMonitor", record).on("exit", report);
  signal.addEventListener("abort", quit);
  try {
    await preload(imports);
    await relay(target, name, signal, undefined, onLoaded);
  } catch (error) {
    record(error);
    throw error;
  }
}
