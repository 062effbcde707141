// An app with an outbox. ledger.py is equivalent. Run as a script, it serves the requests of the suite.
// The relays of release 0.4 also load it.

import console from "node:console";
import { appendFileSync, existsSync } from "node:fs";
import process from "node:process";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import pg from "pg";
import { App, context, Outbox, Retry } from "taskd-worker";

const { SUITE_APP, SUITE_DATABASE, SUITE_RECORDS, SUITE_WINDOW } = process.env;

export const app = new App(SUITE_APP, { requestTimeout: process.env.SUITE_REQUEST_TIMEOUT ?? "60s" });
const pool = new pg.Pool({ connectionString: SUITE_DATABASE });
const outbox = new Outbox(app, pool, { window: Number(SUITE_WINDOW), schema: process.env.SUITE_SCHEMA });

function note(value) {
  const record = [
    context().id,
    context().attempt,
    String(value).slice(0, 40),
    Number(process.hrtime.bigint()) / 1e9,
  ];
  appendFileSync(SUITE_RECORDS, `\t${JSON.stringify(record)}\n`);
  return value;
}

/** Runs until the file exists. */
async function gate(file) {
  note(file);
  while (!existsSync(file)) await sleep(20);
}

function defineAction(name) {
  return app.task(name, (label, failures) => {
    note(`${name} ${label}`);
    if (context().attempt <= failures) throw new Retry("the receiver is down");
    return label;
  });
}

const actions = Object.fromEntries(
  ["create", "charge", "announce"].map((name) => [name, defineAction(name)]),
);

const tasks = {
  note: app.task("note", note),
  gate: app.task("gate", gate),
  trace: app.task("trace", () => [context().traceparent, context().headers]),
  approval: app.workflow("approval", (flow) => flow.signal("approved")),
};

app.onSubmit((_, headers) => {
  headers.origin = "suite";
});

async function connect() {
  const client = new pg.Client({ connectionString: SUITE_DATABASE });
  client.on("error", () => undefined);
  await client.connect();
  return client;
}

async function add(task, args, { on_lost: onLost, ...options }, end) {
  const client = await connect();
  try {
    await client.query("BEGIN");
    const step = tasks[task].using({ ...options, ...(onLost && { onLost }) }).step(...args);
    const handle = await outbox.add(end === "pool" ? pool : client, step);
    if (end === "cancel") await handle.cancel();
    if (end === "result") await handle.result().catch(() => undefined);
    await client.query(end === "rollback" ? "ROLLBACK" : "COMMIT");
    if (end === "result") await handle.result({ timeout: "30s" });
    return handle.id;
  } finally {
    await client.end();
  }
}

/** Runs overlapping transactions, which finish in random order. Each inserts orders and their tasks. */
async function transact(start, count, seed) {
  const random = () => (seed = (Math.imul(seed, 1664525) + 1013904223) >>> 0) / 2 ** 32;
  const clients = new Map();
  const order = async (client, name) => {
    const handle = await outbox.add(client, tasks.note.using({ fair: Math.floor(random() * 20) }).step(name));
    await client.query("INSERT INTO orders VALUES ($1, $2)", [name, handle.id]);
  };
  for (let number = start; number < start + count;) {
    const slot = Math.floor(random() * 8);
    try {
      const client = clients.get(slot) ?? (await connect());
      clients.set(slot, client);
      await client.query(random() < 0.25 ? "ROLLBACK; BEGIN" : "COMMIT; BEGIN");
      await order(client, `${++number}`);
      if (random() < 0.25) {
        await client.query("SAVEPOINT inner_order");
        await order(client, `${number}-inner`);
        await client.query(`${random() < 0.5 ? "ROLLBACK TO" : "RELEASE"} inner_order`);
      }
    } catch (error) {
      if (/^(23|42)/.test(error.code)) throw error;
      clients.delete(slot);
      await sleep(50);
    }
  }
  for (const client of clients.values()) {
    // Otherwise, the share of committed transactions would depend on the number of calls.
    await client.query(random() < 0.25 ? "ROLLBACK" : "COMMIT").catch(() => undefined);
    await client.end();
  }
}

function stepOf([action, args, { at, retry_backoff: backoff, retry_backoff_max: backoffMax, ...options }]) {
  const renamed = { at: at && new Date(at), retryBackoff: backoff, retryBackoffMax: backoffMax };
  return actions[action].using({ ...options, ...renamed }).step(...args);
}

/** Submits actions directly, or adds them in one transaction. Returns the IDs of their handles. */
async function play(calls, mode) {
  const steps = calls.map(stepOf);
  const each = async (submit) => {
    const handles = [];
    for (const step of steps) handles.push(await submit(step));
    return handles;
  };
  if (mode === "direct") return (await each((step) => step.submit())).map(({ id }) => id);
  const client = await connect();
  try {
    await client.query("BEGIN");
    const handles =
      mode === "bulk" ? await outbox.addMany(client, steps) : await each((step) => outbox.add(client, step));
    await client.query(mode === "rollback" ? "ROLLBACK" : "COMMIT");
    return handles.map(({ id }) => id);
  } finally {
    await client.end();
  }
}

const calls = {
  create: () => outbox.createTable(),
  add,
  transact,
  play,
  gate: async (file, lock) => (await tasks.gate.using({ lock }).submit(file)).id,
  result: (id, timeout) => app.handle(id).result({ timeout: timeout * 1000 }),
  results: (ids, timeout) =>
    app.results(
      ids.map((id) => app.handle(id)),
      { timeout: timeout * 1000 },
    ),
  state: async (id) => (await app.handle(id).status()).state,
  cancel: (id) => app.handle(id).cancel(),
  signal: (id, name, value) => app.handle(id).signal(name, value),
};

if (process.argv[1].endsWith("ledger.mjs")) {
  pool.on("error", () => undefined);
  for await (const line of createInterface({ input: process.stdin })) {
    const { number, call, args } = JSON.parse(line);
    const response = await calls[call](...args).then(
      (value) => ({ value: value ?? null }),
      ({ name, message, state }) => ({ error: { name, message, state } }),
    );
    console.log(JSON.stringify({ number, ...response }));
  }
}
