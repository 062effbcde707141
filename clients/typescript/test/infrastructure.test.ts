// Connections that die silently, proxies with short timeouts, and relays that fail.

import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo, Socket } from "node:net";
import { join } from "node:path";
import { it, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import pg from "pg";
import { App } from "taskd-worker";

import { Connection } from "../dist/client/connection.js";
import { Database } from "../dist/outbox/database.js";
import { Relay } from "../dist/outbox/relay.js";
import { Statements } from "../dist/outbox/sql.js";
import { Table } from "../dist/outbox/table.js";
import { superviseRelay } from "../dist/worker/relaying.js";
import type { WorkerOptions } from "../dist/worker/supervisor.js";
import { pathOf, scriptedNode, taskdWorker, temporaryDirectory, until } from "./support.js";

const STATUS = { method: "GET", path: "/v1/status" } as const;
const POOLED = 4;

interface Sync {
  problems?: string[];
  relay?: { unreadable?: boolean };
}

function settingsOf(url: string, requestTimeoutMs: number) {
  return { urls: [url], token: undefined, caFile: undefined, requestTimeoutMs };
}

/** Returns a pool whose connections the server ignores, although it serves new ones. */
async function deadPool(t: TestContext, requestTimeoutMs: number) {
  const dead = new WeakSet<Socket>();
  const ignored: Socket[] = [];
  const server = createServer(({ socket }, response) => {
    if (dead.has(socket)) ignored.push(socket);
    else response.end("{}");
    dead.add(socket);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const connection = new Connection(settingsOf(url, requestTimeoutMs));
  await Promise.all(Array.from({ length: POOLED }, () => connection.send(STATUS, 60_000)));
  return { connection, ignored };
}

/** Writes an app whose relay process first runs `statement`, and returns its file. */
function appWithRelay(t: TestContext, statement: string): string {
  const directory = temporaryDirectory();
  t.after(() => rmSync(directory, { recursive: true }));
  const file = join(directory, "shop.cjs");
  writeFileSync(
    file,
    `const { App, Outbox } = require(${JSON.stringify(pathOf(".."))});
    exports.app = new App("shop", { url: process.env.TASKD_URL || "unix:/absent" });
    exports.app.task("mail", () => {});
    new Outbox(exports.app, { totalCount: 0, connect: () => new Promise(() => {}) });
    if (process.argv[1].endsWith("relay-child.js")) { ${statement} }`,
  );
  return file;
}

it("names a CA file that it cannot read", () => {
  const settings = { ...settingsOf("https://node", 1000), caFile: "/absent" };
  assert.throws(() => new Connection(settings), { code: "ENOENT", message: /cannot load the CA file/ });
});

it("repeats a request on a new connection if the pooled ones are dead", async (t) => {
  // The timeout is shorter than the time that a node normally has to respond.
  const { connection, ignored } = await deadPool(t, 4000);
  assert.deepEqual(await connection.call(STATUS), {});
  assert.equal(ignored.length, 1);
});

it("gives a slow node the whole timeout after it has abandoned a pooled connection", async (t) => {
  const timeoutMs = 8000;
  const { connection, ignored } = await deadPool(t, timeoutMs);
  let now = performance.now();
  t.mock.method(performance, "now", () => now);
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const call = connection.call(STATUS);
  while (ignored.length === 0) await nextTurn();
  // The timer fires so late that no time would remain if this try counted.
  now += timeoutMs;
  t.mock.timers.tick(timeoutMs);
  t.mock.timers.reset();
  assert.deepEqual(await call, {});
});

it("loses only one of a worker's requests to dead connections", async (t) => {
  const { connection } = await deadPool(t, 60_000);
  await assert.rejects(connection.send(STATUS, 10), /no response/);
  assert.deepEqual(await connection.send(STATUS), {});
});

it("waits for a result in requests that a proxy with a timeout of 15 s permits", async (t) => {
  let waitMs = Infinity;
  const url = await scriptedNode(t, (_, body) => {
    const sent = JSON.parse(body) as { ids: string[]; wait_ms: number };
    waitMs = sent.wait_ms;
    return { tasks: [], unknown: sent.ids };
  });
  const handle = new App("shop", { url, token: "" }).handle("0".repeat(32));
  await assert.rejects(handle.result(), { name: "ResultExpired" });
  assert.ok(waitMs > 0 && waitMs <= 10_000, `${waitMs} ms`);
});

it("reports an unexpected error of a relay's round without credentials, and continues", async (t) => {
  const syncs: Sync[] = [];
  const url = await scriptedNode(t, (_, body) => {
    syncs.push(JSON.parse(body) as Sync);
    return { cluster: "test" };
  });
  const table = new Table(new Database(new pg.Pool({ host: "/absent" }), "app:shop"), new Statements());
  const error = new TypeError("postgresql://shop:secret@db?password=secret or password='a secret'");
  const survey = t.mock.method(table, "survey", () => Promise.reject(error));
  const stop = new AbortController();
  const relay = new Relay(table, settingsOf(url, 60_000), 1, "test", false, () => undefined);
  const finished = relay.run(stop.signal);
  t.after(() => {
    stop.abort();
    return finished;
  });
  await Promise.race([finished, until("a second round", () => survey.mock.callCount() > 1)]);
  const report = syncs.find(({ problems }) => problems?.length);
  const problem = "unexpected error: postgresql://db?password=*** or password=***";
  assert.deepEqual([report?.problems, report?.relay?.unreadable], [[problem], true]);
});

it("reports a relay process that cannot start, without credentials", async (t) => {
  let problems: string[] | undefined;
  const url = await scriptedNode(t, (_, body) => {
    problems = (JSON.parse(body) as Sync).problems;
    return { worker: "test", lease_ms: 600_000, starts: [], cancel: [], acknowledged: [] };
  });
  const file = appWithRelay(t, 'throw new Error("cannot open postgresql://shop:secret@db/shop");');
  const worker = taskdWorker(["run", file], pathOf("."), { TASKD_URL: url });
  t.after(() => worker.interrupt());
  assert.deepEqual(await until("a problem", () => problems), [
    "the outbox relay keeps failing: it exited with code 1: cannot open postgresql://db/shop",
  ]);
});

it("stops a standalone relay whose import never finishes", async (t) => {
  const directory = temporaryDirectory();
  t.after(() => rmSync(directory, { recursive: true }));
  const source = 'console.log("importing"); await new Promise(() => setInterval(() => {}, 1000));';
  writeFileSync(join(directory, "shop.mjs"), source);
  const relay = taskdWorker(["relay", "shop.mjs"], directory);
  t.after(() => relay.child.kill("SIGKILL"));
  await relay.printed(/importing/);
  relay.child.kill("SIGTERM");
  await until("the exit", () => relay.child.exitCode !== null);
  assert.equal(await relay.exitCode, 0);
  assert.equal(relay.output, "importing\n");
});

it("stops dev while its node is still starting", async (t) => {
  const directory = temporaryDirectory();
  t.after(() => rmSync(directory, { recursive: true }));
  const binary = join(directory, "taskd");
  writeFileSync(binary, "#!/bin/sh\ntouch ../started\nexec sleep 120\n", { mode: 0o755 });
  const dev = taskdWorker(["dev", "shop.mjs"], directory, { TASKD_BIN: binary });
  t.after(() => dev.child.kill("SIGKILL"));
  await until("the node's process", () => existsSync(join(directory, "started")));
  dev.child.kill("SIGTERM");
  assert.equal(await dev.exitCode, 0);
});

it("reports a relay process that is slow to start, until it has started", async (t) => {
  const target = appWithRelay(t, "");
  const options = { execArgv: [], target, name: "test" } as unknown as WorkerOptions;
  const problems: (string | undefined)[] = [];
  const stop = new AbortController();
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const finished = superviseRelay(options, stop.signal, (problem) => problems.push(problem));
  t.mock.timers.tick(30_000);
  t.mock.timers.reset();
  try {
    await until("the start", () => problems.length > 1);
    assert.deepEqual(problems, ["the outbox relay is stuck loading the app", undefined]);
  } finally {
    stop.abort();
    await finished;
  }
});
