// Jobs: the list of all jobs, and one job with its run form, its steps and its recent runs.
import { get, now, part } from "./api.js";
import { reads, want } from "./cluster.js";
import { quote } from "./command.js";
import { runForm } from "./form.js";
import { bytes, count, duration, plural, span, when } from "./format.js";
import { fanOut, graph, role } from "./graph.js";
import { archiveLinks, bar, factList, head, loading, named, nothing as empty, paramList, some, toJob, toSchedule, toTask, toTasks, toView, words } from "./parts.js";
import { history, schedules } from "./schedules.js";
import { BAD, sign, state } from "./states.js";
import { delegated, granted, jobGrants, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

const SCHEDULES_SHOWN = 3; // in a row of the list
const RECENT_MAX = 10;
const PAGES_MAX = 5; // that are searched for the caller's own runs

/** Reads a resource. An error that repeating the request cannot fix, such as a feature level that is too low, is returned.
 * @type {<T>(path: string) => Promise<OrFailure<T>>} */
const read = (path) => get(path).catch((failure) => ([400, 403, 404, 409].includes(failure.status) ? { failure } : Promise.reject(failure)));

reads("jobs", async () => {
  s.jobs = await read("jobs");
  if (s.view === "jobs") want("schedules");
});

/** Returns a delegated caller's latest runs. The job lists only those that are among the latest runs of all callers.
 * @type {(name: string) => Promise<RunSummary[]>} */
async function ownRuns(name) {
  /** @type {RunSummary[]} */
  const found = [];
  /** @type {string | null} */
  let after = "";
  for (let page = 0; page < PAGES_MAX && after !== null && found.length < RECENT_MAX; page += 1) {
    /** @type {TaskPage} */
    const { tasks, next } = await get(`tasks?job=${part(name)}&limit=100${after && `&cursor=${part(after)}`}`);
    for (const task of tasks) {
      const { owner, origin } = task.spec;
      found.push({ ...task, owner, started_ms: task.run_started_ms, backfill_ms: origin?.backfill ? origin.tick_ms : undefined });
    }
    after = next ?? null;
  }
  return found.slice(0, RECENT_MAX);
}

reads("job", async () => {
  const name = s.filter.name ?? "";
  /** @type {OrFailure<JobView>} */
  const found = await read(`jobs/${part(name)}`);
  if (delegated() && !found.failure && found.recent.length < RECENT_MAX) found.recent = await ownRuns(name);
  if (s.view === "job" && (s.filter.name ?? "") === name) s.job = found;
});

/** @type {(run: Timed) => number} */
const took = ({ started_ms, finished_ms }) => (started_ms ? Math.max(0, (finished_ms ?? now()) - started_ms) : 0);

/** Lists schedules by name. A delegated caller cannot open them.
 * @type {(names: string[]) => Html[]} */
const scheduleLinks = (names) => names.map((name, at) => html`${at > 0 ? ", " : ""}${delegated() ? name : html`<a href=${toSchedule(name)}>${name}</a>`}`);

/** Returns the time of the next run that a schedule starts for the job, if it is known.
 * @type {(name: string) => string} */
function nextRun(name) {
  const times = (s.schedules ?? []).filter(({ spec }) => spec.task.rules?.job === name).flatMap(({ next_ms }) => next_ms);
  return times.length > 0 ? when(Math.min(...times), now()) : "";
}

/** @type {() => Html} */
export function jobs() {
  if (!s.jobs) return loading("The jobs");
  return html`<h1 class="unseen">Jobs</h1>
    ${s.jobs.failure ? nothing : approvals(s.jobs.jobs)}
    ${s.jobs.failure ? empty(named(s.jobs.failure.message)) : s.jobs.jobs.length > 0 ? table(s.jobs.jobs) : none()}
    ${schedules(({ name, spec }) => matches(name, spec.task.rules?.job))}`;
}

/** Lists the runs that wait for an approval, oldest first.
 * @type {(all: JobView[]) => Html} */
function approvals(all) {
  const waiting = all.flatMap(({ name, awaiting_approval = [] }) => awaiting_approval.map((run) => ({ name, ...run })));
  if (waiting.length === 0) return nothing;
  return html`<section>
    <h2>Waiting for approval</h2>
    <table class="approvals">
      ${head(["Run"], ["Parameters"], ["Started by", "wide"], ["Started", "number"])}
      <tbody>${repeat(waiting.sort((one, two) => one.submitted_ms - two.submitted_ms), ({ id }) => id, (run) => html`<tr>
        <th scope="row"><a class="open" href=${toTask(run.id)}>${sign("approval")}${run.name}</a></th>
        <td>${paramList(run.params)}</td>
        <td class="wide dim">${run.owner ? named(run.owner) : nothing}</td>
        <td class="number dim">${when(run.submitted_ms, now())}</td>
      </tr>`)}</tbody>
    </table>
  </section>`;
}

/** @type {(run: RunSummary, waiting?: RunSummary[]) => Html} */
const runState = (run, waiting = []) => (waiting.some(({ id }) => id === run.id) ? state("approval", "waiting") : state(run.state));

/** Returns true if the texts together contain every word of the search.
 * @type {(...texts: (string | null | undefined)[]) => boolean} */
function matches(...texts) {
  const text = texts.join(" ").toLowerCase();
  return (s.filter.q ?? "").toLowerCase().split(/\s+/).every((word) => text.includes(word));
}

/** @param {On<HTMLInputElement>} event */
const onSearch = (event) => location.replace(toView("jobs", { q: event.target.value }));

/** @type {() => Html} */
const none = () => (delegated()
  ? empty("No jobs are available to you.", `You can ${jobGrants().join(" and ")}, but no such job is defined.`)
  : empty("No jobs are defined.", html`To define one, add a <code>[job.NAME]</code> table to the cluster configuration and run <code>taskd config apply</code>.`));

/** @type {(all: JobView[]) => Html} */
function table(all) {
  const found = all.filter((one) => matches(one.name, one.description, ...one.schedules, ...one.steps.map(({ name }) => name)));
  const [shown, more] = some("jobs", found, ({ recent }) => BAD.includes(recent[0]?.state));
  // Rendering must not replace the text while the user is typing it.
  const field = /** @type {HTMLInputElement | null} */ (document.querySelector("#job-search:focus"));
  return html`<section>
    <div class="heading">
      <h2>Jobs</h2>
      <span class="search" role="search">
        <input id="job-search" type="search" .value=${field?.value ?? s.filter.q ?? ""} @input=${onSearch} placeholder="Name, description or step" aria-label="Search jobs"
          autocomplete="off" spellcheck="false" /><kbd class="wide">/</kbd>
      </span>
    </div>
    ${found.length === 0 ? html`<p class="dim" role="status">No matching jobs.</p>` : nothing}
    <table class="jobs" ?hidden=${found.length === 0}>
      ${head(["Job"], ["Last run"], ["Started", "wide"], ["Duration", "number"], ["History", "wide"], ["Schedules", "wide"])}
      <tbody>${repeat(shown, ({ name }) => name, row)}</tbody>
    </table>
    ${more}
  </section>`;
}

/** @type {(job: JobView) => Html} */
function row({ name, description, schedules: names, recent, awaiting_approval }) {
  const [last] = recent;
  return html`<tr>
    <th scope="row"><a class="open" href=${toJob(name)}>${name}</a>${description ? html`<span class="clamp dim">${words(description)}</span>` : nothing}</th>
    <td>${last ? html`<a href=${toTask(last.id)}>${runState(last, awaiting_approval)}</a>${paramList(last.params)}` : state("never", delegated() ? "no runs" : "never run")}</td>
    <td class="wide dim">${last ? when(last.started_ms ?? last.submitted_ms, now()) : nothing}</td>
    <td class="number">${last ? duration(last, now()) : nothing}</td>
    <td class="wide">${history(recent.map((run) => ({ state: run.state, took_ms: took(run) })).reverse())}</td>
    <td class="wide">${scheduleLinks(names.slice(0, SCHEDULES_SHOWN))}${names.length > SCHEDULES_SHOWN ? ` and ${count(names.length - SCHEDULES_SHOWN)} more` : ""}</td>
  </tr>`;
}

/** @type {(step: StepOutline) => { detail: string }} */
const describe = (step) => ({ detail: [role(step), [step.kind !== "exec" && (step.kind === "signal" ? "approval" : step.kind), fanOut(step)].filter(Boolean).join(" ")].filter(Boolean).join(" · ") || "command" });

/** @type {() => Html} */
export function job() {
  if (!s.job) return loading("This job");
  if (s.job.failure) return empty(named(s.job.failure.message), html`<a href="#jobs">All jobs</a>`);
  const { name, description, steps, timeout_ms, schedules: names, recent, awaiting_approval, workspace_bytes, node_by_node } = s.job;
  return html`<article>
    <header><h1 tabindex="-1"><small>Job</small> ${name}</h1> ${delegated() ? nothing : html`<span class="acts">${archiveLinks("job", name)}</span>`}</header>
    ${description ? html`<p class="why outcome">${named(description)}</p>` : nothing}
    ${approvals([s.job])}
    <div class="columns job">
      <section>${runForm(s.job)}</section>
      <div>
        <section class="steps"><h2>${plural(steps.length, "step")}</h2> ${graph(steps, describe)}</section>
        ${commandList(s.job)}
        <section>
          <h2>${delegated() && !granted(name, "view") && !granted(name, "approve") ? "Your recent runs" : "Recent runs"} ${delegated() || recent.length === 0 ? nothing : html`<a class="raw" href=${toTasks({ job: name })}>View all</a>`}</h2>
          ${recent.length > 0 ? runs(recent, awaiting_approval) : html`<p class="dim">No runs yet.</p>`}
        </section>
        ${factList([["Schedules", names.length > 0 && scheduleLinks(names)], ["Next run", nextRun(name)], ["Timeout", timeout_ms && span(timeout_ms)],
          ["Workspace", workspace_bytes && `up to ${bytes(workspace_bytes)}`], ["Order", node_by_node && "node by node"]])}
      </div>
    </div>
  </article>`;
}

/** The server includes the commands only for operators.
 * @type {(job: JobView) => Html} */
function commandList({ steps, commands = {} }) {
  const all = steps.filter(({ name }) => Object.hasOwn(commands, name));
  if (all.length === 0) return nothing;
  const [shown, more] = some("commands", all, () => false);
  return html`<section class="parameters commands"><h2>Commands</h2>
    ${factList(shown.map(({ name }) => [name, html`<code>${named(quote(commands[name]))}</code>`]))} ${more}
  </section>`;
}

/** @type {(recent: RunSummary[], waiting?: RunSummary[]) => Html} */
function runs(recent, waiting) {
  const longest = Math.max(1, ...recent.map(took));
  const hasParams = recent.some(({ params, backfill_ms }) => params || backfill_ms);
  return html`<table class="bars recent">
    ${head(["Run"], ["State"], ...(hasParams ? [["Parameters", "given"]] : []), ["Started by", "wide"], ["Duration", "number"], [html`<span>0</span><span>${span(longest)}</span>`, "bar"])}
    <tbody>${repeat(recent, ({ id }) => id, (run) => html`<tr>
      <td><a class="open" href=${toTask(run.id)}>${when(run.submitted_ms, now())}</a></td>
      <td>${runState(run, waiting)}</td>
      ${hasParams ? html`<td class="given">${paramList(run.params, run.backfill_ms)}</td>` : nothing}
      <td class="wide dim">${run.owner ? named(run.owner) : nothing}</td>
      <td class="number">${duration(run, now())}</td>
      <td class="bar">${run.started_ms ? bar(0, (100 * took(run)) / longest, BAD.includes(run.state)) : nothing}</td>
    </tr>`)}</tbody>
  </table>`;
}
