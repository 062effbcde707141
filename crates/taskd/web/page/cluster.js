// Keeps what is known of the cluster up to date: the stream says what has changed, and only that is asked for, once a second at most.
import { plain } from "./ansi.js";
import { get, now } from "./api.js";
import { cause, firstLine, title } from "./format.js";
import { isRequeued, suspensionCause } from "./messages.js";
import { delegated, draw, s } from "./store.js";
import { BAD } from "./states.js";

const PACE = 1_000;
const CHANGES_MAX = 200;
const CACHE_MAX = 500;
const PROBE_PAUSE = 60_000; // time after which filters that the cluster rejected are tried again
const FAILURE_PAGES_MAX = 5;

/** The number of items in each list of the overview. */
export const PROBLEMS_SHOWN = 8;

let rejectedAt = 0;

/** True unless the cluster has rejected the filters that require feature level 3. */
export const hasNewFilters = () => rejectedAt === 0;

/** Lists tasks. The filters in `optional` require feature level 3, and are left out if the cluster rejects them. */
export async function listTasks(query, optional, signal) {
  if (Object.keys(optional).length === 0 || Date.now() - rejectedAt < PROBE_PAUSE) return get("tasks", query, signal);
  try {
    const page = await get("tasks", { ...query, ...optional }, signal);
    rejectedAt = 0;
    return page;
  } catch (error) {
    if (![400, 409].includes(error.status)) throw error;
    const page = await get("tasks", query, signal);
    rejectedAt = Date.now();
    return page;
  }
}

/** Returns true if a later run of a failed task's schedule has succeeded. */
export function hasRecovered({ spec, finished_ms }) {
  const recent = spec.origin && !spec.origin.backfill && s.schedules?.find(({ name }) => name === spec.origin.schedule)?.recent;
  return Boolean(recent?.some(({ state, at_ms }) => state === "succeeded" && at_ms >= finished_ms));
}

/** Lists the latest unacknowledged failures, for a leader that cannot group them. */
export async function recentFailures() {
  const failed = [];
  let cursor;
  // Acknowledged failures, or those of a schedule that has recovered, can fill whole pages.
  for (let page = 0; page < FAILURE_PAGES_MAX; page += 1) {
    const { tasks, next } = await listTasks({ state: BAD.join(), limit: 100, cursor }, { without_steps: true, unacknowledged: true });
    failed.push(...tasks);
    cursor = next;
    if (cursor && !s.schedules) await LISTS.schedules();
    if (!cursor || failed.filter((task) => !hasRecovered(task)).length > PROBLEMS_SHOWN) break;
  }
  return { failed, hasMore: Boolean(cursor) };
}

const LISTS = {
  nodes: async () => (s.nodes = (await get("nodes")).nodes),
  vips: async () => (s.vips = (await get("vips")).services),
  schedules: async () => (s.schedules = (await get("schedules")).schedules),
  past: async () => past((await listTasks({ ended_since_ms: now() - 6 * 3_600_000, limit: 40 }, { without_steps: true })).tasks),
};

/** True while the reader points at it, so that nothing there may move: the next click would hit something else. */
export const pointed = (selector) => matchMedia("(hover: hover)").matches && document.querySelector(`${selector}:hover`) !== null;

/** Asks for a list once nobody points at it any more. */
export const later = (name) => setTimeout(want, PACE, name);

/** Lists that the overview shows. */
export const OVERVIEW = ["vips", "nodes", "schedules", "failed", "maintenance", "workflowCounts", "approvals"];

/** Other modules add what they show: the list of tasks, one task. */
export const reads = (name, read) => (LISTS[name] = read);

const wanted = new Set();
const asked = new Set(); // without an answer yet
let timer = null;
let last = 0;

/** Asks for these lists again, soon. */
export function want(...names) {
  for (const name of names) wanted.add(name);
  if (wanted.size > 0) timer ??= setTimeout(read, Math.max(0, last + PACE - Date.now()));
}

/** Asks for them at once, since somebody waits for them. */
export function seek(...names) {
  for (const name of names) {
    if (asked.has(name)) want(name);
    else readOne(name);
  }
}

function read() {
  timer = null;
  last = Date.now();
  for (const name of [...wanted].filter((name) => !asked.has(name))) {
    wanted.delete(name);
    readOne(name);
  }
}

const WITHOUT_LEADER = ["me", "status", "vips", "vip"];

const DELEGATED = ["me", "jobs", "job", "task", "run", "step"];
const FROM_URL = ["job", "task", "schedule", "vip", "trends"]; // these read the object that the URL names

