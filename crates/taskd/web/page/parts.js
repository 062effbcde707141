// Small pieces that several views share.
import { cause, count, end, isRun, moment } from "./format.js";
import { capitalized, explainedTask, isCommand } from "./messages.js";
import { CAN } from "./states.js";
import { led, may, s } from "./store.js";
import { html, nothing as none, svg } from "./vendor/lit-html.js";

export const last = (list) => list[list.length - 1];

export const toTask = (id) => `#task?id=${id.slice(0, 12)}`;
export const toView = (view, filter) => `#${view}?${new URLSearchParams(Object.entries(filter).filter(([, value]) => value))}`;
export const toTasks = (filter) => toView("tasks", filter);
/** Returns the URL of the current list with changed filters. */
export const toList = (change) => toView(s.view, { ...s.filter, ...change });
export const toHistory = (filter) => toTasks({ history: "1", ...filter });
export const toTrends = (filter) => toView("trends", filter);
export const toJob = (name) => `#job?${new URLSearchParams({ name })}`;
export const toStep = ({ run, step, index }) => `${toTask(run)}&${new URLSearchParams({ step, item: index ?? 0 })}`;
export const toVip = (name) => `#vip?${new URLSearchParams({ name })}`;
export const toSchedule = (name) => `#schedule?${new URLSearchParams({ name })}`;

/** What people named: it cannot turn the words around it, whatever direction it is written in. */
export const named = (text) => html`<bdi>${text}</bdi>`;

const WORD_MAX = 30; // characters; hiding a longer word entirely could leave its line almost empty

/** Like `named`, for text that the style sheet may truncate. The ellipsis then replaces whole words. */
export const words = (text) => named(text.split(/(\s+)/).map((part, at) =>
  (at > 0 && at % 2 === 0 && part.length <= WORD_MAX ? html`<span class="word">${part}</span>` : part)));

/** The parameters of a run on one line, for lists. The tick of a backfill precedes them. */
export const paramList = (params = {}, tick_ms = 0) =>
  preview([tick_ms && `for ${moment(tick_ms)}`, ...Object.entries(params).map((pair) => pair.join("="))].filter(Boolean).join(" "));

/** The arguments of a task on one line. */
export const preview = (text) => (text ? html`<span class="params dim" title=${text}>${words(text)}</span>` : none);

/** Column heads: `["Last seen", "wide number"]` is a name and its classes. */
export const head = (...columns) =>
  html`<thead><tr>${columns.map(([name, kind = ""]) => html`<th scope="col" class=${kind}>${name}</th>`)}</tr></thead>`;

/** An order. Who may not give it, or finds no leader, can still focus the button and learns why. */
export function order(what, value, name, owner, job) {
  const why = may(owner, job);
  return html`<button data-do=${what} .value=${value} aria-disabled=${why ? "true" : none} title=${why || none}>${name}</button>`;
}

/** A button that retries a task, or resumes a run. */
export const retry = ({ id, spec }) => order("retry", id, isRun(spec) ? "Resume" : "Retry", spec.owner, spec.rules?.job);

/** Returns true if a task waits for its start time or for a retry. The sleep of a run is not such a delay. */
export const isDelayed = ({ state, spec, archived }) => CAN["run-now"].includes(state) && !spec.rules?.step?.gate && !archived;

/** A button that ends the delay of a task, or the backoff of a run's steps. */
export const runNow = ({ id, spec }) => order("runNow", id, "Run now", spec.owner, spec.rules?.job ?? spec.rules?.step?.job);

/** Links to the history and the trend of a job or a schedule. */
export const archiveLinks = (by, name) => html`<a class="button" href=${toHistory({ [by]: name })}>History</a> <a class="button" href=${toTrends({ by, name })}>Trend</a>`;

/** The label of a task that exists only in the archive. */
export const archivedTag = html`<span class="tag">archived</span>`;

