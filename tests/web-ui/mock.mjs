// A stand-in for a node's HTTP server: it serves the page's folder, and answers the page's calls from a scene. Each scene is a path
// of its own, such as /night/, so that the page also runs behind a prefix.
//
//   node mock.mjs [PORT]            then open http://127.0.0.1:PORT/night/
//   The token "secret" makes an operator of somebody who may only look.
import { createServer } from "node:http";
import { readFile } from "node:fs/promises";
import { setTimeout as pause } from "node:timers/promises";
import { fileURLToPath } from "node:url";

import { archived, historyPage, trends } from "./archive.mjs";
import { busy } from "./busy.mjs";
import { oncall } from "./oncall.mjs";
import { pipelines, runView } from "./pipelines.mjs";
import { scenes as plainScenes, task as newTask } from "./scenes.mjs";
import { effectsOf, failureList, groupAction, matchesSearch, NEW_FILTERS, previewOf } from "./search.mjs";

const scenes = { ...plainScenes, pipelines, archived, oncall, busy };

const FOLDER = new URL("../../crates/taskd/web/page/", import.meta.url);
const TYPES = { html: "text/html; charset=utf-8", js: "text/javascript", css: "text/css", svg: "image/svg+xml" };
const VISITS_MAX = 5_000; // tasks that one call may examine, as at a real leader
const FAILED = ["failed", "dead", "timed_out", "lost"];
const CAN = { retry: [...FAILED, "cancelled"], cancel: ["scheduled", "blocked", "queued", "running", "retrying"] };

class Problem extends Error {
  constructor(status, detail, kind = "invalid", code) {
    super(detail);
    this.body = { type: "about:blank", title: kind, status, detail, kind, code, done: "no" };
  }
}

/** One cluster: its scene, who listens, and what has changed. */
class Cluster {
  constructor(name) {
    const { status, ...scene } = scenes[name]();
    Object.assign(this, { leaderless: false, role: "operator", level: 5, jobs: [] }, scene, { status });
    this.listeners = new Set();
    this.log = [];
    this.asked = {}; // how often each path was called, for tests
    for (const [ago, change] of this.changes.toReversed()) this.tell(change, Date.now() - ago * 1000);
  }

  tell(change, at_ms = Date.now()) {
    const entry = { id: `18.${this.log.length + 1}`, at_ms, ...change };
    this.log.push(entry);
    for (const listener of this.listeners) listener("change", entry, entry.id);
  }

  /** Sends the status to all who listen. */
  announce() {
    for (const listener of this.listeners) listener("status", this.status());
  }

  /** Ends every stream, as a node does that dies. */
  hangUp() {
    for (const listener of this.listeners) listener.end();
  }

  /** Takes tasks in: `false` fails soon, and `sleep` runs. */
  submit({ tasks }) {
    const made = tasks.map(({ name, argv }) => {
      const tries = [["n3", 0.01, 0.005, argv[0] === "sleep" ? null : { exited: { code: 1 } }]];
      return newTask(name, argv[0] === "sleep" ? "running" : "failed", { ago: 0.01, argv, tries });
    });
    this.tasks.unshift(...made);
    for (const task of made) this.set(task, task.state);
    return { tasks: made.map(({ id }) => ({ id, existing: false })) };
  }

  set(task, state) {
    Object.assign(task, { state, revision: task.revision + 1, finished_ms: ["cancelled", ...FAILED, "succeeded"].includes(state) ? Date.now() : null });
    this.tell({ what: "task", task: task.id, state, node: task.attempts.at(-1)?.node, words: `${task.spec.name} is ${state}` });
  }

  find(prefix) {
    const found = [...this.tasks, ...(this.archive ?? [])].find((task) => task.id.startsWith(prefix));
    if (!found) throw new Problem(404, `task ${prefix} not found; see taskd task list`, "not_found");
    return found;
  }

  matches(task, query) {
    const { state, name, node, kind, schedule, job, run, without_steps, unacknowledged } = query;
    if (this.level < 3 && (without_steps || unacknowledged)) throw new Problem(409, "jobs require feature level 3", "conflict");
    if (this.level < 5 && NEW_FILTERS.some((name) => name in query)) throw new Problem(409, "the leader cannot search; upgrade it", "conflict");
    if (!matchesSearch(task, query)) return false;
    const { rules } = task.spec;
    if ((job && rules?.job !== job) || (run && rules?.step?.run !== run) || (without_steps && rules?.step) || (unacknowledged && task.acknowledged)) return false;
    return (!state || state.split(",").includes(task.state)) && (!name || (task.spec.name ?? "").includes(name)) &&
      (!node || task.attempts.some((attempt) => attempt.node === node)) && (!kind || task.spec.kind === kind) &&
      (!schedule || task.spec.origin?.schedule === schedule);
  }

