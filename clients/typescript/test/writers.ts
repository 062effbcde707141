// An app whose handlers write and print in all the ways that output.test.ts checks.

import { Writable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";

import { pino } from "pino";
import { App, context } from "taskd-worker";
import winston from "winston";

export const app = new App("writers", { edition: process.env.WRITERS_EDITION === "0.6" ? "0.6" : "0.7" });

const records = pino({ base: null, timestamp: false });
/** Its slow transport makes the logger queue records. */
const queued = winston.createLogger({
  format: winston.format.printf(({ message }) => String(message)),
  transports: [
    new winston.transports.Console(),
    Object.assign(new Writable({ objectMode: true, write: (_, __, done) => setImmediate(done) }), {
      log: () => undefined,
    }),
  ],
});

app.task("mixed", async (name: string) => {
  const { write } = context();
  const bytes = Buffer.from(`${name}€`);
  write(`${name}\ud83d`);
  process.stdout.write(bytes.subarray(0, -1));
  await sleep(5);
  write("\ude00\ud83d");
  process.stdout.write(bytes.subarray(-1));
  process.stderr.write("0a", "hex");
  console.log(`\x1b[31m${name}\x1b[0m`);
  records.info(name);
  for (let count = 0; count < 100; count++) queued.info(name);
  while (queued.readableLength + queued.writableLength > 0) await sleep(5);
  setTimeout(() => write("late"), 0);
});

app.task("fail", (how: string) => {
  context().write("last token");
  process.stdout.write("last line");
  if (how === "throw") throw new RangeError("thrown");
  if (how === "kill") process.kill(process.pid, "SIGKILL");
  if (how === "block") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  setImmediate(() => {
    throw new RangeError("uncaught");
  });
  return sleep(60_000);
});

app.task("large", () => context().write(`${"😀".repeat(1024 * 1024)}.`));
app.task("silent", () => undefined);
app.workflow("decide", () => {
  console.log("deciding");
  context().write("text");
});
