// The steps of a run, as a graph or as a timeline.
import { get, now } from "./api.js";
import { reads, seek } from "./cluster.js";
import { clock, count, duration, plural } from "./format.js";
import { fanOut, graph } from "./graph.js";
import { depths, lookup } from "./layout.js";
import { factList, head, loading } from "./parts.js";
import { sign, state } from "./states.js";
import { counts, selectedStep, timeScale, toSelection } from "./step.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const STATES = ["failed", "running", "succeeded", "cancelled", "skipped", "pending"];

reads("run", async () => {
  const id = s.task?.view.id;
  if (!id) return;
  /** @type {RunView} */
  const run = await get(`runs/${id}`);
  if (s.task?.view.id !== id) return;
  s.run = run;
  seek("step");
});

/** @type {(name: string) => string} */
const toStep = (name) => toSelection({ step: name, item: "", from: "" });

/** @type {() => Html} */
export function steps() {
  if (!s.run) return loading("The steps");
  // A task on all nodes has a single step, whose panel shows everything.
  if (!s.run.task.spec.rules?.job) return nothing;
  const all = s.run.steps;
  const asTimeline = s.filter.as === "timeline";
  /** @type {(name: string, as: string, current: boolean) => Html} */
  const tab = (name, as, current) => html`<a class="select" href=${toSelection({ as })} aria-current=${current ? "true" : "false"}>${name}</a>`;
  return html`<section class="steps">
    <div class="heading">
      <h2>${plural(all.length, "step")}</h2>
      <nav aria-label="Presentation of the steps">${tab("Graph", "", !asTimeline)} ${tab("Timeline", "timeline", asTimeline)}</nav>
      <p class="totals">${STATES.map((name) => total(all, name))}</p>
    </div>
    ${asTimeline ? timeline(all) : stepGraph(all)}
  </section>`;
}

/** The number of steps in a state. The link selects the next of them, which helps to find them in a large graph.
 * @type {(all: StepView[], name: string) => Html} */
function total(all, name) {
  const matching = all.filter((view) => view.state === name);
  if (matching.length === 0) return nothing;
  const selected = selectedStep();
  const next = matching[(matching.findIndex((view) => view === selected) + 1) % matching.length];
  return html`<a class="select" href=${toStep(next.step.name)} title="Select the next ${name} step">${state(name, `${count(matching.length)} ${name}`)}</a>`;
}

/** @type {(all: StepView[]) => Html} */
function stepGraph(all) {
  const byName = new Map(all.map((view) => [view.step.name, view]));
  /** @type {(step: StepOutline) => import("./graph.js").Description} */
  const describe = ({ name }) => {
    const view = lookup(byName, name);
    const more = !fanOut(view.step) ? duration(view, now()) : view.total > 0 ? `${count(view.succeeded)}/${count(view.total)}` : "";
    const detail = view.failed > 0 && fanOut(view.step)
      ? `${count(view.failed)} of ${count(view.total)} failed`
      : [view.failure_allowed ? "failed (allowed)" : view.state, view.step.undoes ? `undoes ${view.step.undoes}` : more].filter(Boolean).join(" · ");
    return { icon: sign(view.state), detail, state: view.failure_allowed ? "" : view.state, href: toStep(name) };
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
    <td>${view.failure_allowed ? state(view.state, "failed (allowed)") : state(view.state)}</td>
    <td class="wide dim">${fanOut(view.step) ? counts(view) : nothing}</td>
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
  return html`<section class="parameters"><h2>Parameters</h2>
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
  const frame = selected?.closest(".graph, .timeline");
  if (!selected || !frame) return;
  const [inner, outer] = [selected.getBoundingClientRect(), frame.getBoundingClientRect()];
  /** @type {(start: "left" | "top", end: "right" | "bottom") => number} */
  const offset = (start, end) => (inner[start] < outer[start] || inner[end] > outer[end] ? (inner[start] + inner[end] - outer[start] - outer[end]) / 2 : 0);
  frame.scrollBy(offset("left", "right"), offset("top", "bottom"));
}
