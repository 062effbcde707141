// The selected step of a run: its items or nodes, and the output and result of one of them.
//
// The URL contains the selection: `step` is the step's name, `item` the index of an item or node, and `from` the index at which the
// page of items starts. Indexes are used instead of task IDs, so that the selection follows the new task when the run is resumed.
import { get, now } from "./api.js";
import { outcome, tries } from "./attempts.js";
import { reads } from "./cluster.js";
import { count, duration, plural, withOutput } from "./format.js";
import { gateDetails, gateState } from "./gates.js";
import { fanOut, role } from "./graph.js";
import { advice, bar, head, isDelayed, named, progress, runNow, toTask, words } from "./parts.js";
import { BAD, isFinal, state } from "./states.js";
import { delegated, s } from "./store.js";
import { payload, result } from "./values.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const PAGE = 100; // items

/** Returns the URL of the current run with a changed selection. Empty values are removed.
 * @type {(change: Record<string, string | number>) => string} */
export const toSelection = (change) => `#task?${new URLSearchParams(Object.entries({ ...s.filter, ...change })
  .filter(([, value]) => value !== "").map(([name, value]) => [name, String(value)]))}`;

/** @type {(name: string) => number | undefined} */
const indexIn = (name) => (/^\d{1,9}$/.test(s.filter[name] ?? "") ? Number(s.filter[name]) : undefined);

/** Returns the step that the URL names. The default is the step that is already shown, the only step, or the first one that
 * has failed or is retrying.
 * @type {() => StepView | undefined} */
export function selectedStep() {
  const all = s.run?.steps ?? [];
  /** @type {(name: string | undefined) => StepView | undefined} */
  const find = (name) => all.find(({ step }) => step.name === name);
  return find(s.filter.step) ?? find(s.step?.name) ?? (all.length === 1 ? all[0] : all.find((view) => view.state === "failed" && !view.failure_allowed))
    ?? all.find((view) => stepState(view).state === "retrying");
}

/** Returns the icon and the label that describe the state of a step.
 * @type {(view: StepView) => { state: string, label: string }} */
export function stepState(view) {
  const name = view.total === 1 && view.tasks[0]?.state === "retrying" ? "retrying" : view.state;
  const shown = gateState(view) ?? { state: name, label: name };
  return view.failure_allowed ? { state: "allowed", label: `${shown.label} (allowed)` } : shown;
}

/** Returns what has been read for the selected step, if anything.
 * @type {() => LoadedStep | null} */
const loaded = () => (s.step?.name === selectedStep()?.step.name ? s.step : null);

/** Returns the task whose output is shown, or null while another one is being read.
 * @type {() => TaskView | null} */
export function stepTask() {
  const step = loaded();
  return step && (indexIn("item") ?? step.index) === step.index ? step.task : null;
}

reads("step", async () => {
  const { run } = s;
  const view = selectedStep();
  if (!run || !view) return;
  const { name } = view.step;
  const before = loaded();
  /** @type {(offset: number) => Promise<StepTask[]>} */
  const list = async (offset) => /** @type {RunView} */ (await get(`runs/${run.task.id}`, { step: name, offset }))
    .steps.find(({ step }) => step.name === name)?.tasks ?? [];

  // A finished step changes only if the run is resumed.
  const version = view.finished_ms && `${run.round} ${view.finished_ms}`;
  const unchanged = Boolean(version) && before?.version === version;
  const from = indexIn("from");
  const page = from === undefined ? null : unchanged && before?.from === from ? before.page : (await list(from)).filter(({ index }) => index < from + PAGE);

  // The default item is chosen once, so that the output does not switch while it is being read.
  const index = indexIn("item") ?? before?.index ?? view.tasks[0]?.index;
  /** @type {(tasks: StepTask[] | null) => StepTask | undefined} */
  const find = (tasks) => tasks?.find((task) => task.index === index);
  const known = before?.index === index && before?.round === run.round ? before.task : null;
  const id = (find(page) ?? find(view.tasks))?.id ?? known?.id ?? (index < view.total || view.step.undoes ? find(await list(index))?.id : undefined);
  /** @type {TaskView | null} */
  const task = id && known?.id === id && isFinal(known.state) ? known : id ? await get(`tasks/${id}`) : null;
  /** @type {Why | null} */
  const why = task && task.attempts.length === 0 ? await get(`tasks/${id}/why`) : null;
  if (s.run?.task.id === run.task.id && selectedStep()?.step.name === name) s.step = { name, version, round: run.round, from, page, index, task, why };
});

