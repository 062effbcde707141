// Keeps what is known of the cluster up to date: the stream says what has changed, and only that is asked for, once a second at most.
import { get, now, part } from "./api.js";
import { title } from "./format.js";
import { draw, s } from "./store.js";
import { BAD } from "./states.js";

const PACE = 1_000;
const CHANGES_MAX = 200;
const CACHE_MAX = 500;

const LISTS = {
  me: async () => (s.me = await get("me")),
  nodes: async () => (s.nodes = (await get("nodes")).nodes),
  vips: async () => (s.vips = (await get("vips")).services),
  schedules: async () => (s.schedules = (await get("schedules")).schedules),
  async failed() {
    if (s.failed && pointed(".problems")) return later("failed");
    s.failed = (await get("tasks", { state: BAD.join(), limit: 100 })).tasks;
  },
  past: async () => past((await get("tasks", { ended_since_ms: now() - 6 * 3_600_000, limit: 40 })).tasks),
};

/** True while the reader points at it, so that nothing there may move: the next click would hit something else. */
export const pointed = (selector) => matchMedia("(hover: hover)").matches && document.querySelector(`${selector}:hover`) !== null;

/** Asks for a list once nobody points at it any more. */
export const later = (name) => setTimeout(want, PACE, name);

/** Lists that the overview shows. */
export const OVERVIEW = ["vips", "nodes", "schedules", "failed"];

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

async function readOne(name) {
  // The others would keep a connection busy until they are refused.
  if (s.status?.health === "no_leader" && !WITHOUT_LEADER.includes(name)) return;
  asked.add(name);
  try {
    await LISTS[name]();
    s.known[name] = now();
    s.refused = null;
  } catch (error) {
    if (error.status === 401 || error.status === 403) s.refused = error.message;
    // Otherwise the stream tells why, and what was known stays.
  }
  asked.delete(name);
  want(); // it may have changed meanwhile
  draw();
}

const NAMED = {
  task: ["nodes"],
  node: ["nodes", "vips"],
  leader: ["nodes", "vips"],
  vip: ["vips"],
  schedule: ["schedules"],
  cluster: ["nodes", "failed", "tasks"],
};

/** Takes a change in: it stands among the events, and what it names is read again. */
export function changed(change) {
  if (isNews(change)) remember([change]);
  if (s.view === "") want(...(NAMED[change.what] ?? []));
  if (change.what !== "task") return;
  const failed = s.failed?.find((task) => task.id === change.task);
  if (failed) failed.state = change.state ?? failed.state;
  if (s.view === "" && (failed || BAD.includes(change.state))) want("failed");
}

/** That a task was submitted and runs is told thousands of times a day, and hides the rest. */
const isNews = ({ task, state, words }) => !task || !["scheduled", "blocked", "queued", "running"].includes(state) || / again/.test(words);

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
  remember([...s.changes, ...ended.map(({ id, state, spec, finished_ms }) => (
    { id, at_ms: finished_ms, what: "task", task: id, state, words: `${title(spec, id)} ${state.replace("_", " ")}` }))]);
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

/** The last line that a task wrote, which often says what went wrong. */
export const lastLine = ({ id, attempts, spec }) =>
  attempts.length > 0 && !spec.rules?.worker && detail(`${id} ${attempts.length}`, async () => {
    const response = await fetch(`v1/tasks/${id}/output?tail=3`, { signal: AbortSignal.timeout(5_000) });
    return response.ok ? plain(await response.text()).trim().split("\n").pop().slice(0, 300) : "";
  });

/** Text without what colours a terminal. */
export const plain = (text) => text.replace(/\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[@-Z\\^_])/g, "");