  /** A page of tasks, newest first; by their end, if the query names one. */
  list(query) {
    if (query.history) return historyPage(this, query);
    if (query.ended_since_ms) {
      const ended = this.tasks.filter((task) => task.finished_ms >= query.ended_since_ms && this.matches(task, query));
      ended.sort((one, two) => two.finished_ms - one.finished_ms);
      return { tasks: ended.slice(0, query.limit).map(brief), total: null, next: null };
    }
    const from = Number((query.cursor ?? "s0").slice(1));
    const limit = Number(query.limit ?? 1000);
    const found = [];
    let at = from;
    for (; at < this.tasks.length && found.length < limit && at - from < VISITS_MAX; at++) {
      if (this.matches(this.tasks[at], query)) found.push({ ...brief(this.tasks[at]), preview: previewOf(this.tasks[at]) });
    }
    const bare = !query.name && !query.node && !query.kind && !query.schedule && !query.job && !query.run && !query.without_decisions && !NEW_FILTERS.some((name) => name in query);
    const total = bare ? this.tasks.filter((task) => this.matches(task, query)).length : null;
    return { tasks: found, total, next: at < this.tasks.length ? `s${at}` : null };
  }

  change(task, action) {
    if (!CAN[action].includes(task.state)) throw new Problem(409, `${task.id.slice(0, 12)} is ${task.state}: it cannot be ${action === "retry" ? "retried" : "cancelled"}`, "conflict");
    this.set(task, action === "retry" ? "queued" : task.state === "running" ? "cancelling" : "cancelled");
    if (task.state === "cancelling") setTimeout(() => this.set(task, "cancelled"), 400).unref();
    return brief(task);
  }

  runNow(task) {
    const affected = task.run ? task.run.steps.flatMap(({ tasks }) => tasks) : [task];
    for (const delayed of affected.filter(({ state }) => ["scheduled", "retrying"].includes(state))) this.set(delayed, "queued");
    return brief(task);
  }

  bulk({ action, filter = {}, expect, as_of_ms = Date.now() }) {
    if (filter.state?.split(",").some((state) => !CAN[action].includes(state))) throw new Problem(400, `${action} does not apply to a state in the filter`);
    const isCounted = (task) => (action === "retry" ? task.finished_ms : task.submitted_ms) <= as_of_ms;
    const chosen = this.tasks.filter((task) => this.matches(task, filter) && CAN[action].includes(task.state) && isCounted(task));
    if (expect === undefined) return { matched: chosen.length, done: 0, refused: [], refused_more: 0, as_of_ms, ...effectsOf(chosen) };
    if (chosen.length > expect) throw new Problem(409, `${chosen.length} tasks now match, expected ${expect}; try again`, "conflict");
    const refused = chosen.splice(0, chosen.length > 3 ? 1 : 0).map(({ id }) => ({ id, message: "the task has already finished" }));
    const change = { what: "cluster", words: `${chosen.length} tasks: ${action}` };
    for (const task of chosen) Object.assign(task, { state: action === "retry" ? "queued" : "cancelled" });
    this.tell(change);
    return { matched: chosen.length + refused.length, done: chosen.length, refused, refused_more: 0 };
  }

  why({ id, state, why, attempts }) {
    const reason = { queued: "all slots are in use; 12 tasks are ahead in the queue", running: `attempt ${attempts.length} is running on ${attempts.at(-1)?.node}`, succeeded: "the last attempt finished with exit 0" }[state];
    return { id, state, reason: reason ?? "the last attempt failed, and the task has no retries", remedy: null, ...why };
  }

  timeline({ id, state, submitted_ms, finished_ms, attempts, spec, events }) {
    const timeline = [{ at_ms: submitted_ms, what: "submitted", by: spec.owner }, { at_ms: submitted_ms, what: "queued" }];
    for (const { number, node, assigned_ms, ended_ms, end } of attempts) {
      timeline.push({ at_ms: assigned_ms, what: "assigned", attempt: number, node });
      if (end) timeline.push({ at_ms: ended_ms, what: "attempt_ended", attempt: number, node, detail: end.exited ? `exit ${end.exited.code}` : "failed" });
    }
    if (state === "cancelled") timeline.push({ at_ms: finished_ms, what: "cancel_asked", by: "user:ada", through: "n2" });
    if (finished_ms) timeline.push({ at_ms: finished_ms, what: "ended", detail: state });
    return { id, state, timeline: timeline.map((event) => ({ clock: "leader", ...event })), gaps: [], steps: events };
  }
}

const brief = ({ output, why, result, error, run, ...task }) => ({ ...task, spec: { ...task.spec, payload: "" } });

