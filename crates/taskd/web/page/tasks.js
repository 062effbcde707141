// The list of tasks: search, filters, orders for many, and only those rows that can be seen.
import { now } from "./api.js";
import { hasNewFilters } from "./cluster.js";
import { dateFields } from "./dates.js";
import { clock, count, moment, plural, span, when } from "./format.js";
import { archivedTag, named, nothing as empty, noTask, order, paramList, progress, toHistory, toTask, toTasks } from "./parts.js";
import { able, found, isHistory, isSuspended, need, selectsSteps } from "./rows.js";
import { BAD, isFinal, state } from "./states.js";
import { draw, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const FILTERS = [
  ["All", ""],
  ["Failed", BAD.join()],
  ["Running", "running,cancelling"],
  ["Queued", "queued"],
  ["Waiting", "scheduled,blocked,retrying"],
  ["Succeeded", "succeeded"],
  ["Cancelled", "cancelled"],
];
const SPARE = 8; // rows above and below the window, so that scrolling and stepping find some

export function tasks() {
  const [first, till] = windowed();
  need(till + 100);
  return html`<section class="tasks ${isHistory() ? "history" : ""}">
    <h1 class="unseen">Tasks</h1>
    ${modes()}
    <div class="bar-top">${filters()} ${selection()}</div>
    ${found.rows.length > 0 ? table(first, till) : none()}
    ${isSuspended() ? html`<p class="more dim">Older tasks have not been searched yet. <button data-do="searchFurther">Search further</button></p>` : nothing}
  </section>`;
}

/** Returns true if finished tasks can match this value of the state filter. */
const canBeFinal = (states) => !states || states.split(",").some(isFinal);

/** The switch between current tasks and the history, which keeps the filters that apply to both. */
function modes() {
  if (!hasNewFilters() && !isHistory()) return nothing;
  const { state: states } = s.filter;
  const link = (name, href, current) => html`<a href=${href} aria-current=${current ? "true" : "false"}>${name}</a>`;
  return html`<div class="modes">
    <nav aria-label="Task list">
      ${link("Current", toTasks({ ...s.filter, history: "", from: "", to: "" }), !isHistory())}
      ${link("History", toHistory({ ...s.filter, state: canBeFinal(states) && states }), isHistory())}
    </nav>
    ${isHistory() ? dateFields() : nothing}
    ${isHistory() && !s.status.archive ? html`<p class="dim">No archive is configured (<code>archive.url</code>), so purged tasks are not listed.</p>` : nothing}
    ${found.warnings.map((warning) => html`<p role="status">Warning: ${warning}.</p>`)}
  </div>`;
}

function filters() {
  const counts = s.status?.tasks ?? {};
  const sum = (names) => names.reduce((all, name) => all + (counts[name] ?? 0), 0);
  const choice = ([name, states]) => html`<a href=${toTasks({ ...s.filter, state: states })} aria-current=${(s.filter.state ?? "") === states ? "true" : "false"}>
    ${name} ${isHistory() ? nothing : html`<small>${count(sum(states ? states.split(",") : Object.keys(counts)))}</small>`}</a>`;
  const kinds = [...new Set([...(s.nodes ?? []).flatMap((node) => node.kinds), s.filter.kind].filter(Boolean))].sort();
  const select = (name, all, values) => values.length > 1 || s.filter[name] ? html`<select name=${name} aria-label=${all}>
    <option value="">${all}</option>
    ${[...new Set([...values, s.filter[name]].filter(Boolean))].map((value) => html`<option value=${value} ?selected=${s.filter[name] === value}>${value}</option>`)}
  </select>` : nothing;
  return html`<form class="filters" role="search">
    <span class="search">
      <input id="search" type="search" name="q" .value=${s.filter.q ?? ""} placeholder="Name or ID" aria-label="Search tasks" autocomplete="off" spellcheck="false" /><kbd class="wide">/</kbd>
    </span>
    <nav aria-label="State">${FILTERS.filter(([, states]) => !isHistory() || canBeFinal(states)).map(choice)}</nav>
    <span class="selects">${select("node", "All nodes", (s.nodes ?? []).map(({ node }) => node))}
    ${select("kind", "All kinds", kinds)}
    ${select("schedule", "All schedules", (s.schedules ?? []).map(({ name }) => name))}
    ${select("job", "All jobs", [])} ${select("run", "All runs", [])}</span>
  </form>`;
}

/** One line above the list that is always there, so that rows stay where they are. */
function selection() {
  const { rows, marked, every, total, next, busy } = found;
  if (!every && marked.size === 0) {
    const known = total ?? (next ? `${count(rows.length)} or more` : rows.length);
    const words = typeof known === "string" ? `${known} tasks` : plural(known, "task");
    const searching = (busy && !found.fresh) || (rows.length === 0 && next && !isSuspended());
    const sorted = isHistory() ? html`${words}<span class="wide"> as of ${clock(found.readAt)}, last finished first</span>` : `${words}, newest first${found.waits ? "; updates paused" : ""}`;
    return html`<p class="selection dim"><span role="status">${found.problem ? named(found.problem) : searching ? "Searching…" : rows.length > 0 ? sorted : nothing}</span> ${stepsLink()}
      ${isHistory() ? html`<button class="quiet" data-do="refresh">Refresh</button>` : nothing}</p>`;
  }
  const act = (what, name) => {
    const number = every ? every[what] : able(what).length;
    return number > 0 ? order(what, "", `${name} ${count(number)}`) : nothing;
  };
  // Bulk operations do not apply to the history.
  const more = every || isHistory() || (total !== null && marked.size >= total) || (total === null && !next && marked.size >= rows.length);
  return html`<p class="selection">
    <b>${every && total === null ? "All matching tasks" : count(every ? total : marked.size)} selected</b> ${act("retry", "Retry")} ${act("cancel", "Cancel")}
    ${more ? nothing : html`<button class="quiet" data-do="every">Select all${total === null ? "" : ` ${count(total)}`}<span class="wide"> matching</span></button>`}
    <button class="quiet" data-do="none">Clear<span class="wide"> selection</span></button>
  </p>`;
}

/** A link that includes or excludes the tasks that runs have created for their steps. */
function stepsLink() {
  if (!hasNewFilters() || selectsSteps()) return nothing;
  return html`<a class="all" href=${toTasks({ ...s.filter, steps: s.filter.steps ? "" : "1" })}>${s.filter.steps ? "Hide steps" : "Show steps"}</a>`;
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
  if (s.view !== "tasks") return;
  const before = from;
  const [, till] = windowed();
  if (from !== before) draw();
  need(till + 100);
}, { passive: true });
addEventListener("resize", draw);