/** Summarizes the items or nodes of a step: "10 items: 7 succeeded, 1 failed, 2 not started".
 * @type {(view: StepView) => string} */
export function counts({ step, total, running, succeeded, failed }) {
  if (total === 0) return fanOut(step);
  const parts = { succeeded, failed, "in progress": running, "not started": total - running - succeeded - failed };
  const listed = Object.entries(parts).filter(([, number]) => number > 0).map(([name, number]) => `${count(number)} ${name}`);
  return `${plural(total, step.all_nodes ? "node" : "item")}: ${listed.join(", ")}`;
}

/** Returns the time span of steps or tasks, and a function that draws one of them on that scale.
 * @type {(all: Timed[]) => { from: number, till: number, barOf: (one: Timed) => Html }} */
export function timeScale(all) {
  const started = all.filter(({ started_ms }) => started_ms);
  const from = started.length > 0 ? Math.min(...started.map(({ started_ms }) => Number(started_ms))) : 0;
  const till = Math.max(...started.map(({ finished_ms }) => finished_ms ?? now()));
  /** @type {(ms: number) => number} */
  const at = (ms) => Math.min(100, (100 * (ms - from)) / Math.max(1, till - from));
  /** @type {(one: Timed) => Html} */
  const barOf = (one) => (one.started_ms ? bar(at(one.started_ms), at(one.finished_ms ?? till), BAD.includes(one.state)) : nothing);
  return { from, till, barOf };
}

/** @type {Partial<Record<string, string>>} */
const WITHOUT_TASKS = {
  pending: "This step has not started yet.",
  skipped: "This step was skipped because one of its conditions was not met.",
  cancelled: "The run was cancelled or timed out before this step started.",
  succeeded: "This step had no items or nodes to run on.",
};

/** @type {Partial<Record<string, string>>} */
const CLEANUP_WITHOUT_TASKS = {
  skipped: "This cleanup was skipped because the step that it undoes did not start.",
  cancelled: "An operator skipped this cleanup, so the step that it undoes remains in effect.",
};

/** @type {() => Html} */
export function stepPanel() {
  if (!s.run) return nothing;
  const view = selectedStep();
  if (s.run.steps.length === 0) return nothing;
  if (!view) return html`<p class="empty dim">Select a step to view its output.</p>`;
  const { step } = view;
  const task = stepTask();
  const shown = stepState(view);
  return html`<section class="step-panel">
    <div class="heading">
      <h2>${s.run.task.spec.rules?.fan_out ? "Nodes" : html`<small>Step</small> ${named(step.name)}`}</h2> ${state(shown.state, shown.label)}
      <span class="dim">${fanOut(step) ? counts(view) : duration(view, now())}</span>
      ${role(step) ? html`<span class="dim">${role(step)}</span>` : nothing}
      ${task && !fanOut(step) ? details(task) : nothing}
    </div>
    ${view.tasks.length === 0 ? html`<p class="dim">${(step.rollback && view.state === "skipped" ? "This rollback was not needed." : step.undoes ? CLEANUP_WITHOUT_TASKS[view.state] : undefined) ?? WITHOUT_TASKS[view.state] ?? nothing}</p>` : fanOut(step) ? items(view) : nothing}
    ${view.remaining_nodes?.length ? html`<p class="dim more">Not started on ${view.remaining_nodes.join(", ")}</p>` : nothing}
    ${task ? taskPanel(view, task) : nothing}
  </section>`;
}

/** @type {(task: TaskView) => Html} */
const details = (task) => html`${isDelayed(task) && !delegated() ? runNow(task) : nothing} <a class="raw" href=${toTask(task.id)}>Task details</a>`;

