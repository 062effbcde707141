// The connection file, and the names that are verified against a real TLS server.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, beforeEach, it, type TestContext } from "node:test";

import { Connection } from "../dist/client/connection.js";
import { resolveSettings, type Settings } from "../dist/client/settings.js";
import { Transfers } from "../dist/client/transfers.js";
import { pathOf, Program, taskdWorker, temporaryDirectory, until } from "./support.js";

const SECRET = "taskd_secret";
const directory = temporaryDirectory();
const file = join(directory, "connection.json");
after(() => rmSync(directory, { recursive: true }));
beforeEach(() => {
  Object.assign(process.env, {
    TASKD_URL: "",
    TASKD_BEARER: "",
    TASKD_CA_FILE: "",
    TASKD_CONNECTION_FILE: file,
  });
});

interface Certificate {
  path: string;
  cert: string;
  key: string;
}

/** Creates a certificate that is its own CA. */
function certify(name: string, alternative: string): Certificate {
  const path = join(directory, `${name}.pem`);
  const options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1".split(" ");
  const names = ["-subj", `/CN=${name}`, "-addext", `subjectAltName=${alternative}`];
  execFileSync("openssl", [...options, ...names, "-out", path, "-keyout", `${path}.key`], {
    stdio: "ignore",
  });
  return { path, cert: readFileSync(path, "utf8"), key: readFileSync(`${path}.key`, "utf8") };
}

const node = certify("node", "DNS:node.taskd");
const address = certify("address", "IP:127.0.0.1");
const other = certify("other", "DNS:other.example");

/** Returns the URL of a server, and its requests, each with its token. */
async function serve(
  t: TestContext,
  { cert, key }: Certificate,
): Promise<{ url: string; requests: string[] }> {
  const requests: string[] = [];
  const server = createServer({ cert, key }, ({ url, headers }, response) => {
    requests.push(`${url} ${headers.authorization}`);
    response.end("{}");
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return { url: `https://127.0.0.1:${(server.address() as AddressInfo).port}`, requests };
}

it("lets options and variables override single entries", () => {
  const entries = {
    urls: ["https://a", "https://b"],
    token: SECRET,
    ca: node.cert,
    server_name: "n",
    later: 1,
  };
  writeFileSync(file, `\ufeff${JSON.stringify(entries)}`);
  const expected = { urls: entries.urls, token: SECRET, ca: node.cert, serverName: "n" };
  assert.deepEqual(resolveSettings({}), { ...expected, caFile: undefined, requestTimeoutMs: 15_000 });
  Object.assign(process.env, { TASKD_URL: "https://c", TASKD_BEARER: "variable" });
  const { urls, token } = resolveSettings({});
  assert.deepEqual([urls, token], [["https://c"], "variable"]);
  assert.equal(resolveSettings({ token: "" }).token, undefined);
});

it("does not quote content in place of a path", () => {
  process.env.TASKD_CONNECTION_FILE = JSON.stringify({ urls: ["https://a"], token: SECRET });
  const message = "TASKD_CONNECTION_FILE must be the path of a connection file, not its content";
  assert.throws(() => resolveSettings({}), { message });
});

it("reports a malformed file without its secret", () => {
  const valid = { urls: ["https://a"], token: SECRET };
  for (const [content, cause] of [
    [undefined, "ENOENT"],
    [SECRET, "not valid JSON"],
    [" ".repeat(1024 * 1024 + 1), "exceeds 1 MiB"],
    [[SECRET], "JSON object"],
    [{ ...valid, urls: [] }, '"urls"'],
    [{ ...valid, urls: [SECRET] }, '"urls"'],
    [{ urls: valid.urls }, '"token"'],
    [{ ...valid, token: `${SECRET}\n.` }, '"token"'],
    [{ ...valid, ca: "" }, '"ca"'],
    [{ ...valid, server_name: 1 }, '"server_name"'],
  ] as const) {
    rmSync(file, { force: true });
    if (content) writeFileSync(file, typeof content === "string" ? content : JSON.stringify(content));
    assert.throws(
      () => resolveSettings({}),
      ({ message }: Error) =>
        message.includes(`TASKD_CONNECTION_FILE ${file}`) &&
        message.includes(cause) &&
        !message.includes(SECRET),
      cause,
    );
  }
});

const cases: [
  name: string,
  served: Certificate,
  settings: Partial<Settings>,
  isValid: boolean,
  host?: string,
][] = [
  ["node.taskd at an address", node, { caFile: node.path }, true],
  ["the address itself", address, { ca: address.cert }, true],
  ["another name at an address", other, { ca: other.cert }, false],
  ["node.taskd at a host name", node, { ca: node.cert }, false, "localhost"],
  ["server_name at a host name", node, { ca: node.cert, serverName: "node.taskd" }, true, "localhost"],
  ["the address despite server_name", address, { ca: address.cert, serverName: "node.taskd" }, true],
  ["node.taskd with another server_name", node, { ca: node.cert, serverName: "other.example" }, false],
  ["another CA", node, { ca: other.cert, serverName: "node.taskd" }, false],
  ["the CA that TASKD_CA_FILE overrides", node, { ca: node.cert, caFile: other.path }, false],
];
for (const [name, served, trust, isValid, host = "127.0.0.1"] of cases) {
  it(`${isValid ? "accepts" : "rejects"} ${name}`, async (t) => {
    const { url, requests } = await serve(t, served);
    const urls = [url.replace("127.0.0.1", host)];
    const settings = { urls, token: SECRET, caFile: undefined, requestTimeoutMs: 0, ...trust };
    const connection = new Connection(settings);
    // A repetition must not skip the verification by resuming a session.
    for (let tries = 0; tries < 2; tries++) {
      const sent = connection.send({ method: "GET", path: "/" }, 60_000);
      await (isValid ? sent : assert.rejects(sent, /certificate/));
    }
    await assert.rejects(new Transfers(settings).upload("value", { attempt: "a.1" }, { timeoutMs: 0 }));
    assert.equal(new Set(requests).size, isValid ? 2 : 0);
  });
}

it("accepts neither node.taskd from the trust store nor an unverified node", async (t) => {
  const { url, requests } = await serve(t, node);
  writeFileSync(file, JSON.stringify({ urls: [url], token: SECRET, ca: other.cert }));
  const script = `new (require("taskd-worker").App)("a", { requestTimeout: 500 }).handle("0".repeat(32)).status()`;
  const environments: Record<string, string>[] = [
    { TASKD_URL: url, NODE_EXTRA_CA_CERTS: node.path },
    { TASKD_CONNECTION_FILE: file, NODE_TLS_REJECT_UNAUTHORIZED: "0" },
  ];
  for (const env of environments) {
    const program = new Program(process.execPath, ["--eval", script], pathOf(".."), env);
    assert.equal(await program.exitCode, 1);
    assert.match(program.output, /cannot reach taskd/);
  }
  assert.deepEqual(requests, []);
});

it("connects a worker", async (t) => {
  const { url, requests } = await serve(t, node);
  writeFileSync(
    file,
    JSON.stringify({ urls: [url], token: SECRET, ca: node.cert, server_name: "node.taskd" }),
  );
  const worker = taskdWorker(["run", pathOf("faults.js")], directory, { TASKD_CONNECTION_FILE: file });
  t.after(() => worker.interrupt());
  assert.match(await until("a sync", () => requests[0]), /^\/v1\/workers\/\w+\/sync Bearer taskd_secret$/);
});
