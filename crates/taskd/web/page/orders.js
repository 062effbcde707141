// What buttons do. An order for many says its number first, and afterwards what became of each.
import { account } from "./account.js";
import { get, part, post } from "./api.js";
import { allPages, omissions } from "./bulk.js";
import { OVERVIEW, seek } from "./cluster.js";
import { countedEffects, effectList, previewEffects, retryEffects, rollbackWarning } from "./effects.js";
import { count, isRun, plural, title } from "./format.js";
import { matchList, readMatches } from "./matches.js";
import { isChangeWarning, isRollbackWarning, sentence } from "./messages.js";
import { named, toJob, toTask } from "./parts.js";
import { changeWarnings, chooseDefinition, repeatRun, whyOf } from "./repair.js";
import { able, found, mark, renew, searchFurther, unmark } from "./rows.js";
import { CAN } from "./states.js";
import { delegated, draw, drawNow, feed, jobGrants, may, s } from "./store.js";
import { html, nothing, render } from "./vendor/lit-html.js";

const NEWS_MS = 8_000;
const AT_ONCE = 4; // single orders on their way
const DONE = { retry: "requeued", cancel: "cancelled", acknowledge: "acknowledged", "run-now": "queued" };

const $ = (id) => document.getElementById(id);

/** Says what became of an order. Good news go by themselves. */
export function tell(words, more = {}) {
  const notice = (s.notice = words ? { words, ...more } : null);
  if (words && !more.bad && !more.stays && !more.offer && !more.refused?.length) setTimeout(() => s.notice === notice && tell(null), NEWS_MS);
  draw();
}

/** Runs an order; what fails is told in the node's own words. */
export async function attempt(work, job) {
  const why = may(undefined, job);
  if (why) return s.me?.role === "reader" && !s.loggedOut ? login(why) : tell(why, { bad: true });
  const { every } = found;
  try {
    await work();
  } catch (error) {
    tell(error.message, { bad: true });
  }
  renew(Boolean(every));
  seek(...(s.view ? [s.view] : OVERVIEW));
}

/** Asks before something is ended or begun in numbers. The first button is the harmless one, since it has the focus.
 * `effects` are sentences about side effects, and `matches` lists the affected tasks. */
export async function agreed(question, words, yes, bad, effects = [], matches = nothing) {
  const dialog = $("ask");
  // A second request can finish its count while the first is being confirmed.
  if (dialog.open) return false;
  render(html`<h2 id="ask-title">${question}</h2>
    <p>${words}</p>
    ${matches}
    ${effectList(effects)}
    <form method="dialog"><button autofocus>Go back</button> <button value="yes" class=${bad ? "bad" : ""}>${yes}</button></form>`, dialog);
  return confirmed(dialog);
}

/** Opens a dialog, and resolves to true if it is closed with the button whose value is `yes`. */
export function confirmed(dialog) {
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "yes"), { once: true }));
}

const WORDS = {
  cancel: "Running tasks receive SIGTERM, followed by SIGKILL after a grace period. Waiting tasks will not start.",
  retry: "Each task is requeued with its full number of retries.",
};

const WORKFLOW_WORDS = {
  cancel: "Running steps are terminated, and the workflows do not continue.",
  retry: "Each workflow resumes at the step where it stopped.",
};

/** Formats a number of rows of the current list. */
const listed = (number) => plural(number, s.view === "workflows" ? "workflow" : "task");

/** Returns the copies of a task that the views hold. */
const copies = (id) => [s.task?.view, s.step?.task, ...(s.failed ?? []), found.ids.get(id)].filter((task) => task?.id === id);

const jobOf = (id) => copies(id).map((task) => task.job ?? task.spec?.rules?.job ?? task.spec?.rules?.step?.job).find(Boolean);

const sure = (what, tasks, effects, matches) => {
  const verb = what === "cancel" ? "Cancel" : "Retry";
  return agreed(`${verb} ${tasks}?`, (s.view === "workflows" ? WORKFLOW_WORDS : WORDS)[what], `${verb} ${tasks}`, what === "cancel", effects, matches);
};

