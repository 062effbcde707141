// Schedules: all of them with their last and next run, and one with its history.
import { get, now, part } from "./api.js";
import { backfillSection } from "./backfill.js";
import { reads } from "./cluster.js";
import { command, quote } from "./command.js";
import { count, isReboot, plural, span, when } from "./format.js";
import { isPolling } from "./messages.js";
import { advice, archiveLinks, bar, head, loading, named, nothing as empty, order, some, toJob, toSchedule, toTask, toTasks } from "./parts.js";
import { BAD, isFinal, state, tone } from "./states.js";
import { s } from "./store.js";
import { html, nothing, svg } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

/** Returns the run that finished last, unless a tick has come since. While the latest tick's task is unfinished, only a failure
 * takes precedence over it. `taskd schedule list` applies the same rule. */
function after({ last, last_state, recent = [] }) {
  const run = recent.at(-1);
  if (!run || run.at_ms + (run.took_ms ?? 0) < (last?.at_ms ?? 0)) return undefined;
  return !last_state || isFinal(last_state) || BAD.includes(run.state) ? run : undefined;
}

/** What became of a schedule's newest run: a task's state, if there is one. */
const became = (schedule) => after(schedule)?.state ?? schedule.last_state;

/** How a schedule stands: paused, or what its newest run or tick became. */
function stands(schedule) {
  const { paused, last, last_state } = schedule;
  if (paused) return state("paused");
  if (schedule.trouble) return state("conflict", "stalled");
  if (after(schedule)) return state(became(schedule));
  if (!last) return state("never", "never run");
  if (last.end === "missed") return state("missed");
  return last_state ? state(last_state) : state("never", last.end.overlapped ? "skipped" : "purged");
}

export function schedules(matches = () => true) {
  const all = (s.schedules ?? []).filter(matches);
  if (all.length === 0) return nothing;
  const [shown, more] = some("schedules", all, (one) => BAD.includes(became(one)) || one.trouble || one.waiting || one.undeclared);
  return html`<section>
    <h2>Schedules <a class="all dim aside" href="#upcoming">Next 24 hours</a></h2>
    <table>
      ${head(["Schedule"], ["Result"], ["Last run", "wide"], ["History", "wide"], ["Cron", "wide"], ["Next run", "number"])}
      <tbody>${repeat(shown, ({ name }) => name, row)}</tbody>
    </table>
    ${more}
  </section>`;
}

function row(schedule) {
  const at = after(schedule)?.at_ms ?? schedule.last?.at_ms;
  const job = schedule.spec.task.rules?.job;
  return html`<tr>
    <th scope="row"><a class="open" href=${toSchedule(schedule.name)}>${schedule.name}</a>${job ? html` <a class="dim job" href=${toJob(job)}>job ${job}</a>` : nothing}${schedule.backfill ? html` <span class="tag">backfill</span>` : nothing}${schedule.undeclared ? html` <span class="tag">undeclared</span>` : nothing}${schedule.waiting ? html` <span class="tag">${isPolling(schedule.waiting) ? "polling" : "waits for a slot"}</span>` : nothing}</th>
    <td>${stands(schedule)}</td>
    <td class="wide dim">${at ? when(at, now()) : nothing}</td>
    <td class="wide">${history(schedule.recent)}</td>
    <td class="wide dim"><code>${schedule.spec.cron}</code></td>
    <td class="number">${schedule.next_ms[0] ? when(schedule.next_ms[0], now()) : "–"}</td>
  </tr>`;
}

/** Adds the durations that an older leader reports only for the recent runs, which are in the opposite order. */
const withDurations = (runs, recent = []) => runs.map((run, at) => ({ took_ms: recent.at(-1 - at)?.took_ms, ...run }));

const took = (run) => run.took_ms ?? 0;

/** A bar for each run, as high as it took long, the newest at the right. Failures are red and have the full height. */
export function history(runs = []) {
  if (runs.length === 0) return nothing;
  const longest = Math.max(1, ...runs.map(({ took_ms = 0 }) => took_ms));
  const failed = runs.filter((run) => BAD.includes(run.state)).length;
  const one = (run, at) => {
    const high = BAD.includes(run.state) ? 18 : 3 + (9 * (run.took_ms ?? 0)) / longest;
    return svg`<rect class=${tone(run.state)} x=${at * 7} y=${18 - high} width="4" height=${high} rx="1" />`;
  };
  return html`<svg class="runs" width=${runs.length * 7} height="18" role="img" aria-label="${plural(runs.length, "run")}, ${failed} failed">${runs.map(one)}</svg>`;
}

