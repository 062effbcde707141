// The entry point of a worker's relay process.

import { writeSync } from "node:fs";
import { Socket } from "node:net";

import { publicMessageOf } from "../errors.js";
import { shorten } from "../json.js";
import { type Level, setLevel } from "./log.js";
import { relay } from "./outbox-commands.js";
import { CAUSE_BYTES_MAX, LOADED, STOP_MS } from "./relaying.js";

const [, , target = "", name = "", level, devUrl] = process.argv;
setLevel(level as Level);
process.stderr.on("error", () => undefined);

const stop = new AbortController();
for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => stop.abort());
process.on("SIGHUP", () => undefined);
new Socket({ fd: 3, readable: true, writable: false })
  .on("error", () => undefined)
  .on("close", () => {
    stop.abort();
    setTimeout(() => process.exit(0), STOP_MS);
  })
  .resume();

function notify(text: string): void {
  try {
    writeSync(3, text);
  } catch {
    // The supervisor has closed the pipe.
  }
}

process.on("uncaughtExceptionMonitor", (error) => {
  if (process.listenerCount("uncaughtException") > 0) return;
  notify(shorten(publicMessageOf(error), CAUSE_BYTES_MAX));
});

await relay(target, name, stop.signal, devUrl, () => notify(LOADED));
// The application's timers and connections must not delay the exit.
process.exit(0);
