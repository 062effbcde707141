// The tasks that match a filter: pages that are fetched as one scrolls, and what is selected among them.
import { get, now } from "./api.js";
import { hasNewFilters, later, listTasks, pointed, reads, want } from "./cluster.js";
import { dateRange } from "./dates.js";
import { end, title } from "./format.js";
import { CAN } from "./states.js";
import { draw, s } from "./store.js";

const PAGE = 100;
const EMPTY_PAGES_MAX = 50; // in a row, after which a search of the history waits for the user
const ID = /^[0-9a-f]{4,32}$/;

export const found = {
  key: null, // the filter that these tasks match
  rows: [],
  ids: new Map(), // the same rows by id
  next: null, // cursor of the next page
  emptyPages: 0, // consecutive pages that had a cursor but no tasks
  readAt: 0, // the time of the first page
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

/** Describes how an attempt ended. A failure needs only its message, because the row shows the state. */
const outcome = (how) => how?.failed?.message ?? end(how);

/** What a row shows; the whole task would fill the memory at a hundred thousand rows. */
const brief = ({ id, spec, state, attempts, attempt_count, submitted_ms, finished_ms, progress, note, run_started_ms, acknowledged, archived, params }) => ({
  id, state, submitted_ms, finished_ms, progress, archived, params,
  title: title(spec, id),
  owner: spec.owner,
  job: spec.rules?.job,
  after: spec.rules?.after ?? [],
  acknowledged: Boolean(acknowledged),
  node: attempts.at(-1)?.node,
  tries: attempt_count,
  began: run_started_ms ?? attempts[0]?.started_ms ?? attempts[0]?.assigned_ms,
  end: outcome(attempts.findLast((attempt) => attempt.end)?.end) || note || "",
});

const conditions = ({ q, state, node, kind, schedule, job, run }) => ({ name: q, state, node, kind, schedule, job, run });

/** True if the list shows the history: finished tasks, including archived ones. It is not updated automatically. */
export const isHistory = () => Boolean(s.filter.history);

function historyFilter() {
  if (!isHistory()) return {};
  const { since, until } = dateRange();
  return { history: true, ended_since_ms: since, ended_until_ms: until };
}

/** True if the filter selects by something that steps have and runs lack. Such a list always includes steps. */
export const selectsSteps = () => Boolean(s.filter.node || s.filter.kind || s.filter.run);

const stepFilter = () => (s.filter.steps || selectsSteps() ? {} : { without_steps: true });

/** The filter in the words of the API, for orders to all that match. */
export const filter = () => Object.fromEntries(Object.entries({ ...conditions(s.filter), ...(hasNewFilters() && stepFilter()) }).filter(([, value]) => value));

async function page(cursor) {
  found.busy?.abort();
  const abort = (found.busy = new AbortController());
  const { key } = found;
  try {
    const { problem } = isHistory() ? dateRange() : {};
    if (problem) throw new Error(problem);
    const [{ tasks, total, next, warnings = [] }, named] = await Promise.all([
      listTasks({ ...conditions(s.filter), ...historyFilter(), cursor, limit: PAGE }, stepFilter(), abort.signal),
      cursor || !ID.test(s.filter.q ?? "") ? null : byId(s.filter.q, abort.signal),
    ]);
    if (found.key !== key || abort.signal.aborted) return;
    if (!found.fresh) scrollTo(0, 0);
    const rows = tasks.filter(({ id }) => id !== named?.id && !(cursor && found.ids.has(id))).map(brief);
    if (!cursor) Object.assign(found, { rows: named ? [brief(named)] : [], ids: new Map(), emptyPages: 0, readAt: now() });
    found.emptyPages = rows.length > 0 ? 0 : found.emptyPages + 1;
    found.rows.push(...rows);
    found.warnings = [...new Set([...(cursor ? found.warnings : []), ...warnings])];
    for (const row of found.rows.slice(-rows.length - 1)) found.ids.set(row.id, row);
    Object.assign(found, { next, total: named ? null : total, problem: "", fresh: true });
  } catch (error) {
    if (abort.signal.aborted) return;
    found.problem = error.message;
    // The rows of the previous filter would look like the result of this one.
    if (!found.fresh) Object.assign(found, { rows: [], ids: new Map(), warnings: [] });
  } finally {
    if (found.busy === abort) found.busy = null;
    draw();
  }
}

/** Ids are no names, so they are looked up apart. */
const byId = (id, signal) => get(`tasks/${id}`, {}, signal).catch(() => null);

/** Fetches until `count` rows are there, page by page; a leader looks at a few thousand tasks for each page. */
export function need(count) {
  if (s.view !== "tasks" || found.busy || found.problem || !found.next || isSuspended() || found.rows.length >= count) return;
  page(found.next).then(() => need(count));
}

/** True if a search of the history has stopped before its end, because it has found nothing for many pages. */
export const isSuspended = () => isHistory() && Boolean(found.next) && found.emptyPages >= EMPTY_PAGES_MAX;

/** Continues a suspended search. */
export const searchFurther = () => (found.emptyPages = 0);

/** Begins with another filter. What was found before stays until there is something new to show. */
export function search() {
  const key = JSON.stringify([conditions(s.filter), stepFilter(), isHistory() && [s.filter.from, s.filter.to]]);
  // A link reads the history again, whereas Back returns to the rows that were left.
  if (found.key === key && (!isHistory() || history.state)) return want("tasks");
  Object.assign(found, { key, fresh: false, problem: "", next: null, every: null });
  found.marked.clear();
  found.first = page();
}

/** Rows wait while one is selected, has the focus or is pointed at, and while the reader is further down: none of them moves. */
reads("tasks", async () => {
  if (s.view !== "tasks" || found.busy) return;
  if (!found.fresh) return page();
  if (found.problem) return retry();
  if (isHistory()) return;
  const selected = found.marked.size > 0 || found.every;
  found.waits = selected || scrollY > 200 || pointed(".tasks tbody") || document.querySelector(".tasks tbody :focus") !== null;
  if (!found.waits) await page();
  else if (!selected) later("tasks");
});

/** A page that failed is asked for again. */
function retry() {
  found.problem = "";
  need(found.rows.length + 1);
}

/** After an order everybody wants to see what became of it; `every` row may have changed. */
export function renew(every) {
  if (s.view === "tasks" && (every || scrollY < 200)) page();
}

/** A change that a loaded row shows at once, without a request. */
export function patch({ task, state }) {
  const row = found.ids.get(task);
  if (row && state) row.state = state;
}

export function mark(id, range) {
  const to = found.rows.findIndex((row) => row.id === id);
  const from = range ? found.rows.findIndex((row) => row.id === found.anchor) : to;
  if (found.every) found.marked = new Map(found.rows.filter((row) => !row.archived).map((row) => [row.id, row])); // all but this one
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
export const able = (what) => [...found.marked.values()].filter(({ state }) => CAN[what].includes(state));