reads("schedule", async () => {
  const name = s.filter.name ?? "";
  const found = await get(`schedules/${part(name)}`).catch((error) => (error.status === 404 ? { missing: true } : Promise.reject(error)));
  if (s.filter.name === name) s.schedule = found;
});

export function schedule() {
  if (!s.schedule) return loading("This schedule");
  if (s.schedule.missing) return empty(`Schedule ${s.filter.name} not found.`, html`<a href="#">All schedules</a>`);
  const { name, spec, paused, trouble, next_ms, counts, created_ms } = s.schedule;
  const runs = withDurations(s.schedule.runs ?? [], s.schedule.recent);
  const longest = Math.max(1, ...runs.map(took));
  const run = command(spec.task);
  const job = spec.task.rules?.job;
  return html`<article>
    <header>
      <h1 tabindex="-1"><small>Schedule</small> ${name}</h1> ${stands(s.schedule)}
      <span class="acts">${archiveLinks("schedule", name)} ${order("trigger", name, "Run now", spec.task.owner)} ${isReboot(spec.cron) ? nothing : order("backfill", name, "Backfill…", spec.task.owner)} ${order(paused ? "start" : "pause", name, paused ? "Resume" : "Pause", spec.task.owner)}</span>
    </header>
    <p class="why">${trouble ? named(trouble) : next_ms[0] ? `Next run: ${when(next_ms[0], now())} (in ${span(next_ms[0] - now())})` : paused ? "This schedule will not run until it is resumed" : isReboot(spec.cron) ? "Runs on each matching node after its machine boots" : "No further runs are scheduled"}</p>
    ${s.schedule.waiting && !trouble ? html`<p class="why waiting">${advice(...s.schedule.waiting.split("; hint: "))}</p>` : nothing}
    ${s.schedule.undeclared ? html`<p class="why undeclared">${advice(...s.schedule.undeclared.split("; hint: "))}</p>` : nothing}
    ${backfillSection(s.schedule)}
    <div class="columns">
      <section>
        ${runs.length === 0 ? html`<p class="dim">No ${s.schedule.backfill ? "regular " : ""}runs have finished yet.</p>` : html`<table class="bars">
          ${head(["Run"], ["State"], ["Details"], ["Duration", "number"], [html`<span>0</span><span>${span(longest)}</span>`, "bar"])}
          <tbody>${runs.map((run) => html`<tr>
            <td><a class="open" href=${toTask(run.task)}>${when(run.tick_ms, now())}</a>${run.nominal ? html`<br /><small class="dim" title=${run.nominal.zone}>for ${run.nominal.local_time.slice(0, 10)}</small>` : nothing}</td>
            <td>${state(run.state)}</td>
            <td class="dim end">${named(run.detail ?? "")}</td>
            <td class="number">${run.took_ms === undefined ? "–" : span(run.took_ms)}</td>
            <td class="bar">${bar(0, (100 * took(run)) / longest, BAD.includes(run.state))}</td>
          </tr>`)}</tbody>
        </table>`}
        <p><a class="all" href=${toTasks({ schedule: name })}>All tasks from this schedule</a></p>
      </section>
      <dl class="facts">
        ${run ? html`<dt>Command</dt><dd><code>${quote(run.argv)}</code></dd>` : nothing}
        ${job ? html`<dt>Job</dt><dd><a href=${toJob(job)}>${job}</a></dd>` : nothing}
        ${job && typeof spec.task.payload === "string" && spec.task.payload.length > 2 ? html`<dt>Parameters</dt><dd><code>${spec.task.payload}</code></dd>` : nothing}
        <dt>Cron</dt><dd><code>${spec.cron}</code> in ${spec.zone}</dd>
        <dt>Later runs</dt><dd>${next_ms.slice(1, 4).map((ms) => when(ms, now())).join(", ") || "–"}</dd>
        <dt>Overlap policy</dt><dd>${spec.overlap}</dd>
        <dt>Misfire policy</dt><dd>${spec.misfire}${counts.missed ? ` (${count(counts.missed)} missed)` : ""}</dd>
        <dt>Created</dt><dd>${when(created_ms, now())}${spec.task.owner ? html` by ${named(spec.task.owner)}` : nothing}</dd>
      </dl>
    </div>
  </article>`;
}
