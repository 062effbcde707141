// The backfill of a schedule: the dialog that previews and starts one, and its progress.
import { get, part, post, remove } from "./api.js";
import { previewEffects } from "./effects.js";
import { count, plural } from "./format.js";
import { newId } from "./form.js";
import { agreed, attempt, orders, tell } from "./orders.js";
import { named, order, progress, toSchedule, toTasks } from "./parts.js";
import { CAN, sign, state } from "./states.js";
import { s } from "./store.js";
import { html, nothing, render } from "./vendor/lit-html.js";

const TICKS_SHOWN = 200;

/** Returns a function that formats a time in a schedule's zone, or in UTC if the browser does not know that zone.
 * @type {(timeZone: string) => (ms: number) => string} */
function localTime(timeZone) {
  /** @type {(zone: string) => Intl.DateTimeFormat} */
  const format = (zone) => new Intl.DateTimeFormat("sv", { timeZone: zone, dateStyle: "short", timeStyle: "medium" });
  try {
    const local = format(timeZone);
    return (ms) => local.format(ms);
  } catch {
    return (ms) => `${format("UTC").format(ms)} UTC`;
  }
}

/** @type {(plan: BackfillPlan) => Html} */
function preview({ backfill, zone, ticks_ms = [] }) {
  const local = localTime(zone);
  const omitted = ticks_ms.length - TICKS_SHOWN;
  return html`<p role="status"><b>${plural(backfill.total, "run")}</b>, ${backfill.parallel} at a time, oldest first (${zone}):</p>
    <ol class="preview" tabindex="0" aria-label="Scheduled times">
      ${ticks_ms.slice(0, TICKS_SHOWN).map((ms) => html`<li>${local(ms)}</li>`)}
      ${omitted > 0 ? html`<li class="dim">and ${count(omitted)} more, until ${local(backfill.last_ms)}</li>` : nothing}
    </ol>`;
}

/** Opens the dialog. A backfill can be started only while its preview is shown. With `tick`, the range is that one time.
 * @type {(name: string, tick?: string) => void} */
function openDialog(name, tick = "") {
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("ask"));
  // Starting the same preview again reuses the ID, so a request whose response was lost cannot start a second backfill.
  /** @type {{ id: string, plan: BackfillPlan | null, problem: string }} */
  let current = { id: "", plan: null, problem: "" };
  const reset = () => {
    current = { id: newId(), plan: null, problem: "" };
    show();
  };
  /** @param {On<HTMLFormElement>} event */
  const submit = async (event) => {
    event.preventDefault();
    const { from, to, parallel } = Object.fromEntries(new FormData(event.target));
    const request = current;
    const dry_run = !request.plan;
    request.problem = "";
    try {
      request.plan = await post(`schedules/${part(name)}/backfill`, { id: request.id, from, to, parallel: Number(parallel), dry_run });
    } catch (error) {
      request.problem = /** @type {Problem} */ (error).message;
    }
    if (dry_run || request.problem) return dialog.contains(event.target) && show();
    dialog.close();
    location.hash = toSchedule(name);
    return attempt(async () => tell(`Backfill of schedule ${name} started`));
  };
  const show = () => render(html`<h2 id="ask-title">Backfill ${name}</h2>
    <p>Runs the schedule for up to 10,000 past times. Both ends are included, and are in the schedule's time zone unless they have an offset.</p>
    <form class="stacked" autocomplete="off" @submit=${submit} @input=${reset}>
      <div class="range">
        <label>From <input name="from" value=${tick} placeholder="YYYY-MM-DD HH:MM" required autofocus /></label>
        <label>To <input name="to" value=${tick} placeholder="YYYY-MM-DD HH:MM" required /></label>
        <label>Parallel <input name="parallel" type="number" value="1" min="1" max="64" required /></label>
      </div>
      ${current.plan ? preview(current.plan) : nothing}
      ${current.problem ? html`<p class="bad" role="alert">${sign("failed")}${named(current.problem)}</p>` : nothing}
      <div class="buttons">
        <button type="button" @click=${() => dialog.close()}>Go back</button>
        <button class=${current.plan ? "primary" : ""}>${current.plan ? `Start ${plural(current.plan.backfill.total, "run")}` : "Preview"}</button>
      </div>
    </form>`, dialog);
  render(nothing, dialog); // discards the values of an earlier dialog
  reset();
  dialog.showModal();
}

orders.backfill = (name) => attempt(async () => openDialog(name));

orders.backfillTick = () => attempt(async () => {
  const origin = s.task?.view.spec.origin;
  if (origin) openDialog(origin.schedule, new Date(origin.tick_ms).toISOString().replace(".000", ""));
});

/** Returns the effects of cancelling the unfinished runs of a schedule's backfill.
 * @type {(name: string) => Promise<string[]>} */
async function backfillEffects(name) {
  /** @type {TaskPage} */
  const { tasks } = await get("tasks", { schedule: name, state: CAN.cancel.join() });
  return previewEffects(tasks.filter(({ spec }) => spec.origin?.backfill).map(({ id }) => id));
}

orders.cancelBackfill = (name) => attempt(async () => {
  if (!(await agreed("Cancel this backfill?", "Its unfinished runs are cancelled, and no further ones start.", "Cancel backfill", true, await backfillEffects(name)))) return;
  await remove(`schedules/${part(name)}/backfill`);
  tell(`Backfill of schedule ${name} cancelled`);
});

/** Shows the current or latest backfill of a schedule.
 * @type {(schedule: ScheduleView) => Html} */
export function backfillSection({ name, spec, backfill }) {
  if (!backfill) return nothing;
  const { total, succeeded, failed, active, cancelled, finished_ms, problem, failed_ms = [] } = backfill;
  const local = localTime(spec.zone);
  const outcome = cancelled ? "cancelled" : failed > 0 ? "failed" : "succeeded";
  const counts = [`${count(succeeded)} of ${count(total)} succeeded`, failed > 0 && `${count(failed)} failed`, active > 0 && `${count(active)} in progress`];
  const message = counts.filter(Boolean).join(", ");
  return html`<section class="backfill">
    <div class="heading">
      <h2>Backfill</h2> ${state(finished_ms ? outcome : cancelled ? "cancelling" : "running")}
      <span class="dim">${local(backfill.first_ms)} to ${local(backfill.last_ms)}, ${backfill.parallel} at a time</span>
      ${finished_ms || cancelled ? nothing : html`<span class="acts">${order("cancelBackfill", name, "Cancel backfill", spec.task.owner)}</span>`}
    </div>
    <p>${progress({ percent: finished_ms ? null : Math.floor((100 * (succeeded + failed)) / total), message })}</p>
    ${problem ? html`<p class="warn">${sign("missed")}The next run cannot be created: ${named(problem)}</p>` : nothing}
    ${failed > 0 ? html`<p><a class="all" href=${toTasks({ schedule: name, state: "failed,dead,timed_out,lost,cancelled" })}>Failed</a>: ${failed_ms.map(local).join(", ")}${failed > failed_ms.length ? ` and ${count(failed - failed_ms.length)} more` : ""}</p>` : nothing}
  </section>`;
}
