// Submissions and results with large values, against a scripted node.

import assert from "node:assert/strict";
import { Agent, request } from "node:http";
import { afterEach, beforeEach, describe, it } from "node:test";

import { App, chain, RequestError, ResultExpired, type Task } from "taskd-worker";

import { transfer } from "../dist/client/transfer.js";
import { Transfers } from "../dist/client/transfers.js";
import { encode } from "../dist/json.js";
import { LOST, NO_STORAGE, OUTAGE, StorageNode } from "./storage-node.js";
import { until } from "./support.js";

const LARGE = "é".repeat(200_000);

let node: StorageNode;
let app: App;
let echo: Task<[unknown]>;

beforeEach(async () => {
  node = await StorageNode.start();
  app = new App("shop", { url: node.url, token: "", requestTimeout: "30s" });
  echo = app.task("echo", (value: unknown) => value);
});
afterEach(() => node.close());

describe("a submission", () => {
  it("uploads only a payload above 256 KiB", async () => {
    const longest = "x".repeat(256 * 1024 - '{"args":[""]}'.length);
    await echo.submitMany([[longest], [`${longest}x`], [LARGE]]);
    const [inline, ...uploaded] = node.batches.flat().map(({ payload }) => payload);
    assert.equal(inline?.length, 256 * 1024);
    assert.deepEqual(
      uploaded.map((payload) => node.read(payload)),
      [{ args: [`${longest}x`] }, { args: [LARGE] }],
    );
    assert.deepEqual(node.uploads, Array(2).fill("/v1/values?kind=shop.echo"));
  });

  it("rejects more than 32 MiB without a request", async () => {
    await assert.rejects(echo.submit("x".repeat(32 * 2 ** 20 - 5)), {
      name: "RangeError",
      message: /33554432/,
    });
    assert.deepEqual([node.uploads, node.batches], [[], []]);
  });

  it("repeats a stale task and its dependents with the same IDs", async () => {
    const codes = [undefined, "stale_value", "unknown_dependency"];
    node.reject = () => codes.shift();
    await chain(echo.step(LARGE), echo.step(`${LARGE}!`), echo.step(1)).submit();
    const [first = [], second = []] = node.batches;
    assert.deepEqual(
      second.map(({ id }) => id),
      first.slice(1).map(({ id }) => id),
    );
    assert.notEqual(second[0]?.payload, first[1]?.payload);
    assert.deepEqual([node.read(second[0]?.payload), node.uploads.length], [{ args: [`${LARGE}!`] }, 3]);
  });

  it("gives up on a reference that stays stale", async () => {
    node.reject = () => "stale_value";
    await assert.rejects(echo.submit(LARGE), { name: "RequestError", status: 409 });
    assert.equal(node.uploads.length, 9);
  });

  it("survives an outage, a full storage, a leader change and damage in transit", async () => {
    node.faults.upload.push(OUTAGE, { status: 429 }, { status: 409, code: "stale_value" }, "corrupt");
    await echo.submit(LARGE);
    assert.deepEqual(node.read(node.batches[0]?.[0]?.payload), { args: [LARGE] });
  });

  it("reports a lasting outage after the request timeout", async () => {
    node.faults.upload.push(...Array.from({ length: 100 }, () => OUTAGE));
    const impatient = new App("shop", { url: node.url, token: "", requestTimeout: 50 }).task("echo", echo);
    await assert.rejects(impatient.submit(LARGE), { name: "RequestError", status: 503 });
    assert.deepEqual(node.batches, []);
  });

  it("does not delay small ones", async () => {
    node.faults.upload.push("hang");
    const impatient = new App("shop", { url: node.url, token: "", requestTimeout: 500 }).task("echo", echo);
    const large = assert.rejects(impatient.submit(LARGE), RequestError);
    await until("the upload", () => node.hanging);
    await impatient.submit(1);
    node.close();
    await large;
  });

  for (const fault of [NO_STORAGE, { status: 409, detail: "feature level 7" }, { status: 404 }]) {
    it(`stores no task if the upload is rejected with ${fault.status}`, async () => {
      node.faults.upload.push(...Array.from({ length: 10 }, () => fault));
      const lists = [...Array.from({ length: 1500 }, (_, index): [unknown] => [index]), [LARGE] as [unknown]];
      await assert.rejects(echo.submitMany(lists), {
        name: "RangeError",
        message: /^shop.echo: the payload exceeds the limit of 262144 bytes.*archive\.url/,
      });
      assert.deepEqual(node.batches, []);
    });
  }
});

