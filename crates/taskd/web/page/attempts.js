// The attempts of a task on a time scale, with their output and the task's result.
import { Decoder } from "./ansi.js";
import { now } from "./api.js";
import { searchField } from "./find.js";
import { bytes, clock, end, firstLine, precise, span, succeeded } from "./format.js";
import { snoozed } from "./messages.js";
import { partialRemark } from "./output.js";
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
        <td class=${bad ? "bad end" : "end"} title=${how ? end(how) : nothing}>${!how ? "running" : onWorker && succeeded(how) ? "succeeded" : html`<span class=${bad ? "clamp" : ""}>${words(firstLine(end(how)))}</span>`}${killed(leftovers)}</td>
        <td class="number">${span(ended - began)}</td>
        ${measured ? html`<td class="number">${usage ? precise(usage.cpu_ms) : "–"}</td><td class="number">${usage ? bytes(usage.peak_memory_bytes) : "–"}</td>` : nothing}
        <td class="bar">${bar(at(began), at(ended), bad, at(attempts[index - 1]?.ended_ms ?? from))}</td>
      </tr>`;
    })}</tbody>
  </table>`;
}

/** @type {(task: TaskView) => Html} */
const output = ({ id, attempts }) => html`<section>
  <h2>Output ${attempts.slice(-9).map(({ number }) => html`<button class="quiet" data-do="try" value=${number}
    aria-pressed=${number === chosen(attempts) ? "true" : "false"}>attempt ${number}</button>`)}
    <a class="raw" href="v1/tasks/${id}/output?attempt=${chosen(attempts)}" target="_blank">View raw output</a></h2>
  <div class="find">${searchField()} ${partialRemark()}</div>
  <pre id="output" tabindex="0" role="region" aria-label="Output of attempt ${chosen(attempts)}"></pre>
</section>`;

/** @type {(id: string, name: string, content: unknown) => Html} */
const box = (id, name, content) => html`<pre id=${id} class="outcome" tabindex="0" role="region" aria-label=${name}>${content}</pre>`;

/** @type {(text: string) => (Html | string)[]} */
const colored = (text) => new Decoder().decode(text).map(({ text, style }) => (style ? html`<span class=${style.classes} .style=${style.css}>${text}</span>` : text));

/** The error of a worker task.
 * @type {(task: TaskView) => Html} */
const workerError = ({ error }) => html`<section>
  ${error?.type || error?.message || error?.traceback ? html`<h2>Error</h2> <p class="outcome">${named([error.type, error.message].filter(Boolean).join(": "))}</p>
    ${error.traceback ? box("traceback", "Traceback", colored(error.traceback)) : nothing}` : nothing}
  ${error?.log ? html`<h2>Last log records</h2> ${box("log-records", "Last log records", colored(error.log))}` : html`<p class="dim">Workers keep their own logs.</p>`}
</section>`;

/** An `approve` grant shows the runs of other owners, but not their output.
 * @type {(task: TaskView) => Html} */
const permittedOutput = (task) => (delegated() && task.spec.owner !== s.me?.who && !granted(task.spec.rules?.step?.job ?? "", "view")
  ? html`<section><p class="dim">Reading the output of this run requires a <code>view</code> grant.</p></section>` : output(task));

/** The output, result and error of a task that has at least one attempt.
 * @type {(view: TaskView) => Html} */
export const outcome = (view) => (view.spec.rules?.worker ? html`${result(view)} ${workerError(view)}` : html`${permittedOutput(view)} ${result(view)}`);
