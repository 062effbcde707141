// Gates: the steps of a run that sleep, or that wait for an approval or another signal.
import { now, part, put } from "./api.js";
import { seek } from "./cluster.js";
import { moment, span } from "./format.js";
import { confirmed, orders, tell } from "./orders.js";
import { factList, named } from "./parts.js";
import { isFinal, sign } from "./states.js";
import { s } from "./store.js";
import { html, nothing, render } from "./vendor/lit-html.js";

const OPEN_SHOWN = 5;

/** @type {(task: StepTask) => boolean} */
const isOpen = ({ gate, state }) => Boolean(gate) && !isFinal(state);

/** A job waits for approvals, whereas a workflow's signals can mean anything.
 * @type {() => boolean} */
const isWorkflow = () => Boolean(s.run?.task.spec.rules?.workflow);

/** Returns the end of a sleep or the time of a timeout, in Unix milliseconds.
 * @type {(task: StepTask) => number | undefined} */
const deadline = ({ gate, submitted_ms }) => gate?.until_ms ?? (typeof gate?.wait_ms === "number" ? submitted_ms + gate.wait_ms : undefined);

/** Returns the time that is left of a sleep or until a timeout.
 * @type {(task: StepTask) => string} */
export function timeLeft(task) {
  const endMs = deadline(task);
  return endMs === undefined ? "" : span(endMs - now());
}

/** @type {(received: Received) => string} */
const verb = ({ rejected }) => (rejected ? "rejected" : isWorkflow() ? "sent" : "approved");

/** Returns the icon and the label of a gate, or undefined if the step's own state describes it.
 * @type {(view: StepView) => { state: string, label: string } | undefined} */
export function gateState({ tasks, state, total }) {
  const open = tasks.find(isOpen);
  if (open?.gate?.signal) return isWorkflow() ? { state: "blocked", label: "waiting for signal" } : { state: "approval", label: "needs approval" };
  if (open?.gate?.topic) return { state: "blocked", label: "waiting for message" };
  if (open) return { state: "scheduled", label: `${timeLeft(open)} left` };
  const received = total === 1 ? tasks[0]?.gate?.received : undefined;
  if (received) return { state, label: verb(received) };
  return total === 1 && tasks[0]?.gate && tasks[0].state === "timed_out" ? { state, label: "timed out" } : undefined;
}

/** @type {(received: Received) => Html} */
const decision = (received) => html`${verb(received)}${received.by ? html` by ${named(received.by)}` : nothing} on ${moment(received.at_ms)}`;

/** Describes what a gate waits for, or how it has finished.
 * @type {(task: StepTask) => Html} */
export function gateDetails(task) {
  const { signal, topic, received } = task.gate ?? {};
  const endMs = deadline(task);
  const until = endMs !== undefined && moment(endMs);
  if (received && topic) return html`A message on topic <code>${named(topic)}</code> was ${decision(received)}.`;
  if (received) return html`Signal <code>${named(signal)}</code> was ${decision(received)}.`;
  const sleptMs = Math.max(0, Math.min(endMs ?? 0, task.finished_ms ?? Infinity) - task.submitted_ms);
  if (!isOpen(task)) return task.reason ? named(task.reason) : task.state === "succeeded" ? html`Slept for ${span(sleptMs)}.` : html`The wait has ended.`;
  if (topic) return html`Waiting for a message on topic <code>${named(topic)}</code>${until ? ` until ${until}` : ""}.`;
  if (!signal) return html`Sleeping until ${until}, for another ${timeLeft(task)}.`;
  return html`Waiting for signal <code>${named(signal)}</code>${until ? ` until ${until}` : ""}.`;
}

/** Returns a run's steps that have a signal, each with its task.
 * @type {(run: RunView | null) => SignalStep[]} */
const signalSteps = (run) => run?.steps.flatMap(({ step, tasks }) =>
  tasks.filter(({ gate }) => gate?.signal).map((task) => ({ run, name: step.name, task }))) ?? [];

/** @type {(run: RunView | null) => SignalStep[]} */
export const openGates = (run) => signalSteps(run).filter(({ task }) => isOpen(task));

/** Returns the facts about the signals that a job's run has received.
 * @type {() => [string, Html][]} */
export const approvalFacts = () => signalSteps(s.run).flatMap(({ name, task }) => (task.gate?.received && !isWorkflow() ? [["Approval", html`${name}: ${decision(task.gate.received)}`]] : []));

/** Returns the facts about a workflow's version, key and unread events.
 * @type {() => [string, unknown][]} */
