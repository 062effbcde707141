// Tasks that write the lines that `harness/output.py` expects. `output.py` defines and describes the same tasks.

import { Buffer } from "node:buffer";
import console from "node:console";
import { existsSync } from "node:fs";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

import { App, context } from "taskd-worker";

import { countCall, record } from "./recording.mjs";

const EDITION = (process.env.SUITE_EDITION ?? "0.7") || undefined;
const FLOOD_TEXT = `${"flood ä€😀".padEnd(1000, "x")}\n`;

function emit(number) {
  const line = `${context().id}.${context().attempt} ${number} ä€😀`;
  context().write(`${line}\n`);
  console.log("log", line);
}

async function recite(count, pauseMs, gate, failures) {
  record("start");
  for (let number = 0; number < count; number++) {
    emit(number);
    if (pauseMs) await sleep(pauseMs);
  }
  while (gate && !existsSync(gate)) await sleep(20);
  emit(count);
  if (countCall() <= failures) throw new Error("try again");
  return [[context().id, context().attempt, count + 1]];
}

function murmur() {
  console.log("log without a stream");
}

/** Never yields to the event loop. */
function flood(gate) {
  let size = 0;
  while (!existsSync(gate)) {
    for (let line = 0; line < 100; line++) {
      process.stdout.write(FLOOD_TEXT);
      context().write(FLOOD_TEXT);
    }
    size += 100 * Buffer.byteLength(FLOOD_TEXT);
  }
  return size;
}

export function define(name) {
  const app = new App(name, { edition: EDITION, requestTimeout: "60s" });
  const tasks = {};
  for (const handler of [recite, murmur, flood]) tasks[handler.name] = app.task(handler.name, handler);
  const part = tasks.recite.using({ retries: 10, retryBackoff: "50ms" });

  const chapter = app.workflow("chapter", async (flow, count, gate) => {
    const steps = ["left", "right"].map((side) => flow.start(side, part.step(count, 20, gate, 0)));
    return (await flow.all(steps)).flat();
  });
  tasks.story = app.workflow("story", async (flow, count, gate) => [
    ...(await flow.run("opening", part.step(2, 0, "", 0))),
    ...(await flow.run("chapter", chapter.step(count, gate))),
    ...(await flow.run("ending", part.step(2, 0, "", 1))),
  ]);
  return { app, tasks };
}

export const { app } = define(process.env.SUITE_APP ?? "unused");
