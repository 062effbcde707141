// An unsuccessful run whose schedule or job has changed: the notice, and running the current definition.
import { get, part, post } from "./api.js";
import { newId } from "./form.js";
import { sentence, withoutResume } from "./messages.js";
import { copy, named, order, toTask } from "./parts.js";
import { canStart } from "./store.js";
import { html, nothing, render } from "./vendor/lit-html.js";

const LABEL = "Run current definition";

/** The IDs of the repetitions that have no response yet, so that a second click starts no second run.
 * @type {Map<string, string>} */
const pending = new Map();

/** Returns the explanation of a task before its retry. If the request fails, the retry reports the reason.
 * @type {(id: string) => Promise<Partial<Why>>} */
export const whyOf = (id) =>
  get(`tasks/${id}/why`).then(
    (why) => /** @type {Why} */ (why),
    () => ({}),
  );

/** Runs the current definition of a schedule for the time of one of its runs, and opens the new run.
 * @type {(id: string, schedule: string) => Promise<void>} */
export async function repeatRun(id, schedule) {
  const task = pending.get(id) ?? newId();
  pending.set(id, task);
  await post(`schedules/${part(schedule)}/trigger`, { task, repeats: id });
  pending.delete(id);
  location.hash = toTask(task);
}

/** Shows that the definition has changed, with the action that uses the current one.
 * @type {(view: TaskView, why: Why, canRunAgain: boolean) => Html} */
export function changeNotice({ id, spec }, { outdated, repaired_by }, canRunAgain) {
  if (!outdated || spec.rules?.step) return nothing;
  if (repaired_by) return html`<p class="why outdated">${named(sentence(outdated.reason))}</p>`;
  const job = spec.rules?.job;
  let action = copy(outdated.remedy);
  if (outdated.schedule) action = order("repeatRun", id, LABEL, spec.owner);
  else if (job && canRunAgain && canStart(job)) action = order("runAgain", job, `${LABEL}…`, null, job);
  const steps = job ? "A new run repeats all steps." : "";
  return html`<div class="gate approval outdated">
    <p>${named(sentence(outdated.reason))} ${steps}</p>
    <span class="acts">${action}</span>
  </div>`;
}

/** Asks which definition to run. Resolves to "old" or "current", or to another value if the user goes back.
 * @type {(outdated: Outdated) => Promise<string>} */
export function chooseDefinition({ reason, remedy, schedule }) {
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("ask"));
  if (dialog.open) return Promise.resolve("");
  const offer = schedule
    ? html`<p>The current definition starts as a new run for the same scheduled time.</p>`
    : html`<p>To use the current definition: ${copy(remedy)}</p>`;
  const current = schedule ? html`<button value="current" class="primary">${LABEL}</button>` : nothing;
  render(
    html`<h2 id="ask-title">Retry with the old definition?</h2>
      <p>${named(sentence(reason))}</p>
      ${offer}
      <form method="dialog">
        <button autofocus>Go back</button>
        <button value="old">Retry anyway</button>
        ${current}
      </form>`,
    dialog,
  );
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => {
    dialog.addEventListener("close", () => resolve(dialog.returnValue), { once: true });
  });
}

/** Returns a warning for each changed schedule or job. Only its first and its last task are examined.
 * @type {(tasks: Match[]) => Promise<string[]>} */
export async function changeWarnings(tasks) {
  /** @type {Map<string, string[]>} */
  const samples = new Map();
  for (const { id, schedule, job } of tasks.filter((task) => task.schedule ?? task.job)) {
    const source = `${schedule ?? ""}/${job ?? ""}`;
    samples.set(source, [samples.get(source)?.[0] ?? id, id]);
  }
  /** @type {Set<string>} */
  const warnings = new Set();
  for (const id of new Set([...samples.values()].flat())) {
    const why = await whyOf(id);
    if (why.repaired_by) warnings.add(`run ${why.repaired_by} has already repeated run ${id} successfully`);
    if (why.outdated)
      warnings.add(`${withoutResume(why.outdated.reason)}; to use the current one, open each run`);
  }
  return [...warnings];
}
