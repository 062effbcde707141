// The tasks of `bench.output`, and the reader of its streams. `output_taskd.py` has and describes the same.

import console from "node:console";
import process from "node:process";
import { setTimeout as sleep } from "node:timers/promises";

import { App, context } from "taskd-worker";

const LEAD_MS = 500;

export const app = new App("bench", { edition: process.env.BENCH_EDITION ?? "0.7" });

const nowMs = () => Number(process.hrtime.bigint()) / 1e6;

app.task("silent", async (number) => number + 1);

app.task("logging", async (number) => {
  console.log("processing order", number);
  return number + 1;
});

const speak = app.task("speak", async (startMs, tokens, intervalMs) => {
  let dueMs;
  for (let number = 0; number < tokens; number++) {
    dueMs = startMs + number * intervalMs;
    await sleep(Math.max(0, Math.ceil(dueMs - nowMs())));
    context().write(`${nowMs().toFixed(2)}\n`);
  }
  return nowMs() - dueMs;
});

async function listen(handle) {
  const latenciesMs = [];
  let partial = "";
  for await (const event of handle.stream({ timeout: "120s" })) {
    if (event.type === "gap") throw new Error(`a stream has a gap: ${JSON.stringify(event)}`);
    const receivedMs = nowMs();
    const lines = (partial + event.text).split("\n");
    partial = lines.pop();
    for (const line of lines) latenciesMs.push(receivedMs - Number(line));
  }
  return latenciesMs;
}

async function main(streams, tokens, intervalMs) {
  const startCpu = process.cpuUsage();
  const startMs = nowMs() + LEAD_MS;
  const starts = Array.from({ length: streams }, (_, number) => startMs + (intervalMs * number) / streams);
  const handles = await speak.submitMany(starts.map((start) => [start, tokens, intervalMs]));
  const latenciesMs = await Promise.all(handles.map(listen));
  const { user, system } = process.cpuUsage(startCpu);
  const lateMs = Math.max(...(await app.results(handles)));
  console.log(JSON.stringify({ latencies_ms: latenciesMs, cpu_s: (user + system) / 1e6, late_ms: lateMs }));
}

if (process.argv[1].endsWith("output_taskd.mjs")) await main(...process.argv.slice(2).map(Number));
