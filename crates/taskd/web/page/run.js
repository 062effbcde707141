// The steps of a run, as a graph, a timeline or a list of events.
import { get, now, part } from "./api.js";
import { reads, seek } from "./cluster.js";
import { bytes, clock, count, duration, plural } from "./format.js";
import { fanOut, graph, role } from "./graph.js";
import { journal, stepEvents } from "./journal.js";
import { depths, lookup } from "./layout.js";
import { copyButton, factList, head, loading, named } from "./parts.js";
import { isFinal, sign, state } from "./states.js";
import { counts, selectedStep, stepState, timeScale, toSelection } from "./step.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const STATES = ["failed", "running", "waiting", "succeeded", "allowed", "cancelled", "skipped", "pending"];

reads("run", async () => {
  const id = s.task?.view.id;
  if (!id) return;
  /** @type {RunView} */
  const run = await get(`runs/${id}`);
  if (s.task?.view.id !== id) return;
  s.run = run;
  seek("step");
  // Only the job's definition shows how its runs use nodes. The job may have been removed.
  const name = run.task.spec.rules?.job;
  if (!name || s.job) return;
  const job = await get(`jobs/${part(name)}`).catch((failure) => ({ failure }));
  if (s.task?.view.id === id) s.job = job;
});

/** @type {(name: string) => string} */
const toStep = (name) => toSelection({ step: name, item: "", from: "" });

/** @type {() => Html} */
export function steps() {
  if (!s.run) return loading("The steps");
  // A task on all nodes has a single step, whose panel shows everything.
  const all = s.run.steps;
  if (s.run.task.spec.rules?.fan_out || all.length === 0) return nothing;
  /** @type {Record<string, [label: string, render: (all: StepView[]) => Html]>} */
  const presentations = { graph: ["Graph", stepGraph], timeline: ["Timeline", timeline], ...(stepEvents().length > 0 && { events: ["Events", journal] }) };
  // The steps of a workflow have an order, but no dependencies.
  const preferred = s.run.task.spec.rules?.workflow && presentations.events ? "events" : "graph";
  const current = Object.hasOwn(presentations, s.filter.as) ? s.filter.as : preferred;
  const tabs = Object.entries(presentations).map(([as, [label]]) =>
    html`<a class="select" href=${toSelection({ as: as === preferred ? "" : as })} aria-current=${as === current ? "true" : "false"}>${label}</a>`);
  return html`<section class="steps">
    <div class="heading">
      <h2>${plural(all.length, "step")}</h2>
      <nav aria-label="Presentation of the steps">${tabs}</nav>
      <p class="totals">${STATES.map((name) => total(all, name))}</p>
    </div>
    ${nodeProgress(all)}
    ${presentations[current][1](all)}
  </section>`;
}

/** @type {() => JobView | undefined} */
const definition = () => (s.job && !s.job.failure ? s.job : undefined);

/** Shows the state of each node of a run that proceeds node by node, as far as the run lists their tasks.
 * @type {(all: StepView[]) => Html} */
function nodeProgress(all) {
  if (!definition()?.node_by_node) return nothing;
  const tasks = all.flatMap((view) => view.tasks).filter(({ node }) => node).sort((one, two) => one.submitted_ms - two.submitted_ms);
  const remaining = all.flatMap((view) => view.remaining_nodes ?? []);
  const runState = s.run?.task.state ?? "";
  /** @type {(node: string) => string} */
  const stateOf = (node) => {
    if (!tasks.some((task) => task.node === node)) return "pending";
    // The run leaves a node only after it has succeeded there.
    if (node !== tasks.at(-1)?.node) return "succeeded";
    return isFinal(runState) ? runState : "running";
  };
  /** @type {(name: string) => string} */
  const label = (name) => (name === "pending" ? "not started" : name.replace("_", " "));
  const nodes = new Set([...tasks.map(({ node }) => String(node)), ...remaining]);
  return html`<p class="legend by-node"><span class="dim">Node by node</span>
    ${[...nodes].map((node) => state(stateOf(node), html`${node} <span class="dim">${label(stateOf(node))}</span>`))}</p>`;
}

/** Returns true if the run is a workflow whose code keeps failing. Its note then describes the error.
 * @type {() => boolean} */
export const isSuspended = () => Boolean(s.run?.task.spec.rules?.workflow && s.run.task.state === "running" && s.run.task.note);

/** Shows the note of an unfinished or successful run, which names the nodes that it has skipped.
 * @type {(reason?: string) => Html} */
export function runNote(reason = "") {
  const { note, state: current = "" } = s.run?.task ?? {};
  const applies = note && !isSuspended() && (current === "succeeded" || !isFinal(current)) && !reason.includes(note);
  return applies ? html`<p class="acknowledged warn">${sign("missed")}${named(note)}</p>` : nothing;
}

