// The approvals that are waiting, on the overview.
import { get, now } from "./api.js";
import { later, pointed, reads } from "./cluster.js";
import { count, when } from "./format.js";
import { decisionButtons, openGates, timeLeft, whoApproves } from "./gates.js";
import { named, paramList, toTask } from "./parts.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const RUNS_MAX = 8; // the oldest, each of which requires a request
const INTERVAL_MS = 2_000;

let readAt = 0;

reads("approvals", async () => {
  if (s.view !== "") return;
  if (Date.now() - readAt < INTERVAL_MS || (s.approvals && pointed(".problems"))) return later("approvals");
  readAt = Date.now();
  /** @type {JobList} */
  const { jobs } = await get("jobs");
  const waiting = jobs.flatMap(({ awaiting_approval = [] }) => awaiting_approval);
  waiting.sort((one, two) => one.submitted_ms - two.submitted_ms);
  /** @type {RunView[]} */
  const runs = await Promise.all(waiting.slice(0, RUNS_MAX).map(({ id }) => get(`runs/${id}`)));
  s.approvals = { gates: runs.flatMap(openGates), total: waiting.length };
});

/** @type {(gate: SignalStep) => ProblemRow} */
function row(gate) {
  const { run, name, task, decision } = gate;
  const { owner, rules } = run.task.spec;
  const remarks = [owner && `started by ${owner}`, timeLeft(task) && `times out in ${timeLeft(task)}`];
  return {
    id: task.id,
    sign: decision ? "received" : "approval",
    subject: html`<a class="open" href=${toTask(run.task.id)}>${rules?.job}</a>`,
    what: html`step ${name}${task.node ? ` for ${task.node}` : ""}${decision ? ` was ${decision}`
      : remarks.map((remark) => (remark ? html`, ${named(remark)}` : nothing))}
      ${paramList(run.params)} ${task.may_signal ? nothing : html`<p class="dim">${whoApproves(gate)}</p>`}`,
    at: when(task.submitted_ms, now()),
    act: Boolean(task.may_signal) && !decision && decisionButtons(task),
  };
}

/** @type {() => ProblemRow[]} */
export const approvalRows = () => s.approvals?.gates.map(row) ?? [];

/** Returns a link to the complete list if the rows omit some runs.
 * @type {() => Html | false} */
export function allApprovals() {
  const { total = 0 } = s.approvals ?? {};
  return total > RUNS_MAX && html`<a class="all" href="#jobs">View all ${count(total)} runs</a>`;
}