describe("a result", () => {
  const handle = () => app.handle("a".repeat(32));
  beforeEach(() => (node.result = node.store(JSON.stringify(LARGE))));

  it("is downloaded once, despite faults", async () => {
    node.faults.download.push(OUTAGE, "cut", "corrupt");
    const same = handle();
    assert.deepEqual([await same.result(), await same.result(), node.downloads], [LARGE, LARGE, 4]);
    assert.equal(await handle().result({ timeout: 0 }), LARGE);
  });

  it("has expired if it is lost or corrupt, and its error omits the reference", async () => {
    for (const faults of [[LOST], ["cut", LOST], ["corrupt", "corrupt"]] as const) {
      node.faults.download.push(...faults);
      await assert.rejects(handle().result(), (error: Error) => {
        assert.match(error.message, /missing|corrupt/);
        return error instanceof ResultExpired && !error.stack?.includes("taskd-value");
      });
    }
  });

  it("is requested again from the node that has interrupted it", async (t) => {
    const other = await StorageNode.start();
    t.after(() => other.close());
    node.faults.download.push("cut");
    app = new App("shop", { url: `${node.url},${other.url}`, token: "" });
    assert.deepEqual([await handle().result(), other.downloads], [LARGE, 0]);
  });

  it("stops its download when the wait is aborted", async () => {
    node.faults.download.push("hang");
    const controller = new AbortController();
    const result = handle().result({ signal: controller.signal });
    await until("the download", () => node.hanging);
    controller.abort();
    await assert.rejects(result, { name: "AbortError" });
    await until("the end of the download", () => node.hanging === 0);
  });
});

it("encodes a value of many pieces, up to exactly the limit", () => {
  const value = Array.from({ length: 30_000 }, (_, index) => ({ é: index }));
  const bytes = Buffer.byteLength(JSON.stringify(value));
  assert.equal(encode(value, "value", bytes), JSON.stringify(value));
  assert.throws(() => encode(value, "value", bytes - 1), RangeError);
});

describe("a transfer", () => {
  const transfers = (requestTimeoutMs: number): Transfers =>
    new Transfers({ urls: [node.url], token: undefined, caFile: undefined, requestTimeoutMs });

  it("is repeated if a node lacks the route", async () => {
    node.faults.download.push({ status: 404 }, { status: 405 });
    assert.equal(await transfers(30_000).download(node.store("1")), "1");
  });

  it("rejects a value that is not UTF-8", async () => {
    const reference = node.store(Buffer.from('"é"', "latin1"));
    await assert.rejects(transfers(30_000).download(reference), { status: 404, message: /not UTF-8/ });
  });

  it("gives up on a silent node or connection after a few seconds", { timeout: 25_000 }, async () => {
    node.faults.upload.push("hang");
    // A lookup that never ends resembles a machine that does not respond.
    const options = { hostname: "localhost", lookup: () => undefined, agent: new Agent() };
    const endpoint = { url: "", prefix: "", request, options };
    const exchange = { path: "/", headers: {}, body: Buffer.from("1"), stallMs: 30_000, signal: undefined };
    const [reference] = await Promise.all([
      transfers(0).upload("1", { kind: "shop.echo" }),
      assert.rejects(transfer(endpoint, exchange), /no progress for 5000 ms/),
    ]);
    assert.equal(node.read(reference), 1);
  });
});