/** Describes the run's workspace, or returns an empty string.
 * @type {() => string} */
export function workspace() {
  const size = definition()?.workspace_bytes;
  const commands = (s.run?.steps ?? []).filter(({ step }) => step.kind === "exec" && !step.all_nodes);
  const node = commands.flatMap(({ tasks }) => tasks).find((task) => task.node)?.node;
  return size && node ? `on ${node}, up to ${bytes(size)}` : "";
}

/** @type {(view: StepView) => string} */
const category = ({ state: name, failure_allowed, tasks }) => (failure_allowed ? "allowed" : name === "running" && tasks[0]?.gate ? "waiting" : name);

/** The number of steps in a state. The link selects the next of them, which helps to find them in a large graph.
 * @type {(all: StepView[], name: string) => Html} */
function total(all, name) {
  const matching = all.filter((view) => category(view) === name);
  if (matching.length === 0) return nothing;
  const selected = selectedStep();
  const next = matching[(matching.findIndex((view) => view === selected) + 1) % matching.length];
  return html`<a class="select" href=${toStep(next.step.name)} title="Select the next such step">${state(name, `${count(matching.length)} ${name === "allowed" ? "failed (allowed)" : name}`)}</a>`;
}

/** @type {(all: StepView[]) => Html} */
function stepGraph(all) {
  const byName = new Map(all.map((view) => [view.step.name, view]));
  /** @type {(step: StepOutline) => import("./graph.js").Description} */
  const describe = ({ name }) => {
    const view = lookup(byName, name);
    const shown = stepState(view);
    const done = view.total > 0 ? `${count(view.succeeded)}/${count(view.total)}` : "";
    const more = !view.step.undoes && (fanOut(view.step) ? done : shown.label === view.state && duration(view, now()));
    const detail = view.failed > 0 && fanOut(view.step)
      ? `${count(view.failed)} of ${count(view.total)} failed${view.failure_allowed ? " (allowed)" : ""}`
      : [shown.label, more, view.step.undoes && role(view.step)].filter(Boolean).join(" · ");
    return { icon: sign(shown.state), detail, state: shown.state, href: toStep(name) };
  };
  return graph(all.map(({ step }) => step), describe, selectedStep()?.step.name);
}

/** One row for each step. The rows are in dependency order, so they do not move while the run progresses.
 * @type {(all: StepView[]) => Html} */
function timeline(all) {
  const depth = depths(all.map(({ step }) => step));
  const { from, till, barOf } = timeScale(all);
  const selected = selectedStep();
  /** @type {(view: StepView) => Html} */
  const row = (view) => html`<tr class=${view === selected ? "on" : ""}>
    <th scope="row"><a class="open select" href=${toStep(view.step.name)} aria-current=${view === selected ? "step" : nothing}>${view.step.name}</a></th>
    <td>${state(stepState(view).state, stepState(view).label)}</td>
    <td class="wide dim">${fanOut(view.step) ? counts(view) : role(view.step)}</td>
    <td class="number">${duration(view, now())}</td>
    <td class="bar">${barOf(view)}</td>
  </tr>`;
  return html`<div class="timeline"><table class="bars">
    ${head(["Step"], ["State"], ["Tasks", "wide"], ["Duration", "number"], [from ? html`<span>${clock(from)}</span><span class="wide">${clock(till)}</span>` : "Time", "bar"])}
    <tbody>${all.toSorted((one, two) => lookup(depth, one.step.name) - lookup(depth, two.step.name)).map(row)}</tbody>
  </table></div>`;
}

/** The values of the run's parameters.
 * @type {() => Html} */
export function parameters() {
  const all = Object.entries(s.run?.params ?? {});
  if (all.length === 0) return nothing;
  return html`<section class="parameters"><h2>Parameters ${copyButton(JSON.stringify(s.run?.params), "parameters")}</h2>
    ${factList(all.map(([name, value]) => [name, value ? html`<code><bdi>${value}</bdi></code>` : html`<span class="dim">empty</span>`]))}
  </section>`;
}

/** @type {Element | null} */
let revealed = null;

/** Scrolls the graph or the timeline to a newly selected step. Call this after rendering.
 * @type {() => void} */
export function revealStep() {
  const selected = document.querySelector('.steps [aria-current="step"]');
  if (selected === revealed) return;
  revealed = selected;
  const frame = selected?.closest(".graph, .timeline, .journal");
  if (!selected || !frame) return;
  const [inner, outer] = [selected.getBoundingClientRect(), frame.getBoundingClientRect()];
  /** @type {(start: "left" | "top", end: "right" | "bottom") => number} */
  const offset = (start, end) => (inner[start] < outer[start] || inner[end] > outer[end] ? (inner[start] + inner[end] - outer[start] - outer[end]) / 2 : 0);
  frame.scrollBy(offset("left", "right"), offset("top", "bottom"));
}