/** A list of `[name, value]` pairs, without those that have no value. */
export const factList = (all) => html`<dl class="facts">${all.map(([name, fact]) => (fact ? html`<dt>${name}</dt><dd>${fact}</dd>` : none))}</dl>`;

/** The placeholder for a view whose data has not arrived yet. */
export const loading = (what) => html`<p class="empty dim">${led() ? "Loading…" : `Waiting for a leader. ${what} will load when one is available.`}</p>`;

/** A text with a button that copies it; a button with a name of its own does not show the text. */
export const copy = (text, name = "") => html`<span class="copy">
  <code ?hidden=${Boolean(name)}>${text}</code><button data-do="copy" .value=${text} aria-label=${name ? none : `Copy ${text}`}>${name || "Copy"}</button>
</span>`;

/** A button that copies a value that is shown next to it. */
export const copyButton = (text, name) =>
  html`<button class="copies" data-do="copy" .value=${text} aria-label="Copy the ${name}">Copy</button>`;

/** From and to in percent; red is its end, for that is what went wrong. Inline styles are forbidden. */
export const bar = (from, to, bad, waited = from) => html`<svg width="100%" height="8" aria-hidden="true">
  <rect x="${waited}%" y="3.5" width="${Math.max(0, from - waited)}%" height="1" />
  <rect x="${from}%" width="${Math.max(0.3, to - from)}%" height="8" rx="1" />
  ${bad ? svg`<svg x="${to}%" overflow="visible"><rect class="bad" x="-4" width="4" height="8" /></svg>` : none}
</svg>`;

export const progress = ({ percent, message }) => html`${percent === undefined || percent === null ? none : html`
  <svg class="progress" width="80" height="6" aria-hidden="true">
    <rect class="free" width="80" height="6" rx="1" /><rect width="${percent}%" height="6" rx="1" />
  </svg>${percent}%`} <span class="dim">${message ? named(message) : none}</span>`;

/** How a task ended, behind its state: " after 3 attempts with exit 1: No space left on device". */
export function ended(task, tail) {
  const { state, attempts, attempt_count, note, output_line } = task;
  const tries = attempt_count > 1 ? ` after ${count(attempt_count)} attempts` : "";
  const how = attempts.findLast((attempt) => attempt.end)?.end;
  const exit = !note && state !== "timed_out" && (how?.exited ?? how?.signaled);
  const more = exit ? output_line ?? tail : cause(task);
  return named(`${tries}${exit ? ` with ${end(how)}` : ""}${more ? `: ${more}` : ""}`);
}

/** Returns a link in place of a hint that only explains another task, or undefined for any other hint. */
export function hintLink(hint) {
  const id = explainedTask(hint);
  return id && html`see <a class="all" href=${toTask(id)}>task ${id.slice(0, 8)}</a>`;
}

/** A reason and its remedy, which is a command or words. */
export const advice = (reason, remedy) => html`${named(capitalized(reason))}${!remedy ? none : html`. <b>Hint:</b> ${hintLink(remedy) ?? (isCommand(remedy) ? copy(remedy) : named(remedy))}`}`;

const ROWS_MAX = 12;

/** Of a long list only what is urgent and what comes first, with a button for the others. */
export function some(name, all, urgent) {
  if (all.length <= ROWS_MAX || s.whole.has(name)) return [all, none];
  const loud = all.filter(urgent);
  const shown = [...loud, ...all.filter((one) => !urgent(one))].slice(0, Math.max(ROWS_MAX, loud.length));
  return [shown, html`<button class="quiet more" data-do="whole" value=${name}>Show all ${count(all.length)}</button>`];
}

/** Nothing to show, and what to do about it. */
export const nothing = (why, more) => html`<div class="empty"><p>${why}</p><p>${more}</p></div>`;

export const noTask = () =>
  nothing("No tasks yet. To submit one, run:", copy("taskd task submit --wait -- sha256sum /etc/os-release"));