/** @type {(view: StepView, task: TaskView) => Html} */
function taskPanel({ step, tasks }, task) {
  const { index, page, why } = /** @type {LoadedStep} */ (loaded());
  const listed = [...(page ?? []), ...tasks].find((one) => one.index === index);
  const reported = task.progress ?? (task.spec.rules?.poll ? listed?.progress : null);
  return html`
    ${fanOut(step) ? html`<div class="heading">
      <h2><small>${step.all_nodes ? "Node" : "Item"}</small> ${step.all_nodes ? listed?.node ?? task.spec.rules?.step?.node : named(listed?.item ?? index)}</h2> ${state(task.state)} ${details(task)}
    </div>` : nothing}
    ${reported && !task.finished_ms ? html`<p>${progress(reported)}</p>` : nothing}
    ${listed?.gate ? html`<p>${gateDetails(listed)}</p> ${task.result === "null" ? nothing : result(task)}` : task.attempts.length > 0 ? html`${tries(task)} ${outcome(task)}` : html`<p>${advice(why?.reason ?? task.note ?? "")}</p>`}
    ${listed?.gate ? nothing : payload(task, "Step arguments")}`;
}

/** @type {(view: StepView) => Html} */
function items(view) {
  const step = loaded();
  const from = indexIn("from");
  const paged = from !== undefined;
  // A list that is complete is sorted by index, so that its rows do not move.
  const complete = view.tasks.length >= view.running + view.succeeded + view.failed;
  const rows = paged ? (step?.from === from ? step.page : null) : complete ? view.tasks.toSorted((one, two) => one.index - two.index) : view.tasks;
  const selected = indexIn("item") ?? step?.index;
  const { barOf } = timeScale([view]);
  const { all_nodes } = view.step;
  /** @type {(task: StepTask) => Html} */
  const row = (task) => html`<tr class=${task.index === selected ? "on" : ""}>
    <th scope="row"><a class="open select" href=${toSelection({ step: view.step.name, item: task.index })} aria-current=${task.index === selected ? "step" : nothing}>
      ${all_nodes ? task.node : html`<span class="dim">[${task.index}]</span> ${words(task.item ?? "")}`}</a>
      ${task.reason ? html`<span class="cause narrow dim">${named(withOutput(task.reason, task.output_line))}</span>` : nothing}</th>
    <td>${state(task.state)}</td>
    <td class="wide dim" title=${task.reason ?? task.result ?? nothing}>${task.gate ? gateDetails(task) : task.reason ? html`<span class="cause">${named(withOutput(task.reason, task.output_line))}</span>` : task.progress ? progress(task.progress) : task.result ? html`<code>${words(task.result)}</code>` : nothing}</td>
    <td class="number">${duration(task, now())}</td>
    <td class="bar wide">${barOf(task)}</td>
  </tr>`;
  return html`${paged ? pager(view, from) : complete ? nothing : html`<p class="pager dim">
      ${count(view.tasks.length)} shown, failed and unfinished first. <a class="all select" href=${toSelection({ step: view.step.name, from: 0 })}>Browse all ${count(view.total)}</a></p>`}
    <div class="items ${paged || !complete ? "fixed" : ""}">${!rows ? html`<p class="dim">Loading…</p>` : rows.length === 0 ? html`<p class="dim">These items have not started.</p>` : html`<table class="bars">
      ${head([all_nodes ? "Node" : "Item"], ["State"], ["Details", "wide"], ["Duration", "number"], ["Time", "bar wide"])}
      <tbody>${repeat(rows, ({ index }) => index, row)}</tbody>
    </table>`}</div>`;
}

/** @type {(view: StepView, from: number) => Html} */
function pager({ total }, from) {
  const starts = Array.from({ length: Math.ceil(total / PAGE) }, (_, at) => at * PAGE);
  /** @param {number} start */
  const go = (start) => start >= 0 && start < total && location.replace(toSelection({ from: start }));
  /** @type {(name: string, start: number) => Html} */
  const button = (name, start) => html`<button aria-disabled=${start < 0 || start >= total ? "true" : nothing} @click=${() => go(start)}>${name}</button>`;
  /** @param {On<HTMLSelectElement>} event */
  const onChange = (event) => go(Number(event.target.value));
  return html`<p class="pager">
    ${button("Previous", from - PAGE)}
    <select aria-label="Range of items" @change=${onChange}>
      ${starts.map((start) => html`<option value=${start} .selected=${start <= from && from < start + PAGE}>${start}–${Math.min(total, start + PAGE) - 1}</option>`)}
    </select>
    ${button("Next", from + PAGE)}
    <a class="all select dim" href=${toSelection({ from: "" })}>Failed first</a>
  </p>`;
}