/** Reads one list now. Never fails. */
export async function readOne(name) {
  if (delegated() && !DELEGATED.includes(name)) return;
  if (FROM_URL.includes(name) && s.view !== name) return;
  // The others would keep a connection busy until they are refused.
  if (s.status?.health === "no_leader" && !WITHOUT_LEADER.includes(name)) return;
  asked.add(name);
  try {
    await LISTS[name]();
    s.known[name] = now();
    // A read can succeed without a request, so only a status shows that access has been granted.
    if (delegated() || (s.status && !s.lost)) s.refused = null;
    if (delegated()) Object.assign(s, { lost: null, unavailable: null });
  } catch (error) {
    if (error.status === 401 || error.status === 403) s.refused = error.message;
    else if (delegated() && error.status === 0) s.lost ??= Date.now();
    else if (delegated()) s.unavailable = error.message;
    // Otherwise the stream tells why, and what was known stays.
  }
  asked.delete(name);
  want(); // it may have changed meanwhile
  draw();
}

const NAMED = {
  task: ["nodes"],
  decision: ["workflowCounts"],
  node: ["nodes", "vips"],
  leader: ["nodes", "vips"],
  vip: ["vips"],
  schedule: ["schedules"],
  cluster: ["nodes", "failed", "workflowCounts"],
};

/** Takes a change in: it stands among the events, and what it names is read again. */
export function changed(change) {
  if (isNews(change) && change.what === "decision") s.decisions = [change, ...s.decisions].slice(0, CHANGES_MAX);
  else if (isNews(change)) remember([change]);
  if (s.view === "") want(...(NAMED[change.what] ?? []));
  if (change.what !== "task") return;
  const isApproval = s.approvals?.gates.some(({ task }) => task.id === change.task);
  if (s.view === "" && (isApproval || change.state === "blocked")) want("approvals");
  const failed = s.failed?.find((task) => task.id === change.task);
  if (failed) failed.state = change.state ?? failed.state;
  if (s.view === "" && (failed || change.state === "retrying" || BAD.includes(change.state))) want("failed");
}

/** That a task was submitted and runs is told thousands of times a day, and hides the rest. */
const isNews = ({ task, state, words }) => !task || !["scheduled", "blocked", "queued", "running"].includes(state) || isRequeued(words);

/** Changes and what stood for them before: a task's end is told once. */
function remember(changes) {
  const same = ({ task, state, id }) => (task ? `${task} ${state}` : id);
  const known = new Set(changes.map(same));
  const others = s.changes.filter((change) => !known.has(same(change)));
  s.changes = [...changes, ...others].sort((one, two) => two.at_ms - one.at_ms).slice(0, CHANGES_MAX);
}

/** The stream begins now; what ended before stands in the list of tasks. */
function past(tasks) {
  const told = new Set(s.changes.map(({ task, state }) => `${task} ${state}`));
  const ended = tasks.filter(({ id, state }) => !told.has(`${id} ${state}`));
  remember([...s.changes, ...ended.map((task) => {
    const { id, state, spec, finished_ms } = task;
    const words = `${title(spec, id)} ${state.replace("_", " ")}${BAD.includes(state) ? `: ${cause(task)}` : ""}`;
    return { id, at_ms: finished_ms, what: "task", task: id, state, words };
  })]);
}

const details = new Map();
let line = Promise.resolve();

/** What a list leaves out is asked for once, one after the other; undefined until it is known. */
function detail(key, load) {
  if (!details.has(key)) {
    if (details.size > CACHE_MAX) details.delete(details.keys().next().value);
    details.set(key, undefined);
    line = line.then(load).then((found) => details.set(key, found) && draw(), () => {});
  }
  return details.get(key);
}

/** The error of a suspended workflow, which only its run reports. It is read again after the workflow has made progress. */
export const suspensionError = ({ id, progress }) => detail(`${id} suspended ${progress?.message}`, async () => suspensionCause((await get(`runs/${id}`)).task.note ?? ""));

/** The last line of a task's output, if the server has not selected a line that explains the failure. */
export const lastLine = ({ id, attempts, spec, output_line }) =>
  !output_line && attempts.length > 0 && !spec.rules?.worker && detail(`${id} ${attempts.length}`, async () => {
    const response = await fetch(`v1/tasks/${id}/output?tail=3`, { signal: AbortSignal.timeout(5_000) });
    return response.ok ? firstLine(plain(await response.text()).trim().split("\n").pop()) : "";
  });
