// The form that starts a run. Its fields are generated from the job's parameters.
import { part, post } from "./api.js";
import { rejectedParameter } from "./messages.js";
import { tell } from "./orders.js";
import { factList, named, toTask } from "./parts.js";
import { sign } from "./states.js";
import { canStart, drawNow, may, s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

/** Returns a random task ID. Unlike `crypto.randomUUID`, this also works without HTTPS.
 * @type {() => string} */
export const newId = () => Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");

/** @type {(param: Param) => string} */
const fieldId = ({ name }) => `param-${name}`;
/** @type {(param: Param) => boolean} */
const isRequired = (param) => typeof param.default !== "string" && !param.from_date;
/** @type {(value: Param["default"]) => string[]} */
const listOf = (value) => (value ? value.split(",") : []);

/** Returns the kind of control for a parameter. A required boolean is a menu, because a checkbox cannot be left unanswered.
 * @type {(param: Param) => "checkbox" | "checkboxes" | "select" | "number" | "text"} */
function controlOf(param) {
  if (param.type === "boolean") return isRequired(param) ? "select" : "checkbox";
  if (param.choices?.length) return param.type === "list" ? "checkboxes" : "select";
  return param.type === "integer" ? "number" : "text";
}

/** Returns the value of a parameter as a string, or undefined if the job's default applies.
 * @type {(param: Param, data: FormData) => string | undefined} */
function valueOf(param, data) {
  const values = data.getAll(fieldId(param));
  const control = controlOf(param);
  if (control === "checkboxes" && values.toSorted().join() === listOf(param.default).sort().join()) return undefined;
  const value = control === "checkbox" ? String(values.length > 0) : values.join();
  return value === (param.from_date ? "" : param.default) ? undefined : value;
}

/** @type {(event: On<HTMLFormElement>, job: JobView) => Promise<void>} */
async function submit(event, job) {
  event.preventDefault();
  const form = /** @type {RunForm} */ (s.form);
  const why = may(undefined, job.name);
  if (why) return tell(why, { bad: true });
  if (form.busy) return;
  const data = new FormData(event.target);
  const params = Object.fromEntries(job.params.map((param) => [param.name, valueOf(param, data)]));
  // Submitting the same values again reuses the ID, so a request whose response was lost cannot start a second run.
  const repeats = data.get("repeats") ?? undefined;
  const values = JSON.stringify([params, repeats]);
  if (values !== form.values) Object.assign(form, { values, id: newId() });
  Object.assign(form, { busy: true, problem: "", invalid: "" });
  drawNow();
  try {
    /** @type {{ id: string }} */
    const { id } = await post(`jobs/${part(job.name)}/runs`, { id: form.id, params, repeats });
    if (s.form === form) location.hash = toTask(id);
  } catch (error) {
    const { status, message } = /** @type {Problem} */ (error);
    const name = status === 400 && rejectedParameter(message);
    const param = job.params.find((one) => one.name === name);
    const problem = status === 0 || status === 504 ? "No response was received. Submit the form again; this cannot start a second run." : message;
    Object.assign(form, { busy: false, problem, invalid: param?.name ?? "" });
    drawNow();
    if (param) /** @type {HTMLElement | null} */ (event.target.querySelector(`[name="${fieldId(param)}"]`))?.focus();
  }
}

/** Describes the constraints of a parameter. Only the server checks patterns, because its syntax differs from JavaScript's.
 * @type {(param: Param) => unknown[]} */
function constraints({ type, choices, pattern, min, max, from_date }) {
  if (from_date) return ["A date such as 2026-12-01. Leave it empty for the date of the run."];
  const range = min !== undefined && max !== undefined ? `From ${min} to ${max}.` : min !== undefined ? `At least ${min}.` : max !== undefined && `At most ${max}.`;
  const list = type === "list" && !choices?.length && "Separate items with commas.";
  return [range, list, pattern && html`${type === "list" ? "Each item must" : "Must"} match <code>${pattern}</code>`].filter(Boolean);
}

/** @type {(form: RunForm) => Html} */
const problem = (form) => html`<p id="form-problem" class="bad" role="alert">${sign("failed")}${named(form.problem)}</p>`;

/** The values are set as attributes, so rendering again does not overwrite what the user has entered.
 * @type {(param: Param, form: RunForm) => Html} */
function field(param, form) {
  const id = fieldId(param);
  const value = (Object.hasOwn(form.initial, param.name) ? form.initial[param.name] : param.default) ?? "";
  const required = isRequired(param);
  const invalid = form.invalid === param.name;
  const hints = constraints(param);
  const about = `${id}-hint${invalid ? " form-problem" : ""}`;
  const flag = invalid ? "true" : nothing;
  const name = html`${param.name}${required ? html` <small>required</small>` : nothing}`;
  const label = html`<label for=${id}>${name}</label>`;
  const choices = param.type === "boolean" ? ["true", "false"] : param.choices ?? [];
  const controls = {
    checkbox: () => html`<label><input type="checkbox" name=${id} ?checked=${value === "true"} aria-describedby=${about} /> ${name}</label>`,
    checkboxes: () => html`<fieldset aria-describedby=${about}><legend>${name}</legend>
      ${choices.map((choice) => html`<label><input type="checkbox" name=${id} value=${choice} ?checked=${listOf(value).includes(choice)} /> ${named(choice)}</label>`)}
    </fieldset>`,
    select: () => html`${label}<select id=${id} name=${id} ?required=${required} aria-invalid=${flag} aria-describedby=${about}>
      ${required ? html`<option value="">Select…</option>` : nothing}
      ${choices.map((choice) => html`<option value=${choice} ?selected=${choice === value}>${choice}</option>`)}
    </select>`,
    number: () => html`${label}<input id=${id} name=${id} type="number" value=${value} min=${param.min ?? nothing} max=${param.max ?? nothing} required
      aria-invalid=${flag} aria-describedby=${about} />`,
    // A single-line field would remove the line breaks of a value.
    text: () => (value.includes("\n")
      ? html`${label}<textarea id=${id} name=${id} rows="4" .defaultValue=${value} ?required=${required} aria-invalid=${flag} aria-describedby=${about}></textarea>`
      : html`${label}<input id=${id} name=${id} value=${value} ?required=${required} spellcheck="false" autocapitalize="off" aria-invalid=${flag} aria-describedby=${about} />`),
  };
  return html`<div class="field">
    ${controls[controlOf(param)]()}
    <p id="${id}-hint" class="dim">${param.description ? named(param.description) : nothing}${hints.length > 0 ? html`<span>${hints.map((hint) => html`${hint} `)}</span>` : nothing}</p>
    ${invalid ? problem(form) : nothing}
  </div>`;
}

/** @type {(run: RepeatedRun) => Html} */
function repetition({ id, tick_ms, date }) {
  const tick = tick_ms === undefined ? "" : new Date(tick_ms).toISOString().replace(".000", "");
  const values = Object.entries({ TASKD_DATE: date, TASKD_TICK: tick }).filter(([, value]) => value);
  return html`<div class="field">
    <label><input type="checkbox" name="repeats" value=${id} checked aria-describedby="repeats-hint" /> Keep the ${tick ? "scheduled time" : "date"}</label>
    <p id="repeats-hint" class="dim">${values.map(([name, value], at) => html`${at > 0 ? " and " : ""}<code>${name}</code> is ${value}`)}, as in the earlier run.</p>
  </div>`;
}

/** Returns the values that a repetition starts with. A parameter that had the run's date is left empty, so that it
 * equals TASKD_DATE whether or not that date is kept.
 * @type {(job: JobView, draft: typeof s.draft) => Record<string, string>} */
function initialValues({ params }, draft) {
  const dateParams = new Set(params.filter((param) => param.from_date).map((param) => param.name));
  const values = Object.entries(draft?.params ?? {});
  return Object.fromEntries(values.filter(([name, value]) => !dateParams.has(name) || value !== draft?.repeats?.date));
}

/** Replaces the form for a caller who cannot start the job. The server hides defaults and choices from such a caller.
 * @type {(job: JobView) => Html} */
const readOnly = ({ params }) => html`<div class="parameters">
  ${params.length > 0 ? html`<h2>Parameters</h2> ${factList(params.map((param) => [param.name, named(param.description || param.type)]))}` : nothing}
  <div class="empty"><p class="dim">Starting this job requires the operator role or a <code>run</code> grant.</p> <button data-do="login">Log in</button></div>
</div>`;

/** @type {(job: JobView) => Html} */
export function runForm(job) {
  if (!canStart(job.name)) return readOnly(job);
  const draft = s.draft?.job === job.name ? s.draft : null;
  const form = (s.form ??= { initial: initialValues(job, draft), repeats: draft?.repeats, busy: false, problem: "", invalid: "" });
  s.draft = null;
  const why = may(undefined, job.name);
  /** @param {On<HTMLFormElement>} event */
  const onSubmit = (event) => submit(event, job);
  return html`<form class="run-form" autocomplete="off" aria-labelledby="form-title" @submit=${onSubmit}>
    <h2 id="form-title">New run</h2>
    ${job.params.length > 0 ? repeat(job.params, ({ name }) => name, (param) => field(param, form)) : html`<p class="dim">This job has no parameters.</p>`}
    ${form.repeats ? repetition(form.repeats) : nothing}
    ${form.problem && !form.invalid ? problem(form) : nothing}
    <button class="primary" aria-disabled=${why || form.busy ? "true" : nothing} title=${why || nothing}>${form.busy ? "Starting…" : "Start run"}</button>
  </form>`;
}