async function body(request) {
  let text = "";
  for await (const chunk of request) text += chunk;
  return text ? JSON.parse(text) : {};
}

/** Answers `v1/…`; what it returns is sent as JSON. */
async function call(cluster, request, response, path, query) {
  const [what, id, verb] = path.split("/").map(decodeURIComponent);
  const order = request.method !== "GET";
  const who = request.headers.cookie?.includes("taskd=secret") ? "token:ops" : "user:ada";
  const role = who === "token:ops" ? "operator" : cluster.role;
  if (what === "login") {
    if ((await body(request)).token !== "secret") throw new Problem(401, "invalid token; create one with taskd token new NAME", "unauthorized");
    response.setHeader("Set-Cookie", "taskd=secret; HttpOnly; SameSite=Strict; Path=/");
    return undefined;
  }
  if (what === "logout") return response.setHeader("Set-Cookie", "taskd=; Max-Age=0; Path=/") && undefined;
  if (what === "me") return { who, role, node: "n2", cluster: "4f3a9b21".repeat(4), version: "0.2.0" };
  if (order) setTimeout(() => cluster.announce(), 50);
  if (order && role === "reader") throw new Problem(403, `${who} has read-only access; log in with an operator token`, "invalid");
  if (role === "denied") throw new Problem(403, `${who} has no access to this node; send a bearer token, or add the user to the access rules`);
  if (what === "status") return cluster.status();
  if (what === "events") return events(cluster, request, response);
  if (what === "vips" && id) {
    const found = cluster.vips.find(({ service }) => service === id);
    if (!found) throw new Problem(404, `service ${id} not found`, "not_found");
    if (verb !== "why") return { done: `moving ${id} to ${found.order[1]}` };
    return { service: id, state: found.state, reasons: [`held by ${found.holder}, the first eligible node`], remedy: null };
  }
  if (what === "vips") return { revision: 3, services: cluster.vips, nodes: [], drained: {}, events: [], answered_by: "n2", notes: [] };
  if (cluster.leaderless) throw new Problem(503, "the cluster has no leader; no changes were made", "no_leader");
  if (what === "nodes" && verb === "maintenance") return { in_maintenance: request.method !== "DELETE", waiting_for: [], warnings: [] };
  if (what === "nodes") return { paused: null, nodes: cluster.nodes };
  if (what === "workers") return cluster.workers ?? { workers: [], total: 0, kinds: [], oldest_result_ms: null };
  if (what === "failures") return order ? groupAction(cluster, await body(request)) : failureList(cluster, query);
  if (what === "trends" && !cluster.archive) throw new Problem(409, "no archive is configured", "conflict");
  if (what === "trends") return trends(cluster, query);
  if (what === "jobs" && !id) return { jobs: cluster.jobs };
  if (what === "jobs") {
    const found = cluster.jobs.find(({ name }) => name === id);
    if (!found) throw new Problem(404, `job ${id} not found`, "not_found");
    return verb ? { id: found.recent[0].id, existing: false } : found;
  }
  if (what === "runs") return runView(cluster.find(id), query);
  if (what === "schedules" && id) {
    const found = cluster.schedules.find(({ name }) => name === id);
    if (!found) throw new Problem(404, `schedule ${id} not found`, "not_found");
    if (verb === "trigger") cluster.tasks.unshift(newTask(id, "queued", { schedule: id, ago: 0 }));
    if (verb === "trigger") return { task: cluster.tasks[0].id, schedule: found };
    if (verb) found.paused = verb === "pause";
    if (verb) return { changed: true, schedule: found };
    return found;
  }
  if (what === "schedules") return { schedules: cluster.schedules.map(({ runs, ...schedule }) => schedule), next: null };
  if (what !== "tasks") throw new Problem(404, `${path} not found`, "not_found");
  if (!id) return order ? cluster.submit(await body(request)) : cluster.list(query);
  if (id === "bulk") return cluster.bulk(await body(request));
  const task = cluster.find(id);
  if (verb === "output") return output(cluster, task, request, response, query);
  if (verb === "payload" || verb === "result") return value(task.stored?.[verb], response, query);
  if (verb === "why" || verb === "timeline") return cluster[verb](task);
  if (verb === "cancel-preview" && cluster.level < 5) throw new Problem(409, "the leader has no previews; upgrade it", "conflict");
  if (verb === "cancel-preview") return { matched: 1, ...effectsOf([task]) };
  if (verb === "run-now") return cluster.runNow(task);
  if (verb === "acknowledge") return brief(Object.assign(task, { acknowledged: { by: who, at_ms: Date.now(), ...(await body(request)) } }));
  if (verb) return cluster.change(task, verb);
  const { output: _, why, run, stored, ...view } = task;
  return view;
}

