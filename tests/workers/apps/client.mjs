// Calls the TypeScript client for each JSON request on standard input. `client.py` accepts the same requests.

import { Buffer } from "node:buffer";
import process from "node:process";
import { createInterface } from "node:readline";

import { chain, group } from "taskd-worker";

const apps = new Map();
const stalled = [];

function configure(tasks, { task, options }) {
  const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return tasks[task].using(Object.fromEntries(Object.entries(options).map(([name, value]) => [camelCase(name), value])));
}

function build(tasks, plan) {
  if (plan.chain) return chain(...plan.chain.map((part) => build(tasks, part)));
  if (plan.group) return group(plan.group.map((part) => build(tasks, part)));
  return configure(tasks, plan)[plan.pipe ? "pipe" : "step"](...plan.args);
}

async function read(stream, size) {
  const events = [];
  for await (const { type, text, cursor, task, attempt, step = null, missingBytes = null, state = null } of stream) {
    events.push({ type, text, cursor, task, attempt, step, missing_bytes: missingBytes, state });
    size -= Buffer.byteLength(text);
    if (size <= 0) break;
  }
  return events;
}

async function stall(handle, count) {
  const readers = Array.from({ length: count }, () => handle.stream());
  stalled.push(...readers);
  await Promise.all(readers.map((reader) => reader.next()));
}

async function call({ app, tasks }, request) {
  const { id, ids, args, plan } = request;
  const wait = { timeout: `${Math.round(request.timeout * 1000)}ms` };
  switch (request.call) {
    case "submit":
      return (await configure(tasks, request).submit(...args)).id;
    case "submit_many":
      return (await configure(tasks, request).submitMany(args)).map((handle) => handle.id);
    case "submit_plan":
      return (await build(tasks, plan).submit()).id;
    case "submit_job":
      return (await app.job(request.job).using({ key: request.key ?? undefined }).submit(request.params)).id;
    case "result":
      return app.handle(id).result(wait);
    case "results":
      return app.results(ids.map((each) => app.handle(each)), wait);
    case "status":
      return app.handle(id).status();
    case "cancel":
      return app.handle(id).cancel();
    case "signal":
      return app.handle(id).signal(request.name, request.value);
    case "send":
      return app.handle(id).send(request.topic, request.value, { key: request.key ?? undefined });
    case "send_or_start": {
      const options = { key: request.key ?? undefined };
      return (await build(tasks, plan).sendOrStart(request.topic, request.value, options)).id;
    }
    case "get":
      return app.handle(id).get(request.name, wait);
    case "stream":
      return read(app.handle(id).stream({ after: request.after, ...wait }), request.size ?? Infinity);
    case "stall":
      return stall(app.handle(id), request.readers);
  }
  throw new Error(`unknown call ${request.call}`);
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line);
  if (!apps.has(request.app)) apps.set(request.app, (await import(`./${request.module}.mjs`)).define(request.app));
  call(apps.get(request.app), request)
    .then(
      (value) => ({ value: value ?? null }),
      ({ name, state, status, type, message, traceback }) => ({ error: { name, state, status, type, message, traceback } }),
    )
    .then((response) => process.stdout.write(`${JSON.stringify({ number: request.number, ...response })}\n`));
}
