// The list of tasks or workflows: search, filters, orders for many, and only those rows that can be seen.
import { now } from "./api.js";
import { hasNewFilters, suspensionError } from "./cluster.js";
import { dateFields } from "./dates.js";
import { groupHeading } from "./failures.js";
import { clock, count, moment, plural, span, when } from "./format.js";
import { archivedTag, named, nothing as empty, noTask, order, paramList, preview, progress, toList, toTask, toView, words } from "./parts.js";
import { able, found, isHistory, isSearch, isSnapshot, isSuspended, matchesFilter, need, selectsSteps, showsSteps } from "./rows.js";
import { BAD, CAN, isFinal, state } from "./states.js";
import { draw, isList, s } from "./store.js";
import { TASK_TABS, tab } from "./tabs.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const SPARE = 8; // rows above and below the window, so that scrolling and stepping find some

const TASKS = {
  noun: "task",
  choices: TASK_TABS,
  fields: () => html`${select("node", "All nodes", (s.nodes ?? []).map(({ node }) => node))}
    ${select("kind", "All kinds", [...(s.nodes ?? []).flatMap((node) => node.kinds), ...(s.workflowCounts?.kinds ?? [])].sort())}
    ${select("schedule", "All schedules", (s.schedules ?? []).map(({ name }) => name))}
    ${select("job", "All jobs", [])} ${select("run", "All runs", [])}`,
  headings: html`<th scope="col" class="wide short">Node</th><th scope="col" class="wide number short">Attempts</th>`,
  cells: ({ node, tries }) => html`<td class="wide" title=${node ?? nothing}>${node ?? nothing}</td><td class="wide number">${tries || nothing}</td>`,
  none: noTask,
};

export const tasks = () => list(TASKS);

const heading = ({ noun }) => `${noun[0].toUpperCase()}${noun.slice(1)}`;

/** True if the filter selects failures. Rows must be equally high, so only such lists have two lines for causes. */
const selectsFailures = ({ state: states, group, error }) => Boolean(group || error || states === BAD.join());

/** Renders a list. The layout has what differs between tasks and workflows. */
export function list(layout) {
  const [first, till] = windowed();
  need(till + 100);
  return html`<section class="tasks ${isHistory() ? "history" : ""} ${selectsFailures(s.filter) ? "failing" : ""}">
    <h1 class="unseen">${heading(layout)}s</h1>
    ${s.filter.group ? groupHeading(s.filter.group) : modes(layout)}
    <div class="bar-top">${filters(layout)} ${selection(layout)}</div>
    ${found.warnings.map((warning) => html`<p class="warning" role="status">${state("missed", "Warning")}: ${named(warning)}.</p>`)}
    ${found.rows.length > 0 ? table(layout, first, till) : none(layout)}
    ${isSuspended() ? html`<p class="more dim">Older ${layout.noun}s have not been searched yet. <button data-do="searchFurther">Search further</button></p>` : nothing}
  </section>`;
}

/** Returns true if finished tasks can match these filters. */
const canBeFinal = ({ state: states, workflow_state }) => !workflow_state && (!states || states.split(",").some(isFinal));

/** The history keeps the filters that apply to finished tasks. */
const toListHistory = () => toList({ history: "1", ...(!canBeFinal(s.filter) && { state: "", workflow_state: "" }) });

/** The switch between current tasks and the history. */
function modes(layout) {
  if (!hasNewFilters() && !isHistory()) return nothing;
  const link = (name, href, current) => html`<a href=${href} aria-current=${current ? "true" : "false"}>${name}</a>`;
  return html`<div class="modes">
    <nav aria-label="${heading(layout)} list">
      ${link("Current", toList({ history: "", from: "", to: "" }), !isHistory())}
      ${link("History", toListHistory(), isHistory())}
    </nav>
    ${isHistory() ? dateFields() : nothing}
    ${isHistory() && !s.status.archive ? html`<p class="dim">No archive is configured (<code>archive.url</code>), so purged tasks are not listed.</p>` : nothing}
  </div>`;
}

/** A filter with a list of values. It is omitted if there is nothing to choose. */
export const select = (name, all, values) => values.length > 1 || s.filter[name] ? html`<select name=${name} aria-label=${all}>
  <option value="">${all}</option>
  ${[...new Set([...values, s.filter[name]].filter(Boolean))].map((value) => html`<option value=${value} .selected=${s.filter[name] === value}>${value}</option>`)}
</select>` : nothing;

