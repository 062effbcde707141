// One task or run: the reason for its state, its attempts or steps, and its history.
import { get, now } from "./api.js";
import { chosen, outcome, tries } from "./attempts.js";
import { reads, seek } from "./cluster.js";
import { again, command, quote } from "./command.js";
import { clock, duration, isReboot, isRun, moment, plural, shorten, span, title, when, withOutput } from "./format.js";
import { approvalFacts, openSignals, workflowFacts } from "./gates.js";
import { isRunAction, isRunNow, splitSuspensionHint } from "./messages.js";
import { show } from "./output.js";
import { advice, archivedTag, copy, copyButton, factList, isDelayed, loading, named, nothing as empty, order, progress, retry, runNow, toHistory, toJob, toSchedule, toStep, toTask, toTasks } from "./parts.js";
import { changeNotice } from "./repair.js";
import { operatorActions } from "./resume.js";
import { isSuspended, parameters, runNote, steps, workspace } from "./run.js";
import { BAD, CAN, state } from "./states.js";
import { stepPanel, stepTask } from "./step.js";
import { canStart, delegated, s } from "./store.js";
import { payload, result } from "./values.js";
import { html, nothing } from "./vendor/lit-html.js";

const DEPENDENCIES_SHOWN = 20;
const EVENTS_SHOWN = 60;

reads("task", async () => {
  const { id } = s.filter;
  const read = (path) => get(`tasks/${id}${path}`).catch((failure) => ({ failure }));
  const [view, why, timeline] = await Promise.all([read(""), read("/why"), read("/timeline")]);
  if (view.failure && ![400, 404, 409].includes(view.failure.status)) throw view.failure;
  if (s.filter.id !== id) return;
  s.task = { view, why: why.failure ? {} : why, timeline: timeline.timeline ?? [], steps: timeline.steps ?? [], gaps: timeline.gaps ?? [] };
  if (view.spec && isRun(view.spec)) seek("run");
});

export function task() {
  if (!s.task) return loading("This task");
  const { view, why } = s.task;
  if (view.failure) return empty(named(view.failure.message), delegated() ? html`<a href="#jobs">All jobs</a>` : html`<a href="#tasks">All tasks</a>`);
  const { id, spec } = view;
  const run = isRun(spec);
  // The page of a run already offers what these commands do, and the notice of a change offers more than a retry.
  const redundant = (run || why.outdated) && isRunAction(why.remedy ?? "");
  const hasFailed = CAN.retry.includes(view.state) || view.state === "retrying";
  return html`<article data-id=${id}>
    <header>
      <h1 tabindex="-1"><small>${spec.rules?.workflow ? "Workflow" : run ? "Run" : spec.rules?.step ? "Step" : "Task"}</small> ${named(called(view))}</h1> ${state(shownState(view))} ${view.archived ? archivedTag : nothing}
      <span class="acts">${actions(view)}</span>
    </header>
    ${isSuspended() ? suspension(why) : why.reason ? html`<p class="why">${advice(withOutput(why.reason, hasFailed && view.output_line), redundant ? null : why.remedy)}</p>` : nothing}
    ${changeNotice(view, why, !hasHiddenParams())}
    ${acknowledgment(view)}
    ${run ? html`${runNote(why.reason)} ${openSignals()}` : nothing}
    ${view.archived ? html`<p class="acknowledged dim">This ${run ? "run" : "task"} exists only in the archive and can no longer be changed.</p>` : nothing}
    ${run ? steps() : nothing}
    <div class="columns">
      <div>${run ? html`${stepPanel()} ${result(view, "Run result")}` : attempts(view)} ${payload(view)}</div>
      <div>${run ? parameters() : nothing} ${facts(view)} ${story(run)}</div>
    </div>
  </article>`;
}

