// A node behind nginx, both configured from docs/guides/single-sign-on.md, and a mock of oauth2-proxy.
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const { TASKD_BINARY, NGINX_BINARY, NGINX_LIBRARIES } = process.env;
const GUIDE = await readFile(new URL("../../docs/guides/single-sign-on.md", import.meta.url), "utf8");
const TIMEOUT_MS = 30_000;

/** Returns the guide's code blocks in one language. */
const documented = (language) =>
  GUIDE.split("```")
    .filter((block) => block.startsWith(`${language}\n`))
    .map((block) => block.slice(language.length));

/** Polls until `check` resolves to a true value. An error counts as false. */
export async function until(what, check) {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await check().catch(() => false))) {
    if (Date.now() > deadline) throw new Error(`timed out waiting for ${what}`);
    await sleep(50);
  }
}

/** Sends a request to a loopback port. Unlike `fetch`, this can repeat a header. */
export async function send(port, path, { headers = {}, json } = {}) {
  const method = json ? "POST" : "GET";
  const type = json ? { "Content-Type": "application/json" } : {};
  const options = { host: "127.0.0.1", port, path, method, headers: { ...type, ...headers }, agent: false };
  const [response] = await once(request(options).end(json && JSON.stringify(json)), "response");
  const body = await text(response);
  const isJson = response.headers["content-type"]?.includes("json");
  return { status: response.statusCode, body: isJson ? JSON.parse(body) : body };
}

async function freePorts(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return ports;
}

/** Implements the endpoints of oauth2-proxy that the guide uses. Its login page logs in as `ada`. */
function authenticator(sessions, login) {
  return createServer(({ url, headers }, response) => {
    const id = /session=([\w-]+)/.exec(headers.cookie ?? "")?.[1];
    const session = sessions.get(id);
    if (url === "/oauth2/auth" && session) {
      const { email, groups } = session;
      response.writeHead(202, { "X-Auth-Request-Email": email, "X-Auth-Request-Groups": groups.join() });
    } else if (url === "/oauth2/sign_in") {
      response.writeHead(200, { "Content-Type": "text/html" }).write('<a href="/oauth2/start">Sign in</a>');
    } else if (url === "/oauth2/start") {
      const { Cookie } = login("Ada@example.org", "ops", "acme:on-call");
      response.writeHead(302, { Location: "/", "Set-Cookie": `${Cookie}; Path=/` });
    } else if (url === "/oauth2/sign_out") {
      sessions.delete(id);
      response.writeHead(302, { Location: "/" });
    } else {
      response.writeHead(401);
    }
    response.end();
  });
}

function nginxConfig(dir, port) {
  const server = documented("nginx")[1].replace(/\/run\/oauth2-proxy|\/run\/taskd|\/etc\/nginx/g, dir);
  // The default paths are outside of the test's directory.
  const paths = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((it) => `${it}_temp_path ${it};`);
  return `daemon off; master_process off; pid nginx.pid; error_log nginx.log; events {}
    http { ${paths.join(" ")} access_log off; server { listen 127.0.0.1:${port}; ${server} } }`;
}

/** Starts the node, the authenticator and nginx. `cleanups` receives the functions that stop them. */
export async function start(cleanups) {
  const dir = await mkdtemp(join(tmpdir(), "taskd-sso-"));
  cleanups.push(() => rm(dir, { recursive: true }));
  const write = (name, content) => writeFile(join(dir, name), content);
  const [rpc, direct, proxy] = await freePorts(3);
  const taskd = async (...args) => {
    const options = { env: { ...process.env, TASKD_ADDR: `127.0.0.1:${rpc}` }, timeout: TIMEOUT_MS };
    return JSON.parse((await promisify(execFile)(TASKD_BINARY, [...args, "-o", "json"], options)).stdout);
  };
  const daemon = (program, args, env) => {
    const child = spawn(program, args, {
      env: { ...process.env, ...env },
      stdio: ["ignore", "ignore", "inherit"],
    });
    const exited = once(child, "exit");
    cleanups.push(() => child.kill() && exited);
    return child;
  };

  const token = await taskd("token", "new", "nginx");
  const other = await taskd("token", "new", "other");
  const rules = `${documented("toml")[0]}\n${other.entry}`
    .replace("HASH", token.sha256)
    .replace('"user:root"', `"user:root", "user:${process.getuid()}"`)
    .replace('"user:*"', '"user:*", "token:other"');
  await write("access.toml", rules);
  await write(
    "taskd.toml",
    `node = { id = "n1", listen = "127.0.0.1:${rpc}", data_dir = "${dir}/data", socket = "${dir}/taskd.sock" }
    coordination = { embedded = true, embedded_listen = "127.0.0.1:0" }
    http.listen = "127.0.0.1:${direct}"
    access.file = "${dir}/access.toml"
    exec.allow = true
    vip.backend = "dry-run"
    log.level = "warn"`,
  );
  const node = daemon(TASKD_BINARY, ["serve", "--config", join(dir, "taskd.toml")]);

  const sessions = new Map();
  /** Creates a session, and returns the header with its cookie. */
  const login = (email, ...groups) => {
    const id = randomUUID();
    sessions.set(id, { email, groups });
    return { Cookie: `session=${id}` };
  };
  const mock = authenticator(sessions, login).listen(join(dir, "http.sock"));
  cleanups.push(() => mock.close());

  await write("taskd-token.conf", documented("nginx")[0].replace("TOKEN", token.token));
  await write("nginx.conf", nginxConfig(dir, proxy));
  daemon(NGINX_BINARY, ["-p", dir, "-e", "stderr", "-c", "nginx.conf"], { LD_LIBRARY_PATH: NGINX_LIBRARIES });
  await until("the node", async () => (await send(direct, "/leader")).status === 200);
  await until("nginx", () => send(proxy, "/"));
  await taskd("config", "apply", new URL("jobs.toml", import.meta.url).pathname);

  return {
    direct,
    proxy,
    url: `http://127.0.0.1:${proxy}/`,
    tokens: { proxy: token.token, other: other.token },
    sessions,
    login,
    taskd,
    /** Changes the guide's rules, and makes the node reload them. */
    async reload(change) {
      await write("access.toml", change(rules));
      node.kill("SIGHUP");
    },
  };
}
