// Workflows for the TypeScript SDK of release 6, equivalent to `chats.py`. Run this file while a worker
// serves it. Without an argument, it leaves a chat waiting and prints its ID. With that ID, it finishes it.

import assert from "node:assert/strict";
import { appendFileSync, readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

import { App } from "taskd-worker";

export const app = new App("chats", { edition: "0.6" });

// Above 4 KiB, so the task log discards it once its step has succeeded.
const MANUAL = "m".repeat(5000);
const WAIT = { timeout: "60s" };

const answer = app.task("answer", (text, manual) => {
  appendFileSync("answered", `${text} ${manual.length}\n`);
  return text.toUpperCase();
});
const count = app.task("count", (turns) => appendFileSync("counted", `${turns}\n`));

const chat = app.workflow("chat", { unique: (customer) => customer }, async (flow, customer, answers) => {
  answers = [...answers, await flow.run("answer", answer.step(await flow.receive("text", "texts"), MANUAL))];
  flow.publish("answers", answers);
  if (answers.length > 1) return [...answers, await flow.signal("rating")];
  try {
    return flow.restart(customer, answers);
  } finally {
    await flow.run("count", count.step(answers.length));
  }
});

const say = (text, answers) => chat.step("bob", answers).sendOrStart("texts", text, { key: text });

async function testWithoutNode() {
  const tasks = app.testing();
  try {
    tasks.stub(answer, (text) => [...text].reverse().join(""));
    tasks.stub(count, () => null);
    const handle = await say("hello", []);
    await say("help", []);
    await handle.signal("rating", "good");
    assert.deepEqual(await handle.result(), ["olleh", "pleh", "good"]);
  } finally {
    tasks.close();
  }
}

/** Returns a chat that has restarted once, and has a message that will start its successor. */
async function begin() {
  const handle = await say("hello", []);
  await say("help", []);
  await say("again", ["BACK"]);
  const deadline = performance.now() + 60_000;
  while ((await handle.get("answers", WAIT)).length < 2) {
    assert.ok(performance.now() < deadline);
    await setTimeout(100);
  }
  return handle.id;
}

async function finish(id) {
  const handle = app.handle(id);
  assert.equal((await say("help", [])).id, id);
  await handle.signal("rating", "good");
  assert.deepEqual(await handle.result(WAIT), ["HELLO", "HELP", "good"]);
  // A known key adds no message, and returns the chat that has it.
  const successor = await say("again", []);
  assert.notEqual(successor.id, id);
  await successor.signal("rating", "fair");
  assert.deepEqual(await successor.result(WAIT), ["BACK", "AGAIN", "fair"]);
  assert.equal(readFileSync("answered", "utf8"), "hello 5000\nhelp 5000\nagain 5000\n");
  assert.equal(readFileSync("counted", "utf8"), "1\n");
  return "all as it was";
}

if (process.argv[1]?.endsWith("chats.mjs")) {
  await testWithoutNode();
  console.log(await (process.argv[2] ? finish(process.argv[2]) : begin()));
}
