// The errors of a call that runs out of time, with a simulated clock.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { it } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";

import { Connection } from "../dist/client/connection.js";

const TIMEOUT_MS = 1e9;

const reject = (status: number) => (response: ServerResponse) =>
  response.writeHead(status).end('{"detail": "the cause"}');

for (const [name, fail, message, status] of [
  ["status 503", reject(503), /503: the cause/, 503],
  ["status 429, without denying an effect", reject(429), /429: the cause/, undefined],
  ["a closed connection", (response: ServerResponse) => response.destroy(), /socket hang up/, undefined],
] as const) {
  it(`reports the earlier error if the last try times out: ${name}`, async (t) => {
    let requests = 0;
    const server = createServer((_, response) => void (++requests === 1 && fail(response)));
    await once(server.listen(0, "127.0.0.1"), "listening");
    t.after(() => server.close().closeAllConnections());
    const urls = [`http://127.0.0.1:${(server.address() as AddressInfo).port}`];
    const connection = new Connection({ urls, token: "", caFile: undefined, requestTimeoutMs: TIMEOUT_MS });
    t.mock.timers.enable({ apis: ["setTimeout"] });

    const call = connection.call({ method: "GET", path: "/v1/status" });
    for (; requests < 2; await nextTurn()) t.mock.timers.tick(1);
    const deadline = performance.now() + TIMEOUT_MS;
    t.mock.method(performance, "now", () => deadline);
    t.mock.timers.tick(TIMEOUT_MS);
    await assert.rejects(call, { name: "RequestError", message, status });
  });
}