/** Asks before one task, run or workflow is cancelled. `task` is its view or its row, if one is loaded. */
async function sureOfOne(id, task) {
  const effects = await previewEffects([id]);
  if (task?.workflow || task?.spec?.rules?.workflow) return agreed("Cancel this workflow?", "Running steps are terminated, and the workflow does not continue.", "Cancel this workflow", true, effects);
  if (!task?.job && !(task?.spec && isRun(task.spec))) return sure("cancel", "this task", effects);
  return agreed("Cancel this run?", "Running steps are terminated, and no further steps start, except for cleanups. You can resume the run later.", "Cancel this run", true, effects);
}

/** Confirms an action on the selected rows. A retry needs that only if it has side effects. */
async function sureOfSelected(what, chosen) {
  tell(`Checking ${listed(chosen.length)}…`);
  const effects = await (what === "cancel" ? previewEffects(chosen.map(({ id }) => id)) : retryEffects(chosen));
  if (what === "retry") effects.push(...(await changeWarnings(chosen)));
  tell(null);
  return (what === "retry" && effects.length === 0) || sure(what, listed(chosen.length), effects, matchList(chosen));
}

/** Returns true if a plain retry of the run should proceed. If that would keep steps that precede a rollback,
 * an operator continues in the dialog that can repeat them. */
async function sureOfResume(id) {
  const warning = await rollbackWarning(id);
  if (!warning) return true;
  if (s.me.role !== "operator") {
    return agreed("Resume this run?", "Only an operator can repeat successful steps.", "Resume anyway", true, [warning]);
  }
  await orders.resumeWithOptions(id);
  return false;
}

/** Returns true if a retry should proceed. If the definition has changed, the user can run the current one instead. */
async function sureOfDefinition(id, task) {
  const hasDefinition = !task || task.schedule || task.spec?.origin || jobOf(id);
  const { outdated, repaired_by } = hasDefinition ? await whyOf(id) : {};
  if (repaired_by) {
    const warning = outdated?.reason ?? `run ${repaired_by} has already repeated this run successfully`;
    return agreed("Retry a repaired run?", named(sentence(warning)), "Retry anyway", true);
  }
  const choice = outdated ? await chooseDefinition(outdated) : "old";
  if (choice === "current") await repeatRun(id, outdated.schedule);
  return choice === "old";
}

/** Retries or cancels one task, all that match, or what is selected and can have it. */
async function change(what, id) {
  if (id) return one(what, id);
  if (found.every) return all(what);
  const chosen = able(what);
  if (chosen.length === 0 || (what !== "run-now" && !(await sureOfSelected(what, chosen)))) return;
  const refused = [];
  // Dependencies are retried before their dependents, which would be rejected otherwise.
  const ordered = what === "retry" && chosen.some(({ after }) => after.length > 0);
  const left = ordered ? dependenciesLast(chosen) : [...chosen];
  const worker = async () => {
    for (let task = left.pop(); task; task = left.pop()) {
      const answer = post(`tasks/${task.id}/${what}`).then(({ state }) => (task.state = state));
      await answer.catch(({ message }) => refused.push({ id: task.id, message }));
      tell(`Processing ${count(chosen.length - left.length)} of ${listed(chosen.length)}…`);
    }
  };
  await Promise.all(Array.from({ length: ordered ? 1 : AT_ONCE }, worker));
  became(what, { done: chosen.length - refused.length, refused });
}

/** Sorts tasks so that each comes before the tasks on which it depends. */
function dependenciesLast(tasks) {
  const unvisited = new Map(tasks.map((task) => [task.id, task]));
  const sorted = [];
  const visit = (id) => {
    const task = unvisited.get(id);
    if (!unvisited.delete(id)) return;
    for (const dependency of task.after) visit(dependency.task);
    sorted.push(task);
  };
  for (const { id } of tasks.toReversed()) visit(id);
  return sorted.reverse();
}

