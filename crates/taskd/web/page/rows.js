// The tasks that match a filter: pages that are fetched as one scrolls, and what is selected among them.
import { get, now } from "./api.js";
import { hasNewFilters, later, listTasks, pointed, reads, seek, want } from "./cluster.js";
import { dateRange } from "./dates.js";
import { cause, title } from "./format.js";
import { CAN } from "./states.js";
import { draw, isList, s } from "./store.js";

const PAGE = 100;
const EMPTY_PAGES_MAX = 50; // in a row, after which a search of the history waits for the user
const SEARCH_MS_MAX = 5_000; // time for which an incomplete search continues before it waits for the user
const SEARCH_INTERVAL_MS = 5_000; // between two refreshes of a search, which costs more than a list
const ID = /^[0-9a-f]{4,32}$/;

export const found = {
  key: null, // the filter that these tasks match
  filter: {}, // the same as the API has applied it, for bulk actions
  rows: [],
  ids: new Map(), // the same rows by id
  next: null, // cursor of the next page
  emptyPages: 0, // consecutive pages that had a cursor but no tasks
  searchedMs: 0, // the time spent on incomplete pages since the user last continued the search
  isSlow: false, // true if a page was incomplete; such a list is not refreshed automatically
  readAt: 0, // the time of the first page
  asOf: 0, // the same by the leader's clock; bulk actions exclude the tasks that began to match later
  total: null, // how many match, if the leader knows
  busy: null, // aborts the request that runs
  first: null, // ends when the first page is there
  problem: "",
  warnings: [], // the reasons why matching tasks may be missing
  marked: new Map(), // selected rows by id
  every: null, // or all that match: how many of them can have each order
  waits: false, // true while newer tasks are not shown, so that no row moves
  anchor: "", // the row that was selected last, from which a range begins
};

/** What a row shows; the whole task would fill the memory at a hundred thousand rows. */
const brief = ({ id, spec, state, attempts, attempt_count, submitted_ms, finished_ms, not_before_ms, progress, note, run_started_ms, acknowledged, archived, params, preview, workflow, output_line }) => ({
  id, state, submitted_ms, finished_ms, not_before_ms, progress, archived, params, preview, workflow,
  title: title(spec, id),
  kind: spec.kind,
  isGate: Boolean(spec.rules?.step?.gate),
  owner: spec.owner,
  job: spec.rules?.job,
  schedule: spec.origin?.schedule,
  after: spec.rules?.after ?? [],
  acknowledged: Boolean(acknowledged),
  node: attempts.at(-1)?.node,
  tries: attempt_count,
  began: run_started_ms ?? attempts[0]?.started_ms ?? attempts[0]?.assigned_ms,
  end: cause({ state, note, attempts, spec, output_line }),
});

const conditions = ({ q, argument, error, state, node, kind, schedule, job, run, group, workflow_state, version }) => ({
  search: q?.trim(), argument: argument?.trim(), error: error?.trim(), state, node, kind, schedule, job, run,
  failure_group: group,
  ...(s.view === "workflows" && { workflows: true, workflow_state, workflow_version: version ? Number(version) : undefined }),
});

/** True if the list shows the history: finished tasks, including archived ones. It is not updated automatically. */
export const isHistory = () => Boolean(s.filter.history);

function historyFilter() {
  if (!isHistory()) return {};
  const { since, until } = dateRange();
  return { history: true, ended_since_ms: since, ended_until_ms: until };
}

/** True if the filter selects by something that steps have and runs lack. Such a list always includes steps. */
export const selectsSteps = () => Boolean(s.view === "workflows" || s.filter.node || s.filter.kind || s.filter.run || s.filter.group);

/** True if the filter examines the arguments or errors of tasks. */
export const isSearch = () => ["q", "argument", "error"].some((name) => s.filter[name]?.trim());

/** True if the list includes steps. A search does so by default, because it would otherwise miss their arguments. */
export const showsSteps = () => selectsSteps() || (s.filter.steps ? s.filter.steps === "1" : isSearch());

/** True if the list can contain decisions, and the user has not requested them. A failing decision is a member of its group.
 * A leader before release 0.5 would reject a bulk action with this filter. */
const hidesDecisions = () => showsSteps() && s.view === "tasks" && !s.filter.decisions && !s.filter.group && !(s.status?.level < 5);

const stepFilter = () => (showsSteps() ? {} : { without_steps: true });

const listFilter = () => ({ ...conditions(s.filter), without_decisions: hidesDecisions() || undefined });

/** Requests a page, and returns it with the filter that was applied. A leader before release 0.5 can search only names. */
async function request(filter, cursor, signal) {
  const optional = stepFilter();
  try {
    const response = await listTasks({ ...filter, ...historyFilter(), cursor, limit: PAGE }, optional, signal);
    const applied = Object.entries({ ...filter, ...(hasNewFilters() && optional) }).filter(([, value]) => value || value === 0);
    return { ...response, filter: Object.fromEntries(applied) };
  } catch (error) {
    if (error.status !== 409 || !filter.search) throw error;
    const response = await request({ ...filter, search: undefined, name: filter.search }, cursor, signal);
    return { ...response, warnings: [...(response.warnings ?? []), "only names were searched, because the leader runs an older release"] };
  }
}

/** Returns the time of a page. The browser's clock can be behind the leader's, which must not exclude a listed task. */
const listTime = (tasks) => Math.max(now(), ...tasks.flatMap(({ submitted_ms, finished_ms, attempts }) =>
  [submitted_ms, finished_ms ?? 0, attempts.at(-1)?.ended_ms ?? attempts.at(-1)?.assigned_ms ?? 0]));

