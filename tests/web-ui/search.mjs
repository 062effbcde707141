// The mock's previews, search filters and failure groups.
import { createHash } from "node:crypto";

const FAILED = ["failed", "dead", "timed_out", "lost"];
const GROUPS_PER_KIND_MAX = 10;

/** The filters that a leader rejects before release 0.5. */
export const NEW_FILTERS = ["search", "argument", "error", "failure_group", "workflows", "workflow_state", "workflow_version"];

/** Returns the arguments of a task on one line. */
export function previewOf({ spec: { payload } }) {
  if (typeof payload !== "string" || !payload) return undefined;
  const { argv, args, kwargs, ...params } = JSON.parse(payload);
  return argv?.join(" ") ?? [...(args ?? []), ...Object.entries(kwargs ?? params).map((pair) => pair.join("="))].join(", ");
}

function sourceOf(task) {
  const { kind, rules, origin } = task.spec;
  if (rules?.job) return `job ${rules.job}`;
  if (kind !== "exec") return undefined;
  return origin ? `schedule ${origin.schedule}` : `command ${previewOf(task).split(" ")[0]}`;
}

/** Returns the identity of a task's failure group, if it is in one. */
function groupOf(task) {
  const { state, spec, attempts, note, acknowledged } = task;
  if (state !== "retrying" && (!FAILED.includes(state) || acknowledged || spec.rules?.step)) return undefined;
  const { exited, failed } = attempts.at(-1)?.end ?? {};
  const error = exited ? `exit ${exited.code}` : (note ?? failed?.message ?? "unknown error").replace(/\d+/g, "#");
  const identity = { kind: spec.kind, source: sourceOf(task), owner: spec.owner, error };
  return { id: `${spec.kind}:${createHash("sha1").update(JSON.stringify(identity)).digest("hex").slice(0, 16)}`, ...identity };
}

export function matchesSearch(task, { search, failure_group, workflows, workflow_state, workflow_version, without_decisions }) {
  const { spec, workflow } = task;
  if ((workflows && !workflow) || (workflow_state && workflow?.state !== workflow_state)) return false;
  if (workflow_version !== undefined && workflow?.version !== Number(workflow_version)) return false;
  if ((without_decisions && spec.rules?.step?.step === "") || (failure_group && groupOf(task)?.id !== failure_group)) return false;
  return !search || [spec.kind, spec.name, previewOf(task)].some((text) => text?.toLowerCase().includes(search.toLowerCase()));
}

/** Responds to `GET /v1/failures`. */
export function failureList({ tasks, level }, { kind }) {
  const groups = new Map();
  for (const task of tasks) {
    const identity = groupOf(task);
    if (!identity || (kind && kind !== identity.kind)) continue;
    const failed_ms = level < 5 ? undefined : task.finished_ms ?? task.attempts.at(-1).ended_ms;
    if (!groups.has(identity.id)) groups.set(identity.id, { ...identity, retrying: 0, failed: 0, example: task.id, failed_ms });
    groups.get(identity.id)[task.state === "retrying" ? "retrying" : "failed"] += 1;
  }
  const sorted = [...groups.values()].sort((one, two) => two.failed + two.retrying - one.failed - one.retrying);
  const isListed = (group) => kind || sorted.filter((other) => other.kind === group.kind).indexOf(group) < GROUPS_PER_KIND_MAX;
  return { groups: sorted.filter(isListed), total: groups.size };
}

/** Returns the `effects` field of a cancellation. A scene names the effects of each task. */
export function effectsOf(tasks) {
  const effects = [...new Set(tasks.flatMap((task) => task.effects ?? []))];
  return effects.length > 0 ? { effects } : {};
}

/** Responds to `POST /v1/failures/bulk`. */
export function groupAction(cluster, { group, action, expect }) {
  const states = { retry: [...FAILED, "retrying"], cancel: ["retrying"], acknowledge: FAILED }[action];
  const members = cluster.tasks.filter((task) => states.includes(task.state) && groupOf(task)?.id === group);
  const result = { matched: members.length, done: 0, refused: [], refused_more: 0, as_of_ms: Date.now() };
  if (expect === undefined) return { ...result, ...(action === "cancel" && effectsOf(members)) };
  const change = { retry: { state: "queued" }, cancel: { state: "cancelled" }, acknowledge: { acknowledged: { at_ms: Date.now() } } }[action];
  for (const task of members) Object.assign(task, change);
  cluster.tell({ what: "cluster", words: `${members.length} tasks: ${action}` });
  return { ...result, done: members.length };
}