async function one(what, id, options = {}) {
  const known = copies(id);
  if (known[0]?.archived) return tell(`Cannot ${what} this task: it exists only in the archive`);
  if (known[0] && !CAN[what].includes(known[0].state)) return tell(`Cannot ${what} this task: its state is ${known[0].state.replace("_", " ")}`);
  if (what === "cancel" && !(await sureOfOne(id, known[0]))) return;
  if (what === "retry" && !options.ignore_dependencies && !(await sureOfDefinition(id, known[0]))) return;
  if (what === "retry" && jobOf(id) && !(await sureOfResume(id))) return;
  let changed;
  try {
    changed = await post(`tasks/${id}/${what}`, options);
  } catch (error) {
    if (error.code !== "unmet_dependency") throw error;
    return tell(error.message, { bad: true, offer: { action: "retryAnyway", id, label: "Retry anyway" } });
  }
  for (const task of known) task.state = changed.state;
  const done = what === "retry" && isRun(changed.spec) ? "resumed" : DONE[what];
  const words = `${title(changed.spec, id)} ${changed.state === "cancelling" ? "is being cancelled" : `was ${done}`}`;
  tell(words);
  const { cancelled_dependents: dependents } = what === "retry" && !delegated() ? await get(`tasks/${id}/why`).catch(() => ({})) : {};
  if (!dependents) return;
  const offer = { action: "retryDependents", id, label: "Retry dependents" };
  tell(`${words}. ${plural(dependents, "dependent task remains", "dependent tasks remain")} cancelled`, { offer });
}

/** Ends the delay of a task, or the backoff of a run's steps. */
async function runNow(id) {
  const { spec, state } = await post(`tasks/${id}/run-now`);
  tell(isRun(spec) && state === "running" ? `${title(spec, id)} continues now` : `${title(spec, id)} was queued`);
}

/** Returns the request for the listed tasks that allow an action, or null if none of the selected states does. */
function bulkRequest(action) {
  const state = found.filter.state?.split(",").filter((name) => CAN[action].includes(name)).join();
  return state === "" ? null : { action, filter: { ...found.filter, state }, as_of_ms: found.asOf };
}

async function all(what) {
  const order = bulkRequest(what);
  const filter = { ...order?.filter, state: order?.filter.state ?? CAN[what].join() };
  const send = (cursor, more) => post("tasks/bulk", { ...order, filter: { ...order.filter, history: true, cursor }, ...more });
  const withHistory = { send, filter };
  const counted = order ? await post("tasks/bulk", order) : { matched: 0 };
  const { matched, as_of_ms } = counted;
  if (matched === 0 && omissions(counted).length > 0) return became(what, counted, withHistory);
  if (matched === 0) return tell(`No matching tasks can be ${what === "retry" ? "retried" : "cancelled"}`);
  const tasks = await readMatches(filter, counted);
  const effects = what === "cancel" ? countedEffects(counted) : counted.warnings;
  if (!(await sure(what, listed(matched), effects, matchList(tasks, matched)))) return;
  tell(`Processing ${listed(matched)}…`);
  became(what, await post("tasks/bulk", { ...order, expect: matched, as_of_ms }), withHistory);
}

/** Repeats a bulk retry with the archive included. Its `as_of_ms` excludes the tasks that it has already retried. */
async function retryArchived({ withHistory, as_of_ms }) {
  tell("Searching the archive…");
  const counted = await allPages(withHistory.send, { as_of_ms });
  if (counted.matched === 0) return became("retry", counted);
  const matches = matchList(await readMatches({ ...withHistory.filter, history: "true" }, counted), counted.matched);
  if (!(await sure("retry", plural(counted.matched, "task"), counted.warnings, matches))) return tell(null);
  tell(`Processing ${plural(counted.matched, "task")}…`);
  became("retry", await allPages(withHistory.send, { as_of_ms, expect: counted.matched }));
}

