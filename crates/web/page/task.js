// One task: why it stands as it does, its tries on a scale of time, their output, and who did what.
import { get, now } from "./api.js";
import { reads } from "./cluster.js";
import { again, command, quote } from "./command.js";
import { clock, end, plural, span, succeeded, title, when } from "./format.js";
import { show } from "./output.js";
import { advice, bar, copy, head, last, named, nothing as empty, order, progress, toSchedule, toTask } from "./parts.js";
import { CAN, state } from "./states.js";
import { led, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

reads("task", async () => {
  const { id } = s.filter;
  const all = await Promise.all([`tasks/${id}`, `tasks/${id}/why`, `tasks/${id}/timeline`].map((path) => get(path).catch((failure) => ({ failure }))));
  const [view, why, timeline] = all;
  if (view.failure && ![404, 409].includes(view.failure.status)) throw view.failure;
  if (s.filter.id === id) s.task = { view, why: why.failure ? {} : why, timeline: timeline.timeline ?? [], gaps: timeline.gaps ?? [] };
});

export function task() {
  if (!s.task) return html`<p class="empty dim">${led() ? "Loading…" : "Waiting for a leader. This task will load when one is available."}</p>`;
  const { view, why } = s.task;
  if (view.failure) return empty(named(view.failure.message), html`<a href="#tasks">All tasks</a>`);
  const { id, spec, attempts, attempt_count } = view;
  const submit = again(spec);
  const acts = ["retry", "cancel"].filter((what) => CAN[what].includes(view.state));
  return html`<article data-id=${id}>
    <header>
      <h1 tabindex="-1"><small>Task</small> ${named(called(view))}</h1> ${state(view.state)}
      <span class="acts">${acts.map((what) => order(what, id, what === "retry" ? "Retry" : "Cancel", spec.owner))} ${submit ? copy(submit, "Copy as command") : nothing}</span>
    </header>
    ${why.reason ? html`<p class="why">${advice(why.reason, why.remedy)}</p>` : nothing}
    <div class="columns">
      <div>
        ${view.progress && !view.finished_ms ? html`<section>${progress(view.progress)}</section>` : nothing}
        ${attempts.length > 0 ? html`<section>${tries(view)}</section> ${spec.rules?.worker ? outcome(view) : output(view)}` : nothing}
        ${attempt_count > attempts.length ? html`<p class="dim">${plural(attempt_count - attempts.length, "earlier attempt")} ${attempt_count - attempts.length > 1 ? "are" : "is"} no longer retained.</p>` : nothing}
      </div>
      <div>${facts(view)} ${story()}</div>
    </div>
  </article>`;
}

/** A task without a name is called by its command, if the reader may see that. */
function called({ spec, id }) {
  const run = spec.name ? null : command(spec);
  return run ? quote(run.argv).slice(0, 80) : title(spec, id);
}

/** After the view is drawn: its output is written into the box by itself. */
export function showOutput() {
  const view = s.view === "task" ? s.task?.view : null;
  show(document.getElementById("output"), view?.id, chosen(view?.attempts ?? []));
}

const chosen = (attempts) => attempts.find(({ number }) => number === s.try)?.number ?? last(attempts)?.number;

/** Describes the leftover processes of an attempt that were killed, as `taskd task show` does. */
function killed(leftovers) {
  if (!leftovers) return "";
  const { count, names } = leftovers;
  return `; killed ${count} leftover process${count === 1 ? "" : "es"}${names.length ? ` (${names.join(", ")})` : ""}`;
}

/** Attempts on one scale of time: a line while it waited, a bar while it ran. */
function tries({ submitted_ms, finished_ms, attempts, spec }) {
  const onWorker = spec.rules?.worker;
  const till = finished_ms ?? now();
  const from = Math.min(submitted_ms, attempts[0].assigned_ms);
  const at = (ms) => Math.min(100, Math.max(0, (100 * (ms - from)) / Math.max(1, till - from)));
  return html`<table class="bars">
    ${head(["Attempt"], [onWorker ? "Worker" : "Node"], ["Result"], ["Duration", "number"], [html`<span>${clock(from)}</span><span>${clock(till)}</span>`, "bar"])}
    <tbody>${attempts.map(({ number, node, assigned_ms, started_ms, ended_ms, end: how, leftovers }, index) => {
      const began = started_ms ?? assigned_ms;
      const ended = ended_ms ?? till;
      const bad = how && !succeeded(how);
      return html`<tr>
        <td>${number}</td>
        <td>${node}</td>
        <td class=${bad ? "bad end" : "end"} title=${how ? end(how) : nothing}>${!how ? "running" : onWorker && !bad ? "succeeded" : named(end(how))}${killed(leftovers)}</td>
        <td class="number">${span(ended - began)}</td>
        <td class="bar">${bar(at(began), at(ended), bad, at(attempts[index - 1]?.ended_ms ?? from))}</td>
      </tr>`;
    })}</tbody>
  </table>`;
}

const output = ({ id, attempts }) => html`<section>
  <h2>Output ${attempts.slice(-9).map(({ number }) => html`<button class="quiet" data-do="try" value=${number}
    aria-pressed=${number === chosen(attempts) ? "true" : "false"}>attempt ${number}</button>`)}
    <a class="raw" href="v1/tasks/${id}/output?attempt=${chosen(attempts)}" target="_blank">View raw output</a></h2>
  <pre id="output" tabindex="0" role="region" aria-label="Output of attempt ${chosen(attempts)}"></pre>
</section>`;

const RESULT_MAX = 20_000; // characters that are shown

/** The result or the error of a worker task. */
function outcome({ id, result, error }) {
  const summary = error && [error.type, error.message].filter(Boolean).join(": ");
  const text = (name, content) => html`<pre id=${name.toLowerCase()} class="outcome" tabindex="0" role="region" aria-label=${name}>${content}</pre>`;
  return html`<section>
    ${typeof result === "string" ? html`<h2>Result <a class="raw" href="v1/tasks/${id}" target="_blank">View as JSON</a></h2>
      ${text("Result", result.length > RESULT_MAX ? `${result.slice(0, RESULT_MAX)}…` : result)}` : nothing}
    ${error ? html`<h2>Error</h2> <p class="outcome">${named(summary)}</p> ${error.traceback ? text("Traceback", error.traceback) : nothing}` : nothing}
    <p class="dim">Workers keep their own logs.</p>
  </section>`;
}

function facts({ id, spec, submitted_ms, not_before_ms, waits_for, state: now_ }) {
  const run = command(spec);
  const { retries, origin, labels, rules } = spec;
  const rest = [spec.run_timeout_ms && `${span(spec.run_timeout_ms)} per attempt`, spec.priority && `priority ${spec.priority}`, ...(rules?.limits ?? []).map(({ key, max }) => `${key} ≤ ${max}`)];
  const payload = !run && typeof spec.payload === "string" && spec.payload;
  const all = [
    ["Command", run && html`<code>${quote(run.argv)}</code>`],
    ["Payload", payload && html`<code>${payload.slice(0, 2_000)}</code>`],
    ["Kind", `${spec.kind}, ${retries.max ? `up to ${retries.max + 1} attempts` : "no retries"}`],
    ["Schedule", origin && html`<a href=${toSchedule(origin.schedule)}>${origin.schedule}</a>${origin.triggered ? ", triggered manually" : ""}`],
    ["Submitted", html`${when(submitted_ms, now())}, ${span(now() - submitted_ms)} ago${spec.owner ? html` by ${named(spec.owner)}` : nothing}`],
    ["Not before", ["scheduled", "retrying"].includes(now_) && not_before_ms && `${clock(not_before_ms)}, in ${span(not_before_ms - now())}`],
    ["Waiting for", waits_for.length > 0 && waits_for.slice(0, 20).map(({ task }) => html`<a href=${toTask(task)}><code>${task.slice(0, 12)}</code></a> `)],
    [rules?.worker ? "Worker labels" : "Node labels", Object.keys(labels).length > 0 && named(Object.entries(labels).map((pair) => pair.join("=")).join(" "))],
    ["Limits", rest.filter(Boolean).join(", ")],
    ["Environment", run && Object.keys(run.env ?? {}).length > 0 && html`<code>${quote(Object.entries(run.env).map((pair) => pair.join("=")))}</code>`],
    ["ID", html`<code>${id}</code>`],
  ];
  return html`<dl class="facts">${all.map(([name, fact]) => (fact ? html`<dt>${name}</dt><dd>${fact}</dd>` : nothing))}</dl>`;
}

const WHAT = {
  blocked: "waiting for dependencies",
  attempt_ended: "finished",
  ended: "finished",
  backing_off: "waiting to retry",
  cancel_asked: "cancellation requested",
};

/** Everything that happened to it, with who asked for it. */
function story() {
  const { timeline, gaps } = s.task;
  if (timeline.length === 0) return nothing;
  return html`<section class="events">
    <h2>Timeline</h2>
    <ol>${timeline.slice(-60).map(({ at_ms, what, attempt, node, detail, by, through }) => html`<li>
      <time>${clock(at_ms)}</time>
      <span class=${by ? "" : "dim"}>${attempt ? `attempt ${attempt} ` : ""}${WHAT[what] ?? what}${node ? ` on ${node}` : ""}${detail ? html`: ${named(detail)}` : nothing}${by ? html` by ${named(by)}` : nothing}${through ? ` via ${through}` : ""}</span>
    </li>`)}</ol>
    ${gaps.map((gap) => html`<p class="dim">Not retained: ${gap}</p>`)}
  </section>`;
}