function actions(view) {
  const { id, spec } = view;
  const { job, step } = spec.rules ?? {};
  const live = !view.archived;
  // The archive omits standard input and the values of environment variables, so the command would not be the same.
  const submit = live && !view.large_payload && again(spec);
  return html`
    ${step ? html`<a class="button" href=${toStep(step)}>View run</a>` : nothing}
    ${(isDelayed(view) && !(step && delegated())) || hasRetryingSteps() || isSuspended() ? runNow(view) : nothing}
    ${live && CAN.retry.includes(view.state) && !step && !s.task.why.repaired_by ? retry(view) : nothing}
    ${live && CAN.cancel.includes(view.state) && !(step && delegated()) ? order("cancel", id, "Cancel", spec.owner, job) : nothing}
    ${operatorActions(view)}
    ${live && BAD.includes(view.state) && !view.acknowledged && !step ? order("acknowledge", id, "Acknowledge", spec.owner, job) : nothing}
    ${job && view.finished_ms && canStart(job) && !hasHiddenParams() ? html`<button data-do="runAgain" value=${job}>Run again…</button>` : nothing}
    ${!job && view.finished_ms && hasTick(spec) ? order("backfillTick", id, "Run again…", spec.owner) : nothing}
    ${submit ? copy(submit, "Copy as command") : nothing}`;
}

/** Only the hint reveals the retrying steps of a child workflow. */
const hasRetryingSteps = () => Boolean(s.run) && (isRunNow(s.task.why.remedy ?? "") || s.run.steps.some(({ tasks }) => tasks.some((one) => one.state === "retrying")));

/** A started workflow is `running` even while it only waits for a time, a signal or a message. */
function shownState({ state: name, spec }) {
  if (isSuspended()) return "suspended";
  const open = (s.run?.steps ?? []).filter((view) => view.state === "running");
  return name === "running" && spec.rules?.workflow && open.length > 0 && open.every(({ tasks }) => tasks[0]?.gate) ? "waiting" : name;
}

/** Returns true if a backfill can repeat the task. A trigger or a boot is not a scheduled time. */
const hasTick = ({ origin }) => origin && !origin.triggered && s.schedules && !isReboot(s.schedules.find(({ name }) => name === origin.schedule)?.spec.cron);

/** A repetition would replace the parameters that the user may not read with their defaults. */
const hasHiddenParams = () => s.job?.params?.length > 0 && Object.keys(s.run?.params ?? {}).length === 0;

/** The hint names the task that has the traceback. */
function suspension({ reason = "", remedy }) {
  const { hint, decision } = splitSuspensionHint(remedy ?? "");
  return html`<div class="gate approval"><p>${advice(reason, hint)}</p>
    ${decision ? html`<span class="acts"><a class="button" href=${toTask(decision)}>View the error</a></span>` : nothing}</div>`;
}

function acknowledgment({ acknowledged }) {
  if (!acknowledged) return nothing;
  const { by, reason, at_ms } = acknowledged;
  return html`<p class="acknowledged dim">Acknowledged${by ? html` by ${named(by)}` : nothing} (${when(at_ms, now())})${reason ? html`: ${named(reason)}` : nothing}</p>`;
}

function attempts(view) {
  const dropped = view.attempt_count - view.attempts.length;
  return html`${view.progress && !view.finished_ms ? html`<section>${progress(view.progress)}</section>` : nothing}
    ${view.attempts.length > 0 ? html`<section>${tries(view)}</section> ${outcome(view)}` : nothing}
    ${dropped > 0 ? html`<p class="dim">${plural(dropped, "earlier attempt")} ${dropped > 1 ? "are" : "is"} no longer retained.</p>` : nothing}`;
}

/** A task without a name is called by its command, if the reader may see that. */
function called({ spec, id }) {
  const run = spec.name ? null : command(spec);
  return run ? shorten(quote(run.argv), 80) : title(spec, id);
}

/** After the view is drawn: its output is written into the box by itself. */
export function showOutput() {
  const view = s.view !== "task" ? null : s.run ? stepTask() : s.task?.view;
  show(document.getElementById("output"), view?.id, chosen(view?.attempts ?? []));
}

