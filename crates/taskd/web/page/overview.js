// The overview: what waits for a person, what goes on by itself, and the figures.
import { now } from "./api.js";
import { hasNewFilters, hasRecovered, lastLine, PROBLEMS_SHOWN as SHOWN } from "./cluster.js";
import { events } from "./events.js";
import { count, plural, span, title, when } from "./format.js";
import { advice, ended, named, noTask, order, retry, toSchedule, toTask, toTasks, toVip } from "./parts.js";
import { nodes, vips } from "./places.js";
import { schedules } from "./schedules.js";
import { BAD, ofVip, sign } from "./states.js";
import { led, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

export const overview = () => html`
  <h1 class="unseen">Overview</h1>
  <div class="columns">
    <div>
      ${problems()}
      ${Object.values(s.status.tasks).some(Boolean) ? figures() : led() ? noTask() : nothing}
      ${nodes()} ${vips()} ${schedules()}
    </div>
    ${events()}
  </div>`;

/** What is wrong besides the sentence: first what waits for a person, then what goes on by itself. */
const problems = () => {
  const yours = [...orders(), ...troubles(), ...failures(false)];
  const allFailed = html`<a href=${toTasks({ state: BAD.join() })}>View all ${count(sum(...BAD))} failed tasks</a>`;
  const itself = [...fences(), ...moves(), ...waits()];
  return html`<section class="wrong">
    ${list("Needs attention", yours, allFailed, s.hasOlderFailures)}
    ${list("In progress", itself, `and ${count(itself.length - SHOWN)} more`)}
    ${list("Failed, but a later run succeeded", failures(true), allFailed)}
    ${s.status.notes.length > 0 ? html`<h2>Notes</h2><ul class="problems">${s.status.notes.map((note) => html`<li class="note">${named(note)}</li>`)}</ul>` : nothing}
  </section>`;
};

/** What somebody ordered and has to end again. */
const orders = () => {
  const { paused } = s.status;
  if (!paused) return [];
  const words = `paused${paused.by ? ` by ${paused.by}` : ""}${paused.reason ? ` (${paused.reason})` : ""}`;
  return [{ id: "paused", sign: "paused", subject: "The cluster", what: html`is ${named(words)}; no new tasks will start`, at: when(paused.at_ms, now()), act: order("resume", "", "Resume") }];
};

/** Troubles of services, nodes and schedules, each with its own sentence and remedy. Without a leader the cluster's sentence says why
 * a service is unknown. */
const troubles = () => [
  ...(s.vips ?? []).filter((vip) => vip.trouble && (led() || vip.state !== "unknown")).map(({ service, state, trouble, remedy, since_ms }) => (
    { id: `vip-${service}`, sign: ofVip(state), subject: html`<a class="open" href=${toVip(service)}>${service}</a>`, what: advice(trouble, remedy), at: since_ms && when(since_ms, now()) })),
  ...(s.nodes ?? []).filter((node) => node.fault).map(({ node, fault }) => (
    { id: `node-${node}`, sign: "conflict", subject: node, what: advice(fault.words, fault.remedy), at: when(fault.since_ms, now()) })),
  ...(s.schedules ?? []).filter((schedule) => schedule.trouble).map(({ name, trouble }) => (
    { id: `schedule-${name}`, sign: "conflict", subject: html`<a class="open" href=${toSchedule(name)}>${name}</a>`, what: advice(trouble) })),
];

/** Unacknowledged failures of any age: those whose schedule has succeeded since, or the others. */
const failures = (isRecovered) => {
  const open = (s.failed ?? []).filter((task) => !task.acknowledged && hasRecovered(task) === isRecovered);
  return open.map((task, at) => ({
    id: task.id,
    task: task.id,
    sign: task.state,
    subject: html`<a class="open" href=${toTask(task.id)}>${named(title(task.spec, task.id))}</a>`,
    what: BAD.includes(task.state) ? html`<span class="bad">${task.state.replace("_", " ")}</span>${ended(task, at < SHOWN && lastLine(task))}` : `was retried (${task.state})`,
    at: when(task.finished_ms, now()),
    act: BAD.includes(task.state) && html`${retry(task)} ${hasNewFilters() ? order("acknowledge", task.id, "Acknowledge", task.spec.owner, task.spec.rules?.job) : nothing}`,
  }));
};

/** Attempts on nodes that are not heard of; counts down between two answers. */
const fences = () => s.status.fences.map(({ node, attempts, run_again, over_in_ms }, at) => ({
  id: `fence-${node}-${at}`,
  sign: "retrying",
  subject: plural(attempts, "task"),
  what: `on ${node} will be ${run_again > 0 ? "rescheduled" : "abandoned"} when the node's fence expires`,
  at: `in ${span(over_in_ms - (now() - s.known.status))}`,
}));

const MOVING = { taking: "is being acquired by" };

const moves = () => [
  ...(s.vips ?? []).filter((vip) => !vip.trouble && MOVING[vip.state]).map(({ service, state, holder, since_ms }) => (
    { id: `vip-${service}`, sign: state, subject: service, what: `${MOVING[state]} ${holder ?? "a node"}`, at: since_ms && when(since_ms, now()) })),
  ...(s.nodes ?? []).filter((node) => node.state === "draining").map(({ node, attempts, drain }) => (
    { id: `node-${node}`, sign: "draining", subject: node, what: html`is draining: ${plural(attempts, "task")} still running${drain?.said.reason ? html`; ${named(drain.said.reason)}` : nothing}`, at: drain?.deadline_ms && when(drain.deadline_ms, now()) })),
];

const waits = () => {
  const { retrying } = s.status.tasks;
  if (!retrying) return [];
  return [{ id: "retrying", sign: "retrying", subject: html`<a class="open" href=${toTasks({ state: "retrying" })}>${plural(retrying, "task")}</a>`, what: "failed and will be retried after a delay" }];
};

function list(name, items, all, hasMore = false) {
  if (items.length === 0 && !hasMore) return nothing;
  return html`<h2>${name}</h2>
    <ul class="problems">
      ${repeat(items.slice(0, SHOWN), ({ id }) => id, (item) => html`<li data-id=${item.task ?? nothing}>
        <b>${sign(item.sign)}<span class="clamp">${item.subject}</span></b> <span class="what">${item.what}</span> <time>${item.at || nothing}</time> ${item.act ? html`<div class="acts">${item.act}</div>` : nothing}
      </li>`)}
      ${items.length > SHOWN || hasMore ? html`<li class="more">${all}</li>` : nothing}
    </ul>`;
}

/** How many tasks are in one of these states. */
const sum = (...states) => states.reduce((all, name) => all + (s.status.tasks[name] ?? 0), 0);

function figures() {
  const { log } = s.status;
  const ready = (s.nodes ?? []).filter((node) => node.state === "ready");
  const slots = (key) => ready.reduce((all, node) => all + node[key], 0);
  const failed = sum(...BAD);
  const waiting = sum("scheduled", "blocked", "retrying");
  const latest = Math.max(0, ...(s.failed ?? []).map((task) => task.finished_ms));
  return html`<ul class="figures" aria-label="Tasks">
    ${figure(sum("running", "cancelling"), "running", "running,cancelling", ready.length > 0 && `${count(slots("used"))} of ${count(slots("slots"))} slots`)}
    ${figure(sum("queued"), "queued", "queued", waiting > 0 && `${count(waiting)} waiting`)}
    ${figure(failed, "failed", BAD.join(), failed > 0 && latest > 0 && `latest ${when(latest, now())}`, "bad")}
    ${figure(sum("succeeded"), "succeeded", "succeeded", log && `task log ${Math.round((100 * log.live_bytes) / log.budget_bytes)}% full`)}
  </ul>`;
}

const figure = (number, word, states, more, loud = "") => html`<li>
  <a href=${toTasks({ state: states })}><b class=${number ? loud : "dim"}>${count(number)}</b> ${word}</a>
  <small>${more || nothing}</small>
</li>`;
