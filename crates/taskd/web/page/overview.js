// The overview: what waits for a person, what goes on by itself, and the figures.
import { now } from "./api.js";
import { allApprovals, approvalRows } from "./approvals.js";
import { PROBLEMS_SHOWN as SHOWN } from "./cluster.js";
import { events } from "./events.js";
import { count, plural, span, when } from "./format.js";
import { advice, named, noTask, order, toSchedule, toTasks, toVip } from "./parts.js";
import { ensemble } from "./ensemble.js";
import { nodes, vips } from "./places.js";
import { failureRows, latestFailure } from "./problems.js";
import { schedules } from "./schedules.js";
import { BAD, ofVip, sign } from "./states.js";
import { led, s } from "./store.js";
import { throughput } from "./throughput.js";
import { suspendedRows } from "./workflows.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

/** Returns the URL of the tasks that the status counts in these states, which include steps and decisions. */
const toCounted = (state) => toTasks({ state, steps: "1", decisions: "1" });

export const overview = () => html`
  <h1 class="unseen">Overview</h1>
  <div class="columns">
    <div>
      ${problems()}
      ${Object.values(s.status.tasks).some(Boolean) ? [figures(), throughput()] : led() ? noTask() : nothing}
      ${nodes()} ${vips()} ${ensemble()} ${schedules()}
    </div>
    ${events()}
  </div>`;

/** What is wrong besides the sentence: first what waits for a person, then what goes on by itself. */
const problems = () => {
  const yours = [...orders(), ...troubles(), ...suspendedRows(), ...failureRows("open")];
  const allFailed = html`<a class="all" href=${toCounted(BAD.join())}>View all ${count(sum(...BAD))} failed tasks</a>`;
  const itself = [...fences(), ...moves(), ...waits()];
  return html`<section class="wrong">
    ${list("Needs attention", yours, s.hasOlderFailures && allFailed)}
    ${list("Waiting for approval", approvalRows(), allApprovals())}
    ${list("In progress", itself)}
    ${list("Failed, but a later run succeeded", failureRows("recovered"))}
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

/** The groups that are being retried. An older leader reports only the number of such tasks. */
const waits = () => {
  const { retrying } = s.status.tasks;
  if (!retrying || !s.problems || s.problems.some(({ group }) => group)) return failureRows("retrying");
  return [{ id: "retrying", sign: "retrying", subject: html`<a class="open" href=${toCounted("retrying")}>${plural(retrying, "task")}</a>`, what: "failed and will be retried after a delay" }];
};

function list(name, items, others) {
  if (items.length === 0 && !others) return nothing;
  const shown = s.whole.has(name) ? items : items.slice(0, SHOWN);
  const more = shown.length < items.length && html`<button class="quiet more" data-do="whole" value=${name}>Show ${count(items.length - shown.length)} more</button>`;
  return html`<h2>${name}</h2>
    <ul class="problems">
      ${repeat(shown, ({ id }) => id, (item) => html`<li data-id=${item.task ?? nothing}>
        <b>${sign(item.sign)}<span class="clamp">${item.subject}</span></b> <span class="what">${item.what}</span> <time>${item.at || nothing}</time> ${item.act ? html`<div class="acts">${item.act}</div>` : nothing}
      </li>`)}
      ${more || others ? html`<li class="more">${more || nothing} ${others || nothing}</li>` : nothing}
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
  const latest = latestFailure();
  // The status counts a started workflow as running, although it uses no slot.
  const workflows = s.workflowCounts?.started ?? 0;
  return html`<ul class="figures" aria-label="Tasks">
    ${figure(Math.max(0, sum("running", "cancelling") - workflows), "running", toCounted("running,cancelling"), ready.length > 0 && `${count(slots("used"))} of ${count(slots("slots"))} slots`)}
    ${figure(sum("queued"), "queued", toCounted("queued"), waiting > 0 && `${count(waiting)} waiting`)}
    ${figure(failed, "failed", toCounted(BAD.join()), failed > 0 && latest > 0 && `latest ${when(latest, now())}`, "bad")}
    ${figure(sum("succeeded"), "succeeded", toCounted("succeeded"), log && `task log ${Math.round((100 * log.live_bytes) / log.budget_bytes)}% full`)}
    ${workflows > 0 ? figure(workflows, workflows === 1 ? "workflow" : "workflows", "#workflows", "open, using no slots") : nothing}
  </ul>`;
}

const figure = (number, word, href, more, loud = "") => html`<li>
  <a href=${href}><b class=${number ? loud : "dim"}>${count(number)}</b> ${word}</a>
  <small>${more || nothing}</small>
</li>`;
