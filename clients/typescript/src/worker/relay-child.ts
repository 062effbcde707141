// The entry point of a worker's relay process.

import { Socket } from "node:net";

import { type Level, setLevel } from "./log.js";
import { relay } from "./outbox-commands.js";
import { STOP_MS } from "./relaying.js";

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

await relay(target, name, stop.signal, devUrl);
// The application's timers and connections must not delay the exit.
process.exit(0);
