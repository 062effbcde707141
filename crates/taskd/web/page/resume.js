// An operator's controls for a run: resuming it with options, and cancelling it without its cleanups.
import { get, post } from "./api.js";
import { describeKept, previewEffects } from "./effects.js";
import { isCleanupEffect, sentence } from "./messages.js";
import { agreed, attempt, orders, tell } from "./orders.js";
import { head, named, order } from "./parts.js";
import { CAN, isFinal, sign } from "./states.js";
import { s } from "./store.js";
import { html, nothing, render } from "./vendor/lit-html.js";

/** @type {Partial<Record<string, string>>} */
const ACTIONS = { keep: "keep", continue: "run the remaining items or nodes", conditional: "run if its conditions are met" };

/** @type {(run: RunView | null) => boolean} */
const hasCleanups = (run) => Boolean(run?.steps.some(({ step }) => step.undoes));

/** Returns the buttons that apply to the run. They require the operator role.
 * @type {(view: TaskView) => Html} */
export function operatorActions({ id, state, spec, archived }) {
  if (s.me?.role !== "operator" || !spec.rules?.job || archived) return nothing;
  if (CAN.retry.includes(state)) return order("resumeWithOptions", id, "Resume from…");
  return hasCleanups(s.run) && !isFinal(state) ? order("cancelWithoutCleanup", id, "Cancel without cleanup") : nothing;
}

orders.cancelWithoutCleanup = (id) => attempt(async () => {
  const details = "Running steps and cleanups are terminated, and no further ones start. Whatever the run has set up remains in effect.";
  const effects = (await previewEffects([id])).filter((effect) => !isCleanupEffect(effect));
  if (!(await agreed("Cancel this run and skip its cleanups?", details, "Cancel without cleanup", true, effects))) return;
  await post(`runs/${id}/cancel-without-cleanup`);
  tell("The run is being cancelled without its cleanups");
});

/** @type {(plan: ResumePlan) => Html} */
function planTable({ steps, cleanups, nodes, outdated }) {
  /** @type {(step: ResumePlan["steps"][number]) => string} */
  const describe = ({ name, action }) => (!cleanups.includes(name) ? ACTIONS[action] ?? "run" : action === "keep" ? "run first" : "run first, and again after its setup");
  return html`${outdated ? html`<p class="dim">The job has changed since this run began.</p>` : nothing}
    ${nodes ? html`<p>Remaining nodes: ${nodes.join(", ")}</p>` : nothing}
    <div class="preview" tabindex="0" role="group" aria-label="Steps that will run"><table>
      ${head(["Step"], ["Action"])}
      <tbody>${steps.map((step) => html`<tr class=${describe(step) === "keep" ? "dim" : ""}>
        <th scope="row">${step.name} ${step.changed ? html`<span class="tag">changed</span>` : nothing}</th><td>${describe(step)}</td>
      </tr>`)}</tbody>
    </table></div>`;
}

/** Offers to repeat the steps that precede a rollback. None is preselected, because repeating a step can
 * overwrite the only good backup. `kept` has those that the current options still keep.
 * @type {(offered: string[], kept: string[]) => Html} */
const rollbackChoices = (offered, kept) => (offered.length === 0 ? nothing : html`<div class="effects kept">
  ${offered.map((name) => html`<label class="choice">
    <input type="checkbox" name="from" value=${name} /> Repeat from ${name}
  </label>`)}
  <p role="status">${kept.length > 0 ? sentence(describeKept(kept)) : "All steps before the rollback are repeated."}
    Repeat a step only if it cannot overwrite data that you still need.</p>
</div>`);

orders.resumeWithOptions = (id) => attempt(async () => {
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("ask"));
  /** @type {RunView} */
  const run = await get(`runs/${id}`);
  if (dialog.open) return;
  /** @type {string[]} */
  let offered = [];
  const names = run.steps.filter(({ step }) => !step.undoes).map(({ step }) => step.name);
  /** @type {{ options: object, plan: ResumePlan | null, problem: string }} */
  let current = { options: {}, plan: null, problem: "" };
  /** @param {object} options */
  const preview = async (options) => {
    /** @type {typeof current} */
    const request = (current = { options, plan: null, problem: "" });
    show();
    const form = dialog.querySelector("form");
    try {
      request.plan = await post(`runs/${id}/resume`, { ...options, dry_run: true });
      offered = [...new Set([...offered, ...(request.plan?.kept_before_rollback ?? [])])];
    } catch (error) {
      request.problem = /** @type {Problem} */ (error).message;
    }
    if (dialog.contains(form)) show();
  };
  /** @param {On<HTMLFormElement>} event */
  const change = (event) => {
    const data = new FormData(event.currentTarget);
    preview({ from: [...new Set(data.getAll("from"))].filter(Boolean), current_definition: data.has("current"), start_over: data.has("over") || undefined, skip_cleanup: data.has("skip") || undefined });
  };
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    if (!current.plan) return;
    dialog.close();
    attempt(async () => {
      await post(`runs/${id}/resume`, current.options);
      tell("The run was resumed");
    });
  };
  const show = () => render(html`<h2 id="ask-title">Resume this run</h2>
    <p>Failed steps and their dependents always run again.</p>
    <form class="stacked" @change=${change} @submit=${submit}>
      ${rollbackChoices(offered, current.plan ? current.plan.kept_before_rollback ?? [] : offered)}
      <label>Also repeat from <select name="from"><option value="">No other step</option>${names.map((name) => html`<option>${name}</option>`)}</select></label>
      <label class="choice"><input type="checkbox" name="current" /> Use the job's current definition</label>
      <label class="choice"><input type="checkbox" name="over" /> Start over: repeat all steps, on newly selected nodes</label>
      ${hasCleanups(run) ? html`<label class="choice"><input type="checkbox" name="skip" /> Treat pending cleanups as done</label>` : nothing}
      <div class="plan">${current.plan ? planTable(current.plan) : current.problem
        ? html`<p class="bad" role="alert">${sign("failed")}${named(current.problem)}</p>` : html`<p class="dim">Loading…</p>`}</div>
      <div class="buttons">
        <button type="button" @click=${() => dialog.close()}>Go back</button>
        <button class="primary" aria-disabled=${current.plan ? nothing : "true"}>${current.plan?.kept_before_rollback?.length ? "Resume anyway" : "Resume"}</button>
      </div>
    </form>`, dialog);
  render(nothing, dialog); // discards the values of an earlier dialog
  const first = preview({});
  dialog.showModal();
  await first;
});
