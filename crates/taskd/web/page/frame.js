// What stands on every page: the top line, the status sentence, and what became of the last order.
import { now } from "./api.js";
import { clock, plural, span, zone } from "./format.js";
import { splitSummary } from "./messages.js";
import { copy, hintLink, named, toTask, toTasks } from "./parts.js";
import { state, tone } from "./states.js";
import { delegated, isList, s, staleSince } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const tab = (href, name, current) => html`<a href=${href} aria-current=${current ? "page" : "false"}>${name}</a>`;

const inJobs = () => s.view.startsWith("job") || Boolean(s.task?.view.spec?.rules?.job);

const inWorkflows = () => s.view === "workflows" || Boolean(s.task?.view.spec?.rules?.workflow);

function find(event) {
  event.preventDefault();
  location.hash = toTasks({ q: event.target.elements.text.value.trim() });
}

/** The lists have a search field of their own. */
const finder = () => (!s.status || delegated() || isList() ? nothing : html`<form class="finder" @submit=${find}>
  <input type="search" name="text" placeholder="Find a task" aria-label="Find a task" autocomplete="off" spellcheck="false" />
</form>`);

/** Returns the caller's name without its kind. An email address would not fit, so its domain is omitted too. */
const shortName = ({ who, sso }) => who.replace(sso ? /^sso:|(?<=[^:])@.*/g : /^\w+:/, "");

export const top = () => html`
  <a class="name" href="#">taskd</a>
  ${s.me?.cluster ? html`<span class="cluster wide" title=${s.me.cluster}>cluster ${s.me.cluster.slice(0, 8)}</span>` : nothing}
  <nav aria-label="Main">
    ${delegated() ? tab("#jobs", "Jobs", true) : s.me || s.status || s.lost || s.refused ? html`${tab("#", "Overview", !s.view)}
    ${tab("#jobs", "Jobs", inJobs())}
    ${tab("#tasks", "Tasks", s.view.startsWith("task") && !inJobs() && !inWorkflows())}
    ${tab("#workflows", "Workflows", inWorkflows())}
    ${tab("#trends", "Trends", s.view === "trends")}
    ${tab("#workers", "Workers", s.view === "workers")}` : nothing}
  </nav>
  ${finder()}
  ${s.status ? html`<span class="wide optional">served by ${s.status.answered_by}</span>` : nothing}
  <time class="wide optional">${clock(now())} ${zone}</time>
  ${s.me ? html`<button class="quiet who" data-do="login">${shortName(s.me)}${delegated() ? nothing : html`<span class="wide"> (${s.me.role})</span>`}</button>` : nothing}
  ${delegated() ? nothing : html`<button class="quiet wide" data-do="keys" aria-label="Keyboard shortcuts">?</button>`}`;

/** The sentence, its remedy and the command in it are the cluster's own words; only "no answer" is the page's. */
export function status() {
  if (s.loggedOut) return html`<div class="sentence warn">
    <p id="sentence">${state("no_answer", "LOGGED OUT")}: your session has ended</p><p class="remedy"><button @click=${() => location.reload()}>Log in</button></p></div>`;
  if (s.refused && (!s.status || s.lost)) return html`<div class="sentence warn">
    <p id="sentence">${state("no_answer", "ACCESS DENIED")}: ${named(s.refused)}</p><p class="remedy"><button data-do="login">${s.me?.sso ? "Account" : "Log in"}</button></p></div>`;
  if (delegated() && !s.lost) return s.unavailable ? html`<div class="sentence warn brief"><p id="sentence">${state("no_answer", "UNAVAILABLE")}: ${named(s.unavailable)}</p></div>` : nothing;
  if (!s.status && !s.lost) return html`<div class="sentence"><p>Loading…</p></div>`;
  const { health, summary, remedy, command, findings = [] } = s.lost ? noAnswer() : s.status;
  const known = s.status && staleSince();
  const [word, rest] = splitSummary(summary) ?? [health.replace("_", " "), `: ${summary}`];
  return html`<div class="sentence ${tone(health)} ${s.view ? "brief" : ""}">
    <p id="sentence">${state(health, word)}${named(rest)}</p>
    ${findings.length > 1 ? findings.map(finding) : remedy ? html`<p class="remedy">${fix(remedy, command)}</p>` : nothing}
    ${known ? html`<p class="known">Data shown in gray was last updated at ${clock(known)}</p>` : nothing}
  </div>`;
}

const fix = (remedy, command) => html`<b>Hint:</b> ${hintLink(remedy) ?? (command ? typed(remedy, command.line) : named(remedy))}`;

/** One of several problems, with its own remedy. */
const finding = ({ problem, remedy, command }) => html`<p class="remedy">${named(problem)}${remedy ? html`. ${fix(remedy, command)}` : nothing}</p>`;

/** The remedy contains its command, which can be copied there. */
function typed(remedy, line) {
  const [before, ...after] = remedy.split(line);
  return html`${named(before)}${copy(line)}${named(after.join(line))}`;
}

const noAnswer = () => ({
  health: "no_answer",
  summary: `NO RESPONSE from ${s.status?.answered_by ?? "this node"} for ${span(Date.now() - s.lost)}; retrying`,
  remedy: "if the problem persists, open the web UI on another node",
});

/** What became of an order, until it is closed or the next one is given. */
export function notice() {
  if (!s.notice) return nothing;
  const { words, bad, refused = [], others = 0, offer } = s.notice;
  const stayed = refused.length + others;
  return html`<div class="notice ${bad ? "bad" : ""}">
    <p>${bad ? state("failed", "") : nothing}${named(words)}</p>
    ${refused.length > 0 ? html`<details><summary>${plural(stayed, "task")} ${stayed > 1 ? "were" : "was"} not changed</summary>
      <ul>${refused.slice(0, 200).map(({ id, message }) => html`<li><a href=${toTask(id)}><code>${id.slice(0, 12)}</code></a> ${named(message)}</li>`)}${others > 0 ? html`<li>and ${plural(others, "more task")}</li>` : nothing}</ul></details>` : nothing}
    ${offer ? html`<button data-do=${offer.action} value=${offer.id}>${offer.label}</button>` : nothing}
    <button class="quiet" data-do="close">Close</button>
  </div>`;
}
