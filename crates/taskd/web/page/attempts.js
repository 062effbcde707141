// The attempts of a task on a time scale, with their output and the task's result.
import { Decoder } from "./ansi.js";
import { now } from "./api.js";
import { searchField } from "./find.js";
import { bytes, clock, end, firstLine, precise, span, succeeded } from "./format.js";
import { snoozed } from "./messages.js";
import { partialRemark, shownUpTo } from "./output.js";
import { bar, head, last, named, words } from "./parts.js";
import { delegated, granted, s } from "./store.js";
import { result } from "./values.js";
import { html, nothing } from "./vendor/lit-html.js";

/** Returns the number of the attempt whose output is shown.
 * @type {(attempts: Attempt[]) => number | undefined} */
export const chosen = (attempts) => attempts.find(({ number }) => number === s.try)?.number ?? last(attempts)?.number;

/** Describes the leftover processes of an attempt that were killed, as `taskd task show` does.
 * @type {(leftovers: Attempt["leftovers"]) => string} */
function killed(leftovers) {
  if (!leftovers) return "";
  const { count, names } = leftovers;
  return `; killed ${count} leftover process${count === 1 ? "" : "es"}${names.length ? ` (${names.join(", ")})` : ""}`;
}

/** Attempts on one scale of time: a line while it waited, a bar while it ran.
 * @type {(task: TaskView) => Html} */
export function tries({ submitted_ms, finished_ms, attempts, spec }) {
  const onWorker = spec.rules?.worker;
  const till = finished_ms ?? now();
  const from = Math.min(submitted_ms, attempts[0].assigned_ms);
  /** @type {(ms: number) => number} */
  const at = (ms) => Math.min(100, Math.max(0, (100 * (ms - from)) / Math.max(1, till - from)));
  const measured = attempts.some(({ usage }) => usage);
  const resources = measured ? [["CPU time", "number"], ["Peak memory", "number"]] : [];
  return html`<table class="bars attempts">
    ${head(["Attempt"], [onWorker ? "Worker" : "Node"], ["Result"], ["Duration", "number"], ...resources, [html`<span>${clock(from)}</span><span>${clock(till)}</span>`, "bar"])}
    <tbody>${attempts.map(({ number, node, assigned_ms, started_ms, ended_ms, end: how, leftovers, usage }, index) => {
      const began = started_ms ?? assigned_ms;
      const ended = ended_ms ?? till;
      const bad = how && !succeeded(how) && !snoozed(how);
      return html`<tr>
        <td>${number}</td>
        <td>${node}</td>
        <td class=${bad ? "bad end" : "end"} title=${how ? end(how) : nothing}>${!how ? "running" : onWorker && succeeded(how) ? "succeeded" : spec.rules?.poll && snoozed(how) ? "not yet" : html`<span class=${bad ? "clamp" : ""}>${words(firstLine(end(how)))}</span>`}${killed(leftovers)}</td>
        <td class="number">${span(ended - began)}</td>
        ${measured ? html`<td class="number">${usage ? precise(usage.cpu_ms) : "–"}</td><td class="number">${usage ? bytes(usage.peak_memory_bytes) : "–"}</td>` : nothing}
        <td class="bar">${bar(at(began), at(ended), bad, at(attempts[index - 1]?.ended_ms ?? from))}</td>
      </tr>`;
    })}</tbody>
  </table>`;
}

/** @type {(attempts: Attempt[]) => Html[]} */
const selector = (attempts) => attempts.slice(-9).map(({ number }) => html`<button class="quiet" data-do="try"
  value=${number} aria-pressed=${number === chosen(attempts) ? "true" : "false"}>attempt ${number}</button>`);

/** The heading, the search field and the pane that `output.js` fills.
 * @type {(task: TaskView, name: string, placeholder?: string) => Html} */
const pane = ({ id, attempts }, name, placeholder = "") => html`
  <h2>${name} ${selector(attempts)}
    <a class="raw" href="v1/tasks/${id}/output?attempt=${chosen(attempts)}" target="_blank">View raw output</a></h2>
  <div class="find">${searchField()} ${partialRemark()}</div>
  <pre id="output" tabindex="0" role="region" aria-label="${name} of attempt ${chosen(attempts)}"
    data-placeholder=${placeholder}></pre>`;

