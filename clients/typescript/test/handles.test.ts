// The requests for messages and published values, against a scripted node.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { it, type TestContext } from "node:test";

import { App, type Handle } from "taskd-worker";

const ID = "0123456789abcdef0123456789abcdef";

/** Starts a node that gives the responses in turn, and then no more. Returns a handle and the requests that arrive. */
async function startNode(
  t: TestContext,
  ...responses: [status: number, body: object][]
): Promise<{ handle: Handle; requests: string[] }> {
  const requests: string[] = [];
  const server = createServer(async (request, response) => {
    requests.push(`${request.method} ${request.url} ${await text(request)}`.trim());
    const [status, body] = responses.shift() ?? [];
    if (status) response.writeHead(status).end(JSON.stringify(body));
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  const app = new App("shop", {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    token: "",
  });
  return { handle: app.handle(ID), requests };
}

it("repeats a message with the same key, and gives the next one another", async (t) => {
  const { handle, requests } = await startNode(t, [503, {}], [429, {}], [200, {}], [200, {}]);
  for (let n = 0; n < 2; n++) await handle.send("a/b", [1]);
  assert.match(
    requests[0] ?? "",
    new RegExp(`^POST /v1/tasks/${ID}/messages/a%2Fb {"value":\\[1\\],"key":"\\w+"}$`),
  );
  assert.deepEqual(
    requests.map((request) => request === requests[0]),
    [true, true, true, false],
  );
});

it("polls until a value is published or the workflow has finished", async (t) => {
  const running = { state: "running" };
  const { handle, requests } = await startNode(
    t,
    [200, running],
    [200, { ...running, value: "null" }],
    [200, running],
    [200, { state: "failed" }],
  );
  assert.equal(await handle.get("stage"), null);
  assert.deepEqual(requests, Array(2).fill(`GET /v1/runs/${ID}/published/stage`));
  await assert.rejects(handle.get("stage"), {
    name: "TaskdError",
    message: /state failed without publishing/,
  });
});

it("ends the wait for a value at its timeout or when it is aborted, even without a response", async (t) => {
  const { handle } = await startNode(t);
  await assert.rejects(handle.get("stage", { timeout: 20 }), {
    name: "TimeoutError",
    message: /did not publish/,
  });
  const controller = new AbortController();
  const value = handle.get("stage", { signal: controller.signal });
  controller.abort(new Error("closed"));
  await assert.rejects(value, /closed/);
});

it("tells an unknown workflow from a node of release 0.4", async (t) => {
  const { handle } = await startNode(t, [404, {}], [404, {}], [404, {}], [200, { state: "running" }]);
  await assert.rejects(handle.send("chat"), { name: "ResultExpired" });
  await assert.rejects(handle.send("chat"), { status: 404, message: /taskd 0\.5/ });
});