function table(first, till) {
  const gap = (rows) => (rows > 0 ? html`<tr class="gap" aria-hidden="true"><td .style=${`height:${rows * high}px`}></td></tr>` : nothing);
  return html`<table aria-rowcount=${found.next ? -1 : found.rows.length + 1}>
    <thead><tr>
      <th scope="col"><span class="unseen">Selected</span></th><th scope="col">State</th><th scope="col">Task</th>
      <th scope="col" class="wide">Node</th><th scope="col" class="wide number">Attempts</th><th scope="col" class="number">${isHistory() ? "Finished" : "Submitted"}</th>
      <th scope="col" class="wide number">Duration</th><th scope="col" class="wide">Details</th>
    </tr></thead>
    <tbody>${gap(first)}${repeat(found.rows.slice(first, till), ({ id }) => id, row(first))}${gap(found.rows.length - till)}</tbody>
  </table>
  <p class="dim more">${found.next && !found.problem && !isSuspended() ? "Loading more…" : nothing}</p>`;
}

const row = (first) => (task, at) => {
  const { id, began, finished_ms } = task;
  const on = !task.archived && (Boolean(found.every) || found.marked.has(id));
  return html`<tr data-id=${id} aria-rowindex=${first + at + 2} class=${on ? "on" : ""}>
    <td>${task.archived ? nothing : html`<input type="checkbox" data-do="mark" value=${id} aria-label="Select ${task.title}" .checked=${on} />`}</td>
    <td>${state(task.state)}</td>
    <td><span class="title"><a class="open" href=${toTask(id)} title=${id}>${named(task.title)}</a>${paramList(task.params)}${task.archived ? archivedTag : nothing}</span></td>
    <td class="wide">${task.node ?? nothing}</td>
    <td class="wide number">${task.tries || nothing}</td>
    <td class="number">${isHistory() ? finished_ms && moment(finished_ms) : when(task.submitted_ms, now())}</td>
    <td class="wide number">${began ? span((finished_ms ?? now()) - began) : nothing}</td>
    <td class="wide">${BAD.includes(task.state) ? html`${task.acknowledged ? html`<span class="dim">(acknowledged)</span> ` : nothing}${named(task.end)}` : task.progress && !finished_ms ? progress(task.progress) : nothing}</td>
  </tr>`;
};

function none() {
  if (found.busy || !found.fresh || found.next) return nothing;
  const filtered = Object.entries(s.filter).some(([name, value]) => value && name !== "steps" && name !== "history");
  if (filtered) return empty("No matching tasks.", html`<a href=${isHistory() ? toHistory({}) : "#tasks"}>Show all</a>`);
  return isHistory() ? empty("No tasks have finished yet.") : noTask();
}