/** Sends a large value, or reports it as lost. */
function value(text, response, query) {
  if (text === undefined) throw new Problem(404, "the value is missing", "not_found", "lost_value");
  response.writeHead(200, { "Content-Type": "application/octet-stream", "Content-Disposition": "attachment" });
  response.end(Buffer.from(text).subarray(0, Number(query.bytes_max ?? Infinity)));
  return null;
}

function events(cluster, request, response) {
  response.writeHead(200, { "Content-Type": "text/event-stream", "Cache-Control": "no-store" });
  const send = (event, data, id) => response.write(`event: ${event}\n${id ? `id: ${id}\n` : ""}data: ${JSON.stringify(data)}\n\n`);
  send("status", cluster.status());
  for (const entry of cluster.log.slice(-50)) send("change", entry, entry.id);
  const every = setInterval(() => send("status", cluster.status()), 10_000);
  send.end = () => response.destroy();
  cluster.listeners.add(send);
  request.on("close", () => clearInterval(every) || cluster.listeners.delete(send));
  return null;
}

async function output(cluster, task, request, response, query) {
  const number = Number(query.attempt) || task.attempts.length;
  if (request.headers.accept !== "text/event-stream") return response.end([task.output[number - 1] ?? ""].flat().join("")) && null;
  response.writeHead(200, { "Content-Type": "text/event-stream", "Taskd-Attempt": number });
  // Offsets count lines here. A test sets `task.cut` to interrupt the stream after every line: "reset" or "close".
  const send = (text, line) => response.write(`event: output\nid: ${number}.${line}\ndata: ${JSON.stringify({ text })}\n\n`);
  const last = request.headers["last-event-id"]?.split(".")[1];
  if (last === undefined) for (const chunk of [task.output[number - 1] ?? ""].flat()) send(chunk, 0);
  for (let line = Number(last ?? 0) + 1; query.follow && task.state === "running" && !response.destroyed; line++) {
    send(`region ${line} of 4096: clean\n`, line);
    response.write(": keep-alive\n\n");
    await pause(250);
    if (task.cut) return (task.cut === "reset" ? response.destroy() : response.end()) && null;
  }
  response.end("event: end\ndata: {}\n\n");
  return null;
}

async function file(response, path) {
  const name = path === "" ? "index.html" : path.replace(/^page\//, "");
  const type = TYPES[name.split(".").at(-1)];
  const text = type && !name.includes("..") && (await readFile(new URL(name, FOLDER)).catch(() => null));
  if (!text) throw new Problem(404, `${path} not found`, "not_found");
  response.setHeader("Content-Security-Policy", "default-src 'self'");
  response.setHeader("Cache-Control", "no-store");
  response.setHeader("Content-Type", type);
  response.end(text);
}

/** Starts the server. Its clusters can be changed by tests: `mock.cluster("night").tell(…)`. */
export async function start(port = 0) {
  const clusters = new Map();
  const cluster = (name) => {
    if (!clusters.has(name)) clusters.set(name, new Cluster(name));
    return clusters.get(name);
  };
  const server = createServer(async (request, response) => {
    try {
      const { pathname, searchParams } = new URL(request.url, "http://mock");
      const [, name, path] = /^\/(\w+)\/(.*)$/.exec(pathname) ?? [];
      if (!Object.hasOwn(scenes, name ?? "")) throw new Problem(404, `scenes are ${Object.keys(scenes).join(", ")}`);
      const [, api] = /^v1\/(.*)$/.exec(path) ?? [];
      if (api === undefined) return await file(response, path);
      const known = cluster(name);
      known.asked[api] = (known.asked[api] ?? 0) + 1;
      if (known.down) return request.socket.destroy();
      const answer = await call(known, request, response, api, Object.fromEntries(searchParams));
      if (answer === null) return;
      response.writeHead(answer === undefined ? 204 : 200, { "Content-Type": "application/json" });
      response.end(answer === undefined ? "" : JSON.stringify(answer));
    } catch (error) {
      const problem = error.body ?? new Problem(500, String(error.stack)).body;
      response.writeHead(problem.status, { "Content-Type": "application/problem+json" });
      response.end(JSON.stringify(problem));
    }
  });
  await new Promise((resolve) => server.listen(port, "127.0.0.1", resolve));
  const close = () => {
    server.closeAllConnections();
    return new Promise((resolve) => server.close(resolve));
  };
  return { url: `http://127.0.0.1:${server.address().port}`, cluster, reset: () => clusters.clear(), close };
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const { url } = await start(Number(process.argv[2] ?? 11200));
  for (const name of Object.keys(scenes)) console.log(`${url}/${name}/`);
}
