// Begins: what the address asks for, what the stream tells, and how both are drawn.
import { get, now } from "./api.js";
import { showCharts } from "./chart.js";
import { OVERVIEW, changed, readOne, reads, seek, want } from "./cluster.js";
import { notice, status, top } from "./frame.js";
import { job, jobs } from "./jobs.js";
import "./keys.js";
import { listen } from "./live.js";
import { splitSummary } from "./messages.js";
import "./orders.js";
import { overview } from "./overview.js";
import { patch, search } from "./rows.js";
import { revealStep } from "./run.js";
import { schedule } from "./schedules.js";
import { isFinal } from "./states.js";
import { delegated, draw, drawNow, isList, led, painter, s } from "./store.js";
import { showOutput, task } from "./task.js";
import { tasks } from "./tasks.js";
import { areTrendsLive, currentChart, trends } from "./trends.js";
import { upcoming } from "./upcoming.js";
import { vip } from "./vip.js";
import { workers } from "./workers.js";
import { workflows } from "./workflows.js";
import { measureGraph } from "./zoom.js";
import { render } from "./vendor/lit-html.js";

const REFRESH = 10_000; // what no change names, such as when a node was heard
const ARCHIVE_REFRESH = 60_000; // reading the archive is expensive, and its content rarely changes

const $ = (id) => document.getElementById(id);
const views = { tasks, workflows, task, schedule, vip, workers, jobs, job, trends, upcoming };
const DELEGATED_VIEWS = ["jobs", "job", "task"];

painter(() => {
  render(top(), $("top"));
  render(status(), $("status"));
  if (s.status || delegated()) render((views[s.view] ?? overview)(), $("main"));
  render(notice(), $("notice"));
  $("main").className = s.lost || s.loggedOut ? "stale" : led() ? "" : "leaderless";
  showOutput();
  showCharts(currentChart());
  measureGraph();
  revealStep();
  say($("sentence")?.textContent.trim() ?? "");
});

/** Tells screen readers and the tab when the sentence becomes another one, and not each second of a countdown. */
function say(sentence) {
  const words = (text) => text.replace(/\d+/g, "");
  if (words(sentence) !== words($("said").textContent)) $("said").textContent = sentence;
  const [health] = splitSummary(sentence) ?? [""];
  document.title = [health.toLowerCase(), s.status?.answered_by, "taskd"].filter(Boolean).join(" · ");
}

// ── Addresses: `#tasks?state=queued&node=n3`, `#task?id=…`, `#schedule?name=…` hold everything that can be seen ──────

function route() {
  if (delegated() && !DELEGATED_VIEWS.includes(location.hash.slice(1).split("?")[0])) history.replaceState(null, "", "#jobs");
  const [view, query] = location.hash.slice(1).split("?");
  const filter = Object.fromEntries(new URLSearchParams(query));
  const other = view !== s.view || filter.id !== s.filter.id || filter.name !== s.filter.name;
  if (other) Object.assign(s, { task: null, schedule: null, vip: null, job: null, form: null, run: null, step: null, trends: null, outputQuery: "" });
  if (other || filter.step !== s.filter.step || filter.item !== s.filter.item) s.try = 0;
  Object.assign(s, { view: view in views ? view : "", filter });
  if (isList()) search();
  if (other) seek(...(s.view === "" ? OVERVIEW : ["nodes", "schedules", ...(isList() ? [] : [s.view])]));
  else if (s.run) seek("step");
  else if (s.view === "trends") seek("trends");
  return other;
}

/** Whoever comes back finds the same row at the same place. */
addEventListener("hashchange", () => {
  const other = route();
  drawNow();
  if (!other) return;
  s.walked = true;
  const { y, id } = history.state ?? {};
  scrollTo(0, y ?? 0);
  drawNow();
  const row = id && document.querySelector(`[data-id="${id}"] a.open`);
  (row ?? $("main")).focus({ preventScroll: true });
});