/** Reports the result of a bulk action. With `withHistory`, offers to retry the archived tasks that it has omitted. */
export function became(what, result, withHistory) {
  const { done, refused, refused_more: others, with_cancelled_dependents: dependents, omitted, warnings, as_of_ms } = result;
  unmark();
  const notes = omissions(result);
  const hint = dependents?.length ? ["Dependent tasks remain cancelled and must be retried separately"] : [];
  const mayBeArchived = omitted?.archived || (warnings?.some((warning) => !isRollbackWarning(warning) && !isChangeWarning(warning)) && s.status?.archive);
  const offer = what === "retry" && withHistory && mayBeArchived ? { action: "retryArchived", id: "", label: "Retry archived tasks", withHistory, as_of_ms } : null;
  tell([`${listed(done)} ${DONE[what]}`, ...hint, ...notes].join(". "), { refused, others, offer, bad: done === 0, stays: notes.length > 0 });
}

/** Asks for an optional note, and acknowledges a failure. */
async function acknowledge(id) {
  const [task] = copies(id);
  const dialog = $("ask");
  render(html`<h2 id="ask-title">Acknowledge this failure?</h2>
    <p>${named(title(task.spec, id))} will no longer be listed as needing attention. Its state does not change.</p>
    <form method="dialog" class="stacked">
      <label>Note (optional) <input name="reason" maxlength="200" autocomplete="off" autofocus /></label>
      <div class="buttons"><button type="button" @click=${() => dialog.close()}>Go back</button> <button value="yes">Acknowledge</button></div>
    </form>`, dialog);
  const field = dialog.querySelector("input");
  field.value = "";
  if (!(await confirmed(dialog))) return;
  const { acknowledged } = await post(`tasks/${id}/acknowledge`, { reason: field.value.trim() || undefined });
  for (const one of copies(id)) one.acknowledged = acknowledged;
  tell(`${title(task.spec, id)} was acknowledged`);
}

/** Asks for a token, and says why. */
export function login(why = "") {
  const dialog = $("login");
  if (s.me?.sso) {
    render(account(s.me, why), dialog);
    return dialog.open || dialog.showModal();
  }
  const known = s.me?.who.startsWith("token:");
  const submit = async (event) => {
    event.preventDefault();
    try {
      await post("login", { token: dialog.querySelector("[name=token]").value.trim() });
      enter(dialog);
    } catch (error) {
      show(error.message);
    }
  };
  const leave = async () => {
    await post("logout").catch(() => {});
    enter(dialog);
  };
  const show = (problem) => render(html`<h2 id="login-title">Log in</h2>
    ${s.me ? html`<p>Authenticated as <b>${s.me.who}</b> (${delegated() ? `can ${jobGrants().join("; ")}` : s.me.role}).${s.me.who === "user:root" ? " Root has read-only access over HTTP because proxies often run as root." : ""}</p>` : nothing}
    ${why ? html`<p>${why[0].toUpperCase()}${why.slice(1)}.</p>` : nothing}
    <form @submit=${submit}>
      <input name="username" autocomplete="username" value="taskd" hidden />
      <label>Token <input type="password" name="token" autocomplete="current-password" required autofocus /></label>
      <p class="bad" role="alert">${problem}</p>
      <p class="dim">To create a token, run <code>taskd token new NAME</code> and add the printed lines to the access file.</p>
      <div class="buttons">${known ? html`<button type="button" @click=${leave}>Log out</button>` : nothing}
      <button type="button" @click=${() => dialog.close()}>Cancel</button> <button>Log in</button></div>
    </form>`, dialog);
  show("");
  dialog.querySelector("[name=token]").value = "";
  if (!dialog.open) dialog.showModal();
}

/** Another person looks: everything is asked for anew. */
function enter(dialog) {
  dialog.close();
  document.dispatchEvent(new Event("entered"));
}

