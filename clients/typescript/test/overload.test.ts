// The connections and requests that a slow node receives.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { it, type TestContext } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Connection, RESPONSE_TIMEOUT_MS } from "../dist/client/connection.js";
import { Waiter } from "../dist/client/waiter.js";

/** Starts a node that responds only when the test does, and replaces the timers and the clock. */
async function startNode(t: TestContext) {
  const node = { connections: 0, responses: [] as ServerResponse[] };
  const server = createServer((_, response) => void node.responses.push(response));
  server.on("connection", () => node.connections++);
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const urls = [`http://127.0.0.1:${(server.address() as AddressInfo).port}`];
  const connection = new Connection({ urls, token: "", caFile: undefined, requestTimeoutMs: 15_000 });
  let now = 0;
  t.mock.method(performance, "now", () => now);
  t.mock.timers.enable({ apis: ["setTimeout"] });
  async function advance(ms: number): Promise<void> {
    now += ms;
    t.mock.timers.tick(ms);
    for (let turn = 0; turn < 5; turn++) await nextTurn();
  }
  /** Waits for the given request, in real time. */
  async function received(count: number): Promise<ServerResponse> {
    for (const deadline = Date.now() + 30_000; Date.now() < deadline; await nextTurn()) {
      const response = node.responses[count - 1];
      if (response) return response;
    }
    assert.fail(`request ${count} did not arrive`);
  }
  return { node, connection, advance, received };
}

it("gives a slow node more time instead of more requests", async (t) => {
  const { node, connection, advance, received } = await startNode(t);
  const call = connection.call({ method: "GET", path: "/v1/status" });
  await received(1);
  await advance(RESPONSE_TIMEOUT_MS);
  await advance(25);
  const second = await received(2);
  await advance(1.5 * RESPONSE_TIMEOUT_MS);
  assert.ok(!second.closed, "the second request has timed out");
  second.end("{}");
  assert.deepEqual(await call, {});
  assert.equal(node.connections, 2);
});

it("keeps its connection after an error response", async (t) => {
  const { node, connection, advance, received } = await startNode(t);
  for (const [index, status] of [503, 429, 504].entries()) {
    const failed = assert.rejects(connection.send({ method: "GET", path: "/v1/status" }), { status });
    (await received(index + 1)).writeHead(status).end("{}");
    await failed;
    await advance(1);
  }
  assert.equal(node.connections, 1);
});

it("merges a stream of waits into few requests while the node does not respond", async (t) => {
  const { node, connection, advance, received } = await startNode(t);
  const call = t.mock.method(connection, "call");
  const waiter = new Waiter(connection);
  const stops = [];
  for (let task = 0; task < 400; task++) {
    stops.push(waiter.watch(`task-${task}`, () => undefined));
    await advance(5);
  }
  await advance(250);
  await received(4);
  const bodies = call.mock.calls.map(({ arguments: [{ body = "" }] }) => body);
  for (const stop of stops) stop();
  // Four requests, and 22 replacements if all intervals are as short as possible.
  assert.ok(bodies.length <= 26, `${bodies.length} requests`);
  assert.ok(node.connections <= 26, `${node.connections} connections`);
  assert.match(bodies.at(-1) ?? "", /"task-399"/);
});