function facts({ id, spec, submitted_ms, not_before_ms, waits_for, state: now_, run_started_ms, finished_ms, archived }) {
  const run = command(spec);
  const { retries, origin, labels, rules } = spec;
  const { job, step } = rules ?? {};
  const rest = [spec.run_timeout_ms && `${span(spec.run_timeout_ms)} per ${job || rules?.workflow ? "run" : "attempt"}`, spec.priority && `priority ${spec.priority}`, ...(rules?.limits ?? []).map(({ key, max }) => `${key} ≤ ${max}`)];
  const jobName = job ?? step?.job;
  return factList([
    ["Job", jobName && html`<a href=${toJob(jobName)}>${jobName}</a>`],
    ["Run", step && html`<a href=${toStep(step)}><code>${step.run.slice(0, 12)}</code></a>, ${step.step ? html`step ${named(step.step)}` : "decision"}`],
    ["Command", run && html`<code class="outcome">${quote(run.argv)}</code> ${copyButton(quote(run.argv), "command")}`],
    ["Kind", !job && (rules?.workflow || step?.gate ? spec.kind : `${spec.kind}, ${retries.max ? `up to ${retries.max + 1} attempts` : "no retries"}`)],
    ["Schedule", origin && html`${delegated() ? origin.schedule : html`<a href=${toSchedule(origin.schedule)}>${origin.schedule}</a>`}${origin.repetition ? ", repetition" : origin.backfill ? ", backfill" : origin.triggered ? ", triggered manually" : ""}`],
    ["Scheduled for", (origin?.backfill || origin?.repetition) && moment(origin.tick_ms)],
    ["Nominal time", spec.nominal && `${spec.nominal.local_time.replace("T", " ")} ${spec.nominal.zone}`],
    ["Submitted", html`${when(submitted_ms, now())}, ${span(now() - submitted_ms)} ago${spec.owner ? html` by ${named(spec.owner)}` : nothing}`],
    ["Duration", duration({ started_ms: run_started_ms, finished_ms }, now())],
    ["Workspace", workspace()],
    ...approvalFacts(),
    ...workflowFacts(),
    ["Resumed", s.run?.round > 0 && plural(s.run.round, "time")],
    ["Tasks", isRun(spec) && !delegated() && html`<a href=${(finished_ms && s.status?.archive ? toHistory : toTasks)({ run: id })}>All tasks of this run</a>`],
    ["Not before", ["scheduled", "retrying"].includes(now_) && not_before_ms && `${clock(not_before_ms)}, in ${span(not_before_ms - now())}`],
    ["Waiting for", waits_for.length > 0 && html`${waits_for.slice(0, DEPENDENCIES_SHOWN).map(({ task }) => html`<a href=${toTask(task)}><code>${task.slice(0, 12)}</code></a> `)}
      ${waits_for.length > DEPENDENCIES_SHOWN ? `and ${waits_for.length - DEPENDENCIES_SHOWN} more` : nothing}`],
    [rules?.worker ? "Worker labels" : "Node labels", Object.keys(labels).length > 0 && named(Object.entries(labels).map((pair) => pair.join("=")).join(" "))],
    ["Limits", rest.filter(Boolean).join(", ")],
    ["Environment", run && Object.keys(run.env ?? {}).length > 0 && html`<code>${quote(archived ? Object.keys(run.env) : Object.entries(run.env).map((pair) => pair.join("=")))}</code>${archived ? " (values are not archived)" : ""}`],
    ["ID", html`<code>${id}</code>`],
  ]);
}

const WHAT = {
  blocked: "waiting for dependencies",
  attempt_ended: "finished",
  ended: "finished",
  backing_off: "waiting to retry",
  cancel_asked: "cancellation requested",
};

/** Everything that happened to it, with who asked for it. */
function story(run) {
  const { timeline, gaps } = s.task;
  if (timeline.length === 0) return nothing;
  const shown = s.whole.has("timeline") ? timeline : timeline.slice(-EVENTS_SHOWN);
  return html`<section class="events">
    <h2>${run ? "History" : "Timeline"}</h2>
    ${shown.length < timeline.length ? html`<button class="quiet more" data-do="whole" value="timeline">Show earlier events</button>` : nothing}
    <ol>${shown.map(({ at_ms, what, attempt, node, detail, by, through }) => html`<li>
      <time>${clock(at_ms)}</time>
      <span class=${by ? "" : "dim"}>${attempt ? `attempt ${attempt} ` : ""}${WHAT[what] ?? what}${node ? ` on ${node}` : ""}${detail ? html`: ${named(detail)}` : nothing}${by ? html` by ${named(by)}` : nothing}${through ? ` via ${through}` : ""}</span>
    </li>`)}</ol>
    ${gaps.map((gap) => html`<p class="dim">Not shown: ${named(gap)}</p>`)}
  </section>`;
}