const textFilter = (name, label, example) => html`<input type="search" name=${name} .value=${s.filter[name] ?? ""}
  placeholder=${label} aria-label=${label} title="For example, ${example}" autocomplete="off" autocapitalize="off" spellcheck="false" />`;

function filters(layout) {
  return html`<form class="filters" role="search">
    <span class="search">
      <input id="search" type="search" name="q" .value=${s.filter.q ?? ""} placeholder="Argument, name, key or ID" aria-label="Search ${layout.noun}s" autocomplete="off" spellcheck="false" /><kbd class="wide">/</kbd>
    </span>
    <span class="conditions">
      ${textFilter("argument", "Exact argument", "customer=4711")} ${textFilter("error", "Error contains", "connection refused")}
    </span>
    <nav aria-label="State">${layout.choices.filter((one) => !isHistory() || canBeFinal(one)).map(tab)}</nav>
    <span class="selects">${layout.fields()}</span>
  </form>`;
}

/** Describes the result of the search. */
function summary({ noun }) {
  const { rows, total, next, busy, fresh, problem, readAt, waits } = found;
  if (problem) return named(problem);
  if (fresh && isSuspended()) return html`${state("missed", "The search is incomplete")}: ${plural(rows.length, noun)} so far`;
  if ((busy && !fresh) || (rows.length === 0 && next)) return "Searching…";
  if (rows.length === 0) return nothing;
  const number = typeof total !== "number" && next ? `${count(rows.length)} or more ${noun}s` : plural(total ?? rows.length, noun);
  if (isSnapshot()) return html`${number}<span class="wide"> as of ${clock(readAt)}, ${isHistory() ? "last finished" : "newest"} first</span>`;
  return `${number}, newest first${waits ? "; updates paused" : ""}`;
}

/** One line above the list that is always there, so that rows stay where they are. */
function selection(layout) {
  const { rows, marked, every, total, next } = found;
  if (!every && marked.size === 0) {
    return html`<p class="selection dim"><span role="status">${summary(layout)}</span> ${layout === TASKS ? stepLinks() : nothing}
      ${isSnapshot() ? html`<button class="quiet" data-do="refresh">Refresh</button>` : nothing}</p>`;
  }
  const act = (what, name, action = what) => {
    const number = every ? every[what] : able(what).length;
    return number > 0 ? order(action, "", `${name} ${count(number)}`) : nothing;
  };
  // Bulk operations do not apply to the history, and would exceed the rows of an incomplete search.
  const more = every || isHistory() || isSuspended() || (total !== null && marked.size >= total) || (total === null && !next && marked.size >= rows.length);
  return html`<p class="selection">
    <b>${every && total === null ? `All matching ${layout.noun}s` : count(every ? total : marked.size)} selected</b>
    ${act("retry", "Retry")} ${act("run-now", "Run now", "runNow")} ${act("cancel", "Cancel")}
    ${more ? nothing : html`<button class="quiet" data-do="every">Select all${total === null ? "" : ` ${count(total)}`}<span class="wide"> matching</span></button>`}
    <button class="quiet" data-do="none">Clear<span class="wide"> selection</span></button>
  </p>`;
}

/** The links that include or exclude the steps of runs, and the decisions of workflows. */
function stepLinks() {
  if (!hasNewFilters() || s.filter.group) return nothing;
  const link = (noun, isShown, change) => html`<a class="all" href=${toList(change)}>${isShown ? "Hide" : "Show"} ${noun}</a>`;
  return html`${selectsSteps() ? nothing : link("steps", showsSteps(), { steps: showsSteps() ? "0" : "1" })}
    ${showsSteps() ? link("decisions", s.filter.decisions, { decisions: s.filter.decisions ? "" : "1" }) : nothing}`;
}

let high = 32; // of one row, as it was measured last
let from = 0;

/** The rows that the window shows now. */
function windowed() {
  const body = document.querySelector(".tasks tbody");
  const row = body?.querySelector("tr[data-id]");
  if (row) high = row.offsetHeight || high;
  const above = body ? Math.max(0, -body.getBoundingClientRect().top) : 0;
  from = Math.max(0, Math.floor(above / high / 4) * 4 - SPARE);
  return [from, Math.min(found.rows.length, from + Math.ceil(innerHeight / high) + 2 * SPARE + 4)];
}

