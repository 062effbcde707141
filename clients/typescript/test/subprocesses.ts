// An app whose handlers start subprocesses.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { App, context } from "taskd-worker";

export const app = new App("sub");

// Stands for a helper such as the compiler of tsx. The pause exceeds the resolution of start times.
app.onStartup(async () => {
  spawn("sleep", ["60"], { stdio: "ignore" });
  await sleep(30);
});

/** Settles as soon as it is stopped. The subprocess ends with it only if `passesSignal` is set. */
export const convert = app.task("convert", async (passesSignal: boolean) => {
  const { progress, signal } = context();
  const child = spawn("sleep", ["600"], { stdio: "ignore", signal: passesSignal ? signal : undefined });
  progress(0, `${process.pid} ${child.pid}`);
  await once(child, "exit", { signal });
});

export const repeat = app.task("repeat", (count: number) => {
  console.log("repeating");
  return "x".repeat(count);
});

export const die = app.task("die", () =>
  context().attempt > 1 ? "survived" : process.kill(process.pid, "SIGKILL"),
);