export function workflowFacts() {
  if (!s.run?.workflow) return [];
  const { version, restarts, unread_signals: signals, unread_messages: messages } = s.run.workflow;
  const key = s.run.task.spec.idempotency_key;
  const topics = Object.entries(messages).map(([topic, count]) => `${count} on topic ${topic}`);
  return [
    ["Version", version !== undefined && String(version)],
    ["Key", key && named(key)],
    ["Restarts", restarts > 0 && String(restarts)],
    ["Unread signals", signals.length > 0 && named(signals.join(", "))],
    ["Unread messages", topics.length > 0 && named(topics.join(", "))],
  ];
}

/** Explains why the caller has no buttons.
 * @type {(step: SignalStep) => string} */
export function whoApproves({ run, task: { gate } }) {
  if (isWorkflow()) return "The workflow's owner or an operator can send it.";
  const isExcluded = gate?.excludes_owner && run.task.spec.owner === s.me?.who;
  return isExcluded ? "Another user must approve a run that you started." : "Approving requires the operator role or an approve grant.";
}

/** @type {(task: StepTask) => Html} */
export const decisionButtons = ({ id }) => html`
  <button class=${isWorkflow() ? "" : "primary"} data-do="approve" value=${id}>${isWorkflow() ? "Send signal…" : "Approve"}</button>
  <button data-do="reject" value=${id}>Reject</button>`;

/** Shows the open approvals at the top of a run. The server marks those that the caller may decide.
 * @type {() => Html} */
export function openSignals() {
  const open = openGates(s.run).slice(0, OPEN_SHOWN);
  return html`${open.map(({ run, name, task }) => html`<div class="gate ${isWorkflow() ? "" : "approval"}">
    <p>
      ${isWorkflow() ? html`${sign("blocked")}<b>Waiting for signal ${named(name)}</b>` : html`${sign("approval")}<b>Step ${name} needs approval${task.node ? ` for ${task.node}` : ""}</b>`}
      <span class="dim">Open for ${span(now() - task.submitted_ms)}${timeLeft(task) ? `; times out in ${timeLeft(task)}` : ""}. ${task.may_signal ? nothing : whoApproves({ run, name, task })}</span>
    </p>
    ${task.may_signal ? html`<span class="acts">${decisionButtons(task)}</span>` : nothing}
  </div>`)}`;
}

/** Asks for a confirmation, and sends the signal to the step's task, so that it cannot apply to a later round or node.
 * @type {(reject: boolean) => (id: string) => Promise<void>} */
const decide = (reject) => async (id) => {
  const found = (s.run ? openGates(s.run) : s.approvals?.gates)?.find(({ task }) => task.id === id);
  if (!found?.task.gate?.signal) return;
  const hasValue = isWorkflow() && !reject;
  const action = reject ? "Reject" : hasValue ? "Send" : "Approve";
  const dialog = /** @type {HTMLDialogElement} */ (document.getElementById("ask"));
  /** @param {On<HTMLInputElement>} event */
  const validate = ({ target }) => {
    try {
      JSON.parse(target.value || "null");
      target.setCustomValidity("");
    } catch {
      target.setCustomValidity('Enter JSON, such as "text" or {"key": 1}.');
    }
  };
  render(nothing, dialog); // discards the values of an earlier dialog
  render(html`<h2 id="ask-title"><span>${action} ${isWorkflow() ? "signal" : "step"} ${named(found.name)}?</span></h2>
    <p>${reject ? "The step fails" : "The run continues"}, and your name is recorded. This cannot be undone.</p>
    ${isWorkflow() ? nothing : factList([["Job", found.run.task.spec.rules?.job], ["Node", found.task.node], ...Object.entries(found.run.params)])}
    <form method="dialog" class="stacked">
      ${hasValue ? html`<label>Value (JSON, optional) <input name="value" autocomplete="off" spellcheck="false" @input=${validate} /></label>` : nothing}
      <div class="buttons"><button type="button" @click=${() => dialog.close()}>Go back</button> <button value="yes" class=${reject ? "bad" : ""}>${action}</button></div>
    </form>`, dialog);
  if (!(await confirmed(dialog))) return;
  // The value is sent as it was typed, which preserves the digits of large numbers.
  const body = `{"reject":${reject},"value":${dialog.querySelector("input")?.value || "null"}}`;
  await put(`tasks/${id}/signals/${part(found.task.gate.signal)}`, body).finally(() => seek("task", "approvals"));
  found.decision = verb({ rejected: reject, at_ms: 0 });
  tell(`${isWorkflow() ? "Signal" : "Step"} ${found.name} was ${found.decision}`);
};

orders.approve = decide(false);
orders.reject = decide(true);