addEventListener("scroll", () => {
  if (!isList()) return;
  const before = from;
  const [, till] = windowed();
  if (from !== before) draw();
  need(till + 100);
}, { passive: true });
addEventListener("resize", draw);

function table(layout, first, till) {
  const gap = (rows) => (rows > 0 ? html`<tr class="gap" aria-hidden="true"><td .style=${`height:${rows * high}px`}></td></tr>` : nothing);
  return html`<table aria-rowcount=${found.next ? -1 : found.rows.length + 1}>
    <thead><tr>
      <th scope="col"><span class="unseen">Selected</span></th><th scope="col">State</th><th scope="col">${heading(layout)}</th>
      ${layout.headings}<th scope="col" class="number time">${isHistory() ? "Finished" : "Submitted"}</th>
      <th scope="col" class="wide number took">Duration</th><th scope="col" class="wide">Details</th>
    </tr></thead>
    <tbody>${gap(first)}${repeat(found.rows.slice(first, till), ({ id }) => id, row(layout, first))}${gap(found.rows.length - till)}</tbody>
  </table>
  <p class="dim more">${found.next && !found.problem && !isSuspended() ? "Loading more…" : nothing}</p>`;
}

/** A started workflow is `running` even while it waits or is suspended. */
const shownState = (task) => (task.state === "running" && ["waiting", "suspended"].includes(task.workflow?.state) ? task.workflow.state : task.state);

function details(task) {
  const { id, end, workflow, not_before_ms } = task;
  const shown = shownState(task);
  if (BAD.includes(shown)) return html`<span class="clamp">${task.acknowledged ? html`<span class="dim">(acknowledged)</span> ` : nothing}${words(end)}</span>`;
  if (shown === "suspended") return words(suspensionError(task) ?? "");
  if (shown === "waiting" && workflow.waiting_for) return html`for ${words(workflow.waiting_for)}${workflow.until_ms ? html`<span class="dim">, until ${when(workflow.until_ms, now())}</span>` : nothing}`;
  if (CAN["run-now"].includes(shown) && !task.isGate) {
    return html`${order("runNow", id, "Run now", task.owner, task.job)} ${not_before_ms > now() ? html`<span class="dim">due in ${span(not_before_ms - now())}</span>` : nothing} ${words(end)}`;
  }
  return task.progress && !task.finished_ms ? progress(task.progress) : nothing;
}

const row = (layout, first) => (task, at) => {
  const { id, began, finished_ms } = task;
  const on = found.every ? matchesFilter(task) : found.marked.has(id);
  return html`<tr data-id=${id} aria-rowindex=${first + at + 2} class=${on ? "on" : ""}>
    <td>${task.archived ? nothing : html`<input type="checkbox" data-do="mark" value=${id} aria-label="Select ${task.title}" .checked=${on} />`}</td>
    <td>${state(shownState(task))}</td>
    <td><span class="title"><a class="open" href=${toTask(id)} title=${id}>${words(task.title)}</a>${task.preview && task.preview !== task.title ? preview(task.preview) : paramList(task.params)}${
      task.isIdMatch ? html`<span class="tag">ID match</span>` : nothing}${task.archived ? archivedTag : nothing}</span></td>
    ${layout.cells(task)}
    <td class="number">${isHistory() ? finished_ms && moment(finished_ms) : when(task.submitted_ms, now())}</td>
    <td class="wide number">${began ? span((finished_ms ?? now()) - began) : nothing}</td>
    <td class="details" title=${(task.state !== "succeeded" && task.end) || nothing}>${details(task)}</td>
  </tr>`;
};

function none(layout) {
  if (found.busy || !found.fresh || found.next) return nothing;
  const filtered = Object.entries(s.filter).some(([name, value]) => value && !["steps", "decisions", "history"].includes(name));
  if (!filtered) return isHistory() ? empty(`No ${layout.noun}s have finished yet.`) : layout.none();
  const mayBeArchived = isSearch() && !isHistory() && s.status?.archive;
  return empty(`No matching ${layout.noun}s.`, mayBeArchived ? html`<a href=${toListHistory()}>Search the archive</a>`
    : html`<a href=${toView(s.view, { history: s.filter.history })}>Show all</a>`);
}