async function page(cursor) {
  found.busy?.abort();
  const abort = (found.busy = new AbortController());
  const { key } = found;
  try {
    const { problem } = isHistory() ? dateRange() : {};
    if (problem) throw new Error(problem);
    const requested = listFilter();
    const startedAt = Date.now();
    const [{ tasks, total, next, incomplete, filter, warnings = [] }, named] = await Promise.all([
      request(requested, cursor, abort.signal),
      cursor || !ID.test(requested.search ?? "") ? null : byId(requested.search, abort.signal),
    ]);
    if (found.key !== key || abort.signal.aborted) return;
    if (!found.fresh) {
      scrollTo(0, 0);
      unmark(); // the rows of the previous filter could still be selected
    }
    if (!cursor) Object.assign(found, { filter, rows: [], ids: new Map(), emptyPages: 0, searchedMs: 0, isSlow: false, readAt: now(), asOf: listTime(tasks) });
    if (named) add({ ...brief(named), isIdMatch: true });
    for (const task of tasks) add({ ...brief(task), isIdMatch: false });
    found.emptyPages = tasks.length > 0 ? 0 : found.emptyPages + 1;
    if (incomplete) Object.assign(found, { searchedMs: found.searchedMs + Date.now() - startedAt, isSlow: true });
    found.warnings = [...new Set([...(cursor ? found.warnings : []), ...warnings])];
    Object.assign(found, { next, total: named ? null : total, problem: "", fresh: true });
    if (!cursor) seek("tabs");
  } catch (error) {
    if (abort.signal.aborted) return;
    found.problem = error.message;
    // The rows of the previous filter would look like the result of this one.
    if (!found.fresh) Object.assign(found, { rows: [], ids: new Map(), total: null, warnings: [], marked: new Map(), every: null });
  } finally {
    if (found.busy === abort) found.busy = null;
    draw();
  }
}

/** Appends a row, or updates it if it is already listed. */
function add(row) {
  if (found.ids.has(row.id)) return Object.assign(found.ids.get(row.id), row);
  found.rows.push(row);
  found.ids.set(row.id, row);
}

/** Returns true if selecting all matching tasks selects this row. No filter matches an ID. */
export const matchesFilter = ({ archived, isIdMatch }) => !archived && !isIdMatch;

/** Ids are no names, so they are looked up apart. */
const byId = (id, signal) => get(`tasks/${id}`, {}, signal).catch(() => null);

/** Fetches until `count` rows are there, page by page; a leader looks at a few thousand tasks for each page. */
export function need(count) {
  if (!isList() || found.busy || found.problem || !found.next || isSuspended() || found.rows.length >= count) return;
  page(found.next).then(() => need(count));
}

/** True if a search has stopped before its end, because it has taken too long or has found nothing for many pages. */
export const isSuspended = () => Boolean(found.next) && (found.searchedMs >= SEARCH_MS_MAX || (isHistory() && found.emptyPages >= EMPTY_PAGES_MAX));

/** Continues a suspended search. */
export const searchFurther = () => Object.assign(found, { emptyPages: 0, searchedMs: 0 });

/** True if the list is refreshed only on request. */
export const isSnapshot = () => isHistory() || found.isSlow;

/** Begins with another filter. What was found before stays until there is something new to show. */
export function search() {
  const key = JSON.stringify([listFilter(), stepFilter(), isHistory() && [s.filter.from, s.filter.to]]);
  // A link reads the history again, whereas Back returns to the rows that were left.
  if (found.key === key && (!isHistory() || history.state)) return want(s.view);
  Object.assign(found, { key, fresh: false, problem: "", next: null, every: null });
  found.marked.clear();
  found.first = page();
}

/** Rows wait while one is selected, has the focus or is pointed at, and while the reader is further down: none of them moves. */
async function refresh() {
  if (!isList() || found.busy) return;
  if (s.filter.group) want("failed");
  if (!found.fresh) return page();
  if (found.problem) return retry();
  if (isSnapshot() || (isSearch() && now() - found.readAt < SEARCH_INTERVAL_MS)) return;
  const selected = found.marked.size > 0 || found.every;
  found.waits = selected || scrollY > 200 || pointed(".tasks tbody") || document.querySelector(".tasks tbody :focus") !== null;
  if (!found.waits) await page();
  else if (!selected) later(s.view);
}

reads("tasks", refresh);
reads("workflows", refresh);

/** A page that failed is asked for again. */
function retry() {
  found.problem = "";
  need(found.rows.length + 1);
}

/** After an order everybody wants to see what became of it; `every` row may have changed. */
export function renew(every) {
  if (isList() && (every || scrollY < 200)) page();
}

/** A change that a loaded row shows at once, without a request. */
export function patch({ task, state }) {
  const row = found.ids.get(task);
  if (row && state) row.state = state;
}

export function mark(id, range) {
  const to = found.rows.findIndex((row) => row.id === id);
  const from = range ? found.rows.findIndex((row) => row.id === found.anchor) : to;
  if (found.every) found.marked = new Map(found.rows.filter(matchesFilter).map((row) => [row.id, row])); // all but this one
  found.every = null;
  const on = !found.marked.has(id);
  for (const row of found.rows.slice(Math.min(from < 0 ? to : from, to), Math.max(from, to) + 1)) {
    if (on && !row.archived) found.marked.set(row.id, row);
    else found.marked.delete(row.id);
  }
  found.anchor = id;
}

export function unmark() {
  found.every = null;
  found.marked.clear();
}

/** The selected rows that can have an order. */
export const able = (what) => [...found.marked.values()].filter(({ state, isGate }) => CAN[what].includes(state) && !(what === "run-now" && isGate));
