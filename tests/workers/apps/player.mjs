// Runs the programs in `programs.json`, sends their events, and writes `APP.json`: `player.mjs APP MODE`.
// The mode is `node`, or `eager` or `lazy` for test mode. `player.py` is the counterpart.

import { readFileSync, writeFileSync } from "node:fs";
import process from "node:process";

import { define } from "./interpreter.mjs";

const CONCURRENCY = 8;
const WAIT = { timeout: "60s" };

const [name, mode] = process.argv.slice(2);
const { app, interpret } = define(name);

async function play({ operations, rounds }) {
  const handle = await interpret.submit(operations, []);
  try {
    for (const round of rounds) {
      await handle.get(round.name, WAIT);
      const gate = ["signal", round.name, null];
      for (const [action, target, value, key] of round.is_live ? [gate, ...round.events] : [...round.events, gate])
        await (action === "signal" ? handle.signal(target, value) : handle.send(target, value, { key: key ?? undefined }));
    }
    return { trace: await handle.result(WAIT), published: await handle.get("latest") };
  } catch (error) {
    return String(error);
  }
}

const remaining = JSON.parse(readFileSync("programs.json", "utf8")).entries();
const results = [];

async function playRemaining() {
  for (const [index, program] of remaining) results[index] = await play(program);
}

if (mode !== "node") app.testing({ eager: mode === "eager" });
await Promise.all(Array.from({ length: mode === "node" ? CONCURRENCY : 1 }, playRemaining));
writeFileSync(`${name}.json`, JSON.stringify(results));