/** @type {(task: TaskView) => Html} */
const output = (task) => html`<section>${pane(task, "Output")}</section>`;

/** @type {(id: string, name: string, content: unknown) => Html} */
const box = (id, name, content) => html`<pre id=${id} class="outcome" tabindex="0" role="region" aria-label=${name}>${content}</pre>`;

/** @type {(text: string) => (Html | string)[]} */
const colored = (text) => new Decoder().decode(text).map(({ text, style }) => (style ? html`<span class=${style.classes} .style=${style.css}>${text}</span>` : text));

/** @typedef {{ isRunning: boolean, isLost: boolean, isSilent: boolean, size: number,
 *   offset: number | null }} LogState */

const LOG_REQUIREMENTS = "Logs require edition 0.7 and log capture, and a handler that logs or prints.";

/** @type {(text: string) => Html} */
const note = (text) => html`<p class="log-note dim">${text}</p>`;

/** Returns what is known about the log of the chosen attempt. `offset` is null until reading has ended.
 * @type {(task: TaskView) => LogState} */
function logOf({ id, attempts }) {
  const attempt = attempts.find(({ number }) => number === chosen(attempts));
  const how = attempt?.end;
  const size = attempt?.output?.log_bytes ?? 0;
  // A worker reports the size of the log with the attempt's end, unless the worker was lost.
  const isLost = !attempt?.output && typeof how === "object" && Boolean(how?.lost);
  const isSilent = Boolean(how) && !isLost && size === 0;
  return { isRunning: !how, isLost, isSilent, size, offset: shownUpTo(id, attempt?.number) };
}

/** The log of a handler's attempt, or the reason why there is none.
 * @type {(task: TaskView) => Html} */
function log(task) {
  const { isRunning, isLost, isSilent, size, offset } = logOf(task);
  if (isSilent) {
    return html`<section><h2>Log ${task.attempts.length > 1 ? selector(task.attempts) : nothing}</h2>
      ${note(`This attempt sent no log. ${LOG_REQUIREMENTS}`)}</section>`;
  }
  return html`<section>
    ${pane(task, "Log", isRunning ? `Nothing has been logged yet. ${LOG_REQUIREMENTS}` : "")}
    ${isLost ? note("This attempt was lost, so the end of its log may be missing.") : nothing}
    ${offset && offset < size ? note("The end of this log is missing.") : nothing}
  </section>`;
}

/** The error of a worker task. Its stored log records are shown unless the log contains them.
 * @type {(task: TaskView) => Html} */
function workerError(task) {
  const { type, message, traceback, log: records } = task.error ?? {};
  const { isSilent, size, offset } = logOf(task);
  const isUnavailable = isSilent || !mayReadOutput(task) || (offset !== null && offset < size);
  const isInLog = !isUnavailable && task.attempts.some(({ output }) => output?.log_bytes);
  return html`${type || message || traceback ? html`<section>
      <h2>Error</h2> <p class="outcome">${named([type, message].filter(Boolean).join(": "))}</p>
      ${traceback ? box("traceback", "Traceback", colored(traceback)) : nothing}</section>` : nothing}
    ${records && !isInLog ? html`<section>
      <h2>Last log records</h2>
      ${box("log-records", "Last log records", colored(records))}</section>` : nothing}`;
}

/** An `approve` grant shows the runs of other owners, but not their output.
 * @type {(task: TaskView) => boolean} */
const mayReadOutput = ({ spec }) =>
  !delegated() || spec.owner === s.me?.who || granted(spec.rules?.step?.job ?? "", "view");

/** The output or log, the result and the error of a task that has at least one attempt.
 * @type {(task: TaskView) => Html} */
export function outcome(task) {
  const onWorker = task.spec.rules?.worker;
  return html`${mayReadOutput(task) ? (onWorker ? log : output)(task)
    : html`<section>
      <p class="dim">Reading the output of this run requires a <code>view</code> grant.</p></section>`}
    ${result(task)} ${onWorker ? workerError(task) : nothing}`;
}