/** Copies without the Clipboard API, which browsers provide only with HTTPS and on localhost. */
function copyFromField(text, button) {
  const field = Object.assign(document.createElement("textarea"), { value: " ", className: "unseen", readOnly: true });
  field.addEventListener("copy", (event) => {
    event.clipboardData.setData("text/plain", text);
    event.preventDefault();
  });
  button.after(field);
  field.select();
  const isCopied = document.execCommand("copy");
  field.remove();
  button.focus();
  if (!isCopied) throw new Error("The browser denied access to the clipboard");
}

async function copy(text, button) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    copyFromField(text, button);
  }
  const name = button.textContent;
  if (name === "Copied") return;
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = name), 1_500);
}

const onSchedule = (verb, words) => (name) => attempt(async () => {
  await post(`schedules/${part(name)}/${verb}`);
  tell(`Schedule ${name} ${words}`);
});

/** What `data-do` names, with the button's value. */
export const orders = {
  copy,
  login: () => login(),
  retry: (id) => attempt(() => change("retry", id), jobOf(id)),
  retryAnyway: (id) => attempt(async () => {
    const words = "The task will run even though one of its dependency conditions is not met.";
    if (await agreed("Ignore dependencies?", words, "Retry anyway", true)) await one("retry", id, { ignore_dependencies: true });
  }),
  retryArchived: () => attempt(() => retryArchived(s.notice.offer)),
  retryDependents: (id) => attempt(async () => {
    await post(`tasks/${id}/retry`, { with_dependents: true });
    tell("Dependent tasks requeued");
  }),
  cancel: (id) => attempt(() => change("cancel", id), jobOf(id)),
  runNow: (id) => attempt(() => (id ? runNow(id) : change("run-now")), jobOf(id)),
  acknowledge: (id) => attempt(() => acknowledge(id), jobOf(id)),
  repeatRun: (id) => attempt(() => repeatRun(id, s.task.why.outdated.schedule)),
  runAgain(job) {
    const { id, spec } = s.task.view;
    const repeats = { id, tick_ms: spec.origin?.tick_ms, date: spec.nominal?.local_time.slice(0, 10) };
    s.draft = { job, params: s.run?.params ?? {}, repeats: spec.origin || spec.nominal ? repeats : null };
    location.hash = toJob(job);
  },
  resume: () => attempt(async () => {
    await post("cluster/resume");
    tell("Cluster resumed");
  }),
  move: (name) => attempt(async () => {
    if (!(await agreed(`Move ${name}?`, "The addresses will be briefly unavailable, and open connections may be dropped.", "Move", true))) return;
    const { done } = await post(`vips/${part(name)}/move`);
    tell(done ?? `Moving ${name}`);
  }),
  pause: onSchedule("pause", "paused"),
  start: onSchedule("resume", "resumed"),
  trigger: (name) => attempt(async () => {
    const { task } = await post(`schedules/${part(name)}/trigger`);
    location.hash = toTask(task);
  }),
  mark: (id, _, event) => mark(id, event?.shiftKey),
  /** Without a number nothing is changed, and only counted. */
  async every() {
    const number = async (action) => {
      const request = bulkRequest(action);
      return [action, request ? (await post("tasks/bulk", request)).matched : 0];
    };
    const counted = JSON.stringify(found.filter);
    const every = Object.fromEntries(await Promise.all(["retry", "cancel"].map(number)));
    if (JSON.stringify(found.filter) === counted) found.every = every;
  },
  none: unmark,
  refresh: () => renew(true),
  searchFurther,
  hold: () => (s.held = s.held ? null : feed()),
  decisions: () => Object.assign(s, { showsDecisions: !s.showsDecisions, held: null }),
  whole: (name) => s.whole.add(name),
  try: (number) => (s.try = Number(number)),
  keys: () => $("keys").showModal(),
  skip: () => $("main").focus(),
  close: () => tell(null),
};

document.addEventListener("click", async (event) => {
  const button = event.target.closest?.("[data-do]");
  if (!button) return;
  try {
    await orders[button.dataset.do](button.value, button, event);
  } catch (error) {
    tell(error.message, { bad: true });
  }
  drawNow();
});
