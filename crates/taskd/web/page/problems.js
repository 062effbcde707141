// The failures on the overview. Each failure group takes one row, so that many equal errors cannot hide a rare one.
import { get, now } from "./api.js";
import { hasNewFilters, hasRecovered, lastLine, later, pointed, reads, recentFailures } from "./cluster.js";
import { groupName, readFailures, toMembers } from "./failures.js";
import { count, title, when } from "./format.js";
import { isPlannedSource } from "./messages.js";
import { ended, named, order, retry, toTask } from "./parts.js";
import { BAD } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const EXAMPLES_MAX = 24; // groups whose example task is read; the others are described by their error pattern
const LAST_LINES_MAX = 8; // rows of a list whose output is read

/** The example tasks of the latest list. A new failure changes the key.
 * @type {Map<string, TaskView | undefined>} */
let examples = new Map();

/** @type {(group: FailureGroup) => string} */
const exampleKey = ({ example, failed_ms }) => `${example} ${failed_ms}`;

/** @type {(group: FailureGroup) => string} */
const groupKey = ({ id, example }) => id ?? example;

/** @type {(group: FailureGroup) => boolean} */
const isSingle = ({ failed, retrying }) => failed + retrying === 1;

/** Sorts groups so that every source appears once before any appears twice. Jobs and schedules come first, then the latest failures.
 * @type {(groups: FailureGroup[]) => FailureGroup[]} */
function ranked(groups) {
  /** @type {Map<string, number>} */
  const seen = new Map();
  const entries = groups.toSorted((one, two) => (two.failed_ms ?? 0) - (one.failed_ms ?? 0)).map((group) => {
    const repetition = seen.get(groupName(group)) ?? 0;
    seen.set(groupName(group), repetition + 1);
    return { group, repetition, priority: isPlannedSource(group.source) ? 0 : 1 };
  });
  return entries.sort((one, two) => one.repetition - two.repetition || one.priority - two.priority).map(({ group }) => group);
}

/** Reads the tasks that tell more than their group: a single failure has a name, a command has output, and an error is complete.
 * @type {(groups: FailureGroup[]) => Promise<void>} */
async function readExamples(groups) {
  const wanted = groups.filter((group) => group.failed > 0 && (group.id !== null || group.source || isSingle(group))).slice(0, EXAMPLES_MAX);
  /** @type {(group: FailureGroup) => Promise<TaskView | undefined>} */
  const read = async (group) => examples.get(exampleKey(group)) ?? /** @type {Promise<TaskView>} */ (get(`tasks/${group.example}`)).catch(() => undefined);
  const tasks = await Promise.all(wanted.map(read));
  examples = new Map(wanted.map((group, index) => [exampleKey(group), tasks[index]]));
}

reads("failed", async () => {
  await readFailures();
  const groups = s.failures?.groups;
  if (s.problems && pointed(".problems")) {
    // Rows must not move under the pointer, so only their numbers change.
    for (const problem of s.problems) {
      if (problem.group) problem.group = groups?.find((group) => groupKey(group) === problem.key) ?? { ...problem.group, failed: 0, retrying: 0 };
    }
    later("failed");
    return;
  }
  // The groups of a leader before release 0.5 have no times, and they mix different jobs.
  if (!groups || (groups.length > 0 && groups.every(({ failed_ms }) => !failed_ms))) {
    const { failed, hasMore } = await recentFailures();
    Object.assign(s, { failed, hasOlderFailures: hasMore, problems: failed.map((task) => ({ key: task.id, task, isSingle: true, isRetrying: false })) });
    return;
  }
  const sorted = ranked(groups);
  await readExamples(sorted);
  s.problems = sorted.map((group) => ({ key: groupKey(group), group, task: examples.get(exampleKey(group)), isSingle: isSingle(group), isRetrying: group.failed === 0 }));
  s.failed = s.problems.flatMap(({ task }) => task ?? []);
  s.hasOlderFailures = (s.failures?.total ?? 0) > groups.length;
});

/** @type {(task: TaskView, showsOutput: boolean) => ProblemRow} */
function taskRow(task, showsOutput) {
  const { id, spec, state, finished_ms } = task;
  const hasFailed = BAD.includes(state);
  const name = title(spec, id);
  const job = spec.rules?.job;
  return {
    id,
    task: id,
    sign: state,
    subject: html`<a class="open" href=${toTask(id)}>${named(name)}</a>${job && !name.includes(job) ? html` <span class="dim">job ${job}</span>` : nothing}`,
    what: hasFailed ? html`<span class="bad">${state.replace("_", " ")}</span>${ended(task, showsOutput && lastLine(task))}` : `was retried (${state})`,
    at: finished_ms ? when(finished_ms, now()) : "",
    act: hasFailed && html`${retry(task)} ${hasNewFilters() ? order("acknowledge", id, "Acknowledge", spec.owner, spec.rules?.job) : nothing}`,
  };
}

/** @type {(group: FailureGroup, example: TaskView | undefined, showsOutput: boolean) => ProblemRow} */
function groupRow(group, example, showsOutput) {
  const { id, owner, failed, retrying, failed_ms } = group;
  const numbers = [failed > 0 && `${count(failed)} failed`, retrying > 0 && `${count(retrying)} retrying`].filter(Boolean).join(", ");
  const error = example && BAD.includes(example.state) ? html`, the latest${ended(example, showsOutput && lastLine(example))}` : html`: ${named(group.error)}`;
  return {
    id: groupKey(group),
    sign: failed > 0 ? "failed" : numbers ? "retrying" : "succeeded",
    subject: html`<a class="open" href=${toTask(group.example)} title="Open the latest task">${named(groupName(group))}</a>`,
    what: numbers ? html`<a class="all ${failed > 0 ? "bad" : ""}" href=${toMembers(group)}>${numbers}</a>${error}` : "has no open failures",
    at: failed_ms ? when(failed_ms, now()) : "",
    act: id !== null && numbers !== "" && (failed > 0
      ? html`${order("retryGroup", id, "Retry", owner)} ${order("acknowledgeGroup", id, "Acknowledge", owner)}`
      : order("retryGroup", id, "Run now", owner)),
  };
}

/** @type {(problem: OpenFailure) => ProblemSection} */
function sectionOf({ group, task, isSingle, isRetrying }) {
  if (isRetrying) return "retrying";
  // The members of a group without a source need not belong to the schedule of its example.
  return (isSingle || group?.source) && task?.finished_ms && hasRecovered(task) ? "recovered" : "open";
}

/** Returns the rows of failures that need attention, that are being retried, or whose schedule has since succeeded.
 * @type {(section: ProblemSection) => ProblemRow[]} */
export const failureRows = (section) => (s.problems ?? []).filter((problem) => sectionOf(problem) === section).flatMap(({ group, task, isSingle }, index) => {
  if (task && isSingle) return task.acknowledged ? [] : [taskRow(task, index < LAST_LINES_MAX)];
  return group ? [groupRow(group, task, index < LAST_LINES_MAX)] : [];
});

/** Returns the time of the latest open failure, or 0.
 * @type {() => number} */
export const latestFailure = () => Math.max(0, ...(s.problems ?? []).map(({ group, task, isRetrying }) => (isRetrying ? 0 : group?.failed_ms ?? task?.finished_ms ?? 0)));