document.addEventListener("click", (event) => {
  const { target } = event;
  const link = target.closest?.('a[href^="#"]');
  if (!link) return;
  // A selection within a run replaces the history entry, so that Back leaves the run.
  if (link.matches(".select") && !event.ctrlKey && !event.metaKey && !event.shiftKey) {
    event.preventDefault();
    return location.replace(link.href);
  }
  history.replaceState({ y: scrollY, id: target.closest("[data-id]")?.dataset.id }, "");
}, true);

// ── Live ───────────────────────────────────────────────────────────────────────────────────────────────────────────

const all = () => ["me", "status", ...OVERVIEW, "past", ...(s.view ? [s.view] : [])];
const everything = () => seek(...all());

const heard = {
  status(news) {
    const back = s.lost || (s.status?.health === "no_leader" && news.health !== "no_leader");
    // Without a leader nobody counts: what was counted last stays.
    if (news.health === "no_leader") Object.assign(news, { tasks: s.status?.tasks ?? {}, log: s.status?.log });
    Object.assign(s, { status: news, lost: null });
    s.known.status = now();
    if (back) everything();
    drawNow();
  },
  change(change) {
    changed(change);
    patch(change);
    const isTask = change.what === "task" || change.what === "decision";
    if (isTask && (isList() || s.view === "workers")) want(s.view);
    if (s.view === "task" && s.task?.view.id === change.task) want("task");
    if (s.run && !isFinal(s.run.task.state) && isTask) want("run");
    if (["jobs", "job"].includes(s.view) && (showsRun(change.task) || change.state === "blocked")) want(s.view);
    if (s.view === "vip" && change.what === "vip") want("vip");
    if (s.view === "schedule" && (change.what === "schedule" || isFinal(change.state))) want("schedule");
    draw();
  },
  reset: () => want(...all()),
};

const showsRun = (id) => (s.view === "job" ? [s.job] : s.jobs?.jobs)?.some((one) => one?.recent?.some((run) => run.id === id));

/** A proxy may hold the stream back, and a node may refuse it: only whoever does not answer this either is lost. */
reads("status", async () => {
  const since = Date.now();
  try {
    heard.status(await get("status"));
  } catch (error) {
    if (error.status === 0) s.lost ??= since;
    throw error;
  }
});

let scope = null; // what the page was started for: the name of a delegated caller or of a proxy's user, or ""
const scopeNow = () => (delegated() || s.me?.sso ? s.me.who : "");

// A reload discards the data and the streams that the new caller must not see.
reads("me", async () => {
  s.me = await get("me");
  if (scope !== null && scope !== scopeNow()) location.reload();
});

/** Returns the time between two refreshes of the current view. A delegated caller has no event stream and relies on these. */
function refreshInterval() {
  const state = s.view === "task" ? s.task?.view.state : undefined;
  if (s.view === "trends" ? !areTrendsLive() : s.task?.view.archived && led()) return ARCHIVE_REFRESH;
  if (delegated()) return !led() || (state && !isFinal(state)) ? 1_000 : 3_000;
  return ["workers", "job"].includes(s.view) || state === "running" || (s.schedule?.backfill && !s.schedule.backfill.finished_ms) ? 3_000 : REFRESH;
}

draw();
await readOne("me"); // determines which other requests are permitted
scope = scopeNow();

const reopen = delegated() ? () => {} : listen((event, data) => heard[event](data), () => seek("status"));
document.addEventListener("entered", async () => {
  if (delegated()) return location.reload();
  await readOne("me");
  if (delegated()) return; // the page is reloading
  everything();
  reopen();
});

let refreshed = 0;
setInterval(() => {
  if (document.hidden) return;
  draw();
  if ((s.lost && !delegated()) || Date.now() - refreshed < refreshInterval() - 100) return;
  refreshed = Date.now();
  // Another tab can log in at the proxy as another user, or with other groups.
  want(...(s.view === "" ? OVERVIEW : [s.view]), ...(s.me?.sso ? ["me"] : []));
}, 1_000);

route();
seek(...all().filter((name) => name !== "me" || !s.me));
draw();
