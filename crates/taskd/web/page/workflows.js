// The list of workflows, and their numbers on the overview.
import { get } from "./api.js";
import { reads, suspensionError } from "./cluster.js";
import { count, firstLine, plural } from "./format.js";
import { named, nothing as empty, toView } from "./parts.js";
import { BAD } from "./states.js";
import { s } from "./store.js";
import { list, select } from "./tasks.js";
import { html, nothing } from "./vendor/lit-html.js";

const SUSPENDED_MAX = 100; // workflows that the overview counts
const SUSPENDED_INTERVAL_MS = 5_000; // between two searches for them
const VERSION_MAX = 2 ** 32 - 1;

/** @type {ListChoice[]} */
const CHOICES = [
  { label: "All" },
  { label: "Suspended", workflow_state: "suspended" },
  { label: "Waiting", workflow_state: "waiting" },
  { label: "Running", workflow_state: "running" },
  { label: "Failed", state: BAD.join() },
  { label: "Succeeded", state: "succeeded" },
  { label: "Cancelled", state: "cancelled" },
];

let searchedAt = 0;

reads("workflowCounts", async () => {
  /** @type {WorkerList} */
  const { workflows: started = 0, kinds, finished } = await get("workers");
  s.finished = finished ?? null;
  let { suspended = [], hasMore = false } = (started > 0 && s.workflowCounts) || {};
  if (started > 0 && Date.now() - searchedAt >= SUSPENDED_INTERVAL_MS) {
    /** @type {TaskPage} */
    const { tasks, next } = await get("tasks", { workflow_state: "suspended", limit: SUSPENDED_MAX });
    searchedAt = Date.now();
    suspended = tasks;
    hasMore = Boolean(next);
  }
  s.workflowCounts = { started, suspended, hasMore, kinds: kinds.map(({ kind }) => kind) };
});

/** Returns the overview's row about suspended workflows, if there are any.
 * @type {() => ProblemRow[]} */
export function suspendedRows() {
  const { suspended = [], hasMore = false } = s.workflowCounts ?? {};
  if (suspended.length === 0) return [];
  const error = suspensionError(suspended[0]);
  const subject = hasMore ? `${count(suspended.length)} or more workflows` : plural(suspended.length, "workflow");
  const kinds = [...new Set(suspended.map(({ spec }) => spec.kind))];
  return [{
    id: "suspended",
    sign: "suspended",
    subject: html`<a class="open" href=${toView("workflows", { workflow_state: "suspended" })}>${subject}</a>`,
    what: html`<span class="warn">suspended</span> in ${kinds.join(", ")}${error ? html`${suspended.length > 1 ? ", the latest" : ""}: ${named(firstLine(error))}` : nothing}`,
  }];
}

/** @type {() => Html} */
const fields = () => html`${select("kind", "All kinds", s.workflowCounts?.kinds ?? [])}
  <input class="version" type="number" name="version" min="0" max=${VERSION_MAX} placeholder="Version" aria-label="Version" .value=${s.filter.version ?? ""} />`;

/** @type {ListLayout} */
const LAYOUT = {
  noun: "workflow",
  choices: CHOICES,
  fields,
  headings: html`<th scope="col" class="wide number short">Version</th>`,
  cells: ({ workflow }) => html`<td class="wide number">${workflow?.version ?? nothing}</td>`,
  none: () => empty("No workflows yet.", "A workflow is a function of an application that runs tasks, sleeps, and waits for signals and messages."),
};

/** @type {() => Html} */
export const workflows = () => list(LAYOUT);
