// The failure groups: their table in the Workers view, and the actions on a group.
import { get, now, post } from "./api.js";
import { omissions } from "./bulk.js";
import { pointed } from "./cluster.js";
import { countedEffects } from "./effects.js";
import { count, plural, when } from "./format.js";
import { matchList, readMatches } from "./matches.js";
import { agreed, attempt, became, orders, tell } from "./orders.js";
import { head, named, order, some, toTask, toTasks } from "./parts.js";
import { BAD, CAN } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

/** The label and the effect of each action. */
const ACTIONS = {
  retry: ["Retry", "Failed tasks are requeued with their full number of retries. Tasks that are waiting for a retry skip their backoff."],
  cancel: ["Cancel", "Tasks that are waiting for a retry or running one are cancelled."],
  acknowledge: ["Acknowledge", "Failed tasks will no longer be listed as needing attention. Their state does not change."],
};

/** The states of the members to which each action applies. */
const STATES = { retry: [...BAD, "retrying"], cancel: CAN.cancel, acknowledge: BAD };

/** The kinds that many unrelated jobs, schedules and commands share. */
const SHARED_KINDS = ["job", "exec"];

/** @type {(group: FailureGroup) => string} */
export const groupName = ({ source, kind }) => source ?? kind;

/** Returns the URL of a group's tasks. Without its ID, or with an older leader, the list has the failures of the whole kind.
 * @type {(group: FailureGroup) => string} */
export const toMembers = ({ id, kind, failed_ms }) => toTasks(id && failed_ms ? { group: id } : { kind, state: [...BAD, "retrying"].join() });

/** Lists the groups. A list of all kinds has only the largest groups of each, which could omit a job that has failed once.
 * @type {() => Promise<FailureList>} */
async function listGroups() {
  /** @type {FailureList} */
  const { groups, total } = await get("failures");
  if (total <= groups.length) return { groups, total };
  /** @type {FailureList[]} */
  const shared = await Promise.all(SHARED_KINDS.map((kind) => get("failures", { kind })));
  const all = [...groups.filter(({ kind }) => !SHARED_KINDS.includes(kind)), ...shared.flatMap((list) => list.groups)];
  return { groups: all.sort((one, two) => two.failed + two.retrying - one.failed - one.retrying), total };
}

/** @type {() => Promise<void>} */
export async function readFailures() {
  const list = await listGroups().catch((/** @type {Problem} */ error) => {
    // A leader of an older release has no failure groups.
    if (![404, 409].includes(error.status)) throw error;
    return null;
  });
  if (list && pointed(".failures")) {
    // Rows must not change places under the pointer.
    const positions = new Map(s.failures?.groups.map(({ id }, index) => [id, index]));
    list.groups.sort((one, two) => (positions.get(one.id) ?? list.total) - (positions.get(two.id) ?? list.total));
  }
  s.failures = list;
}

/** @type {(action: keyof typeof ACTIONS, id: string) => Promise<void>} */
async function apply(action, id) {
  const group = s.failures?.groups.find((one) => one.id === id);
  const request = { group: id, action };
  /** @type {BulkPage} */
  const send = (cursor, fields) => post("failures/bulk", { ...request, history: true, cursor, ...fields });
  const filter = { failure_group: id, state: STATES[action].join() };
  const withHistory = { send, filter };
  /** @type {BulkDone} */
  const counted = await post("failures/bulk", request);
  const { matched, as_of_ms } = counted;
  if (matched === 0 && omissions(counted).length > 0) return became(action, counted, withHistory);
  if (!group || matched === 0) return tell(`The group has no tasks to ${action}`);
  const [verb, effect] = ACTIONS[action];
  const label = `${verb} ${plural(matched, "task")}`;
  const details = html`<b>${named(groupName(group))}</b>: ${named(group.error)}<br />${effect}`;
  const tasks = await readMatches(filter, counted);
  const effects = action === "cancel" ? countedEffects(counted) : counted.warnings;
  if (!(await agreed(`${label}?`, details, label, action === "cancel", effects, matchList(tasks, matched)))) return;
  tell(`Processing ${plural(matched, "task")}…`);
  /** @type {BulkDone} */
  const result = await post("failures/bulk", { ...request, expect: matched, as_of_ms });
  became(action, result, withHistory);
}

orders.retryGroup = (id) => attempt(() => apply("retry", id));
orders.cancelGroup = (id) => attempt(() => apply("cancel", id));
orders.acknowledgeGroup = (id) => attempt(() => apply("acknowledge", id));

/** @type {(group: FailureGroup) => Html} */
const buttons = ({ id, owner, retrying, failed }) => id === null ? nothing : html`<div class="acts">
  ${order("retryGroup", id, failed > 0 ? "Retry" : "Run now", owner)}
  ${retrying > 0 ? order("cancelGroup", id, "Cancel", owner) : nothing}
  ${failed > 0 ? order("acknowledgeGroup", id, "Acknowledge", owner) : nothing}
</div>`;

/** Describes the group whose tasks are listed, and offers its actions unless other filters omit some members.
 * @type {(id: string) => Html} */
export function groupHeading(id) {
  const group = s.failures?.groups.find((one) => one.id === id);
  return html`<div class="gate">
    <p>Failure group ${group ? html`<b>${named(groupName(group))}</b>: ${named(group.error)}` : html`<code>${id}</code>`}</p>
    ${group && Object.keys(s.filter).length === 1 ? buttons(group) : nothing}
    <a class="all" href="#tasks">All tasks</a>
  </div>`;
}

/** @type {() => Html} */
export function failures() {
  if (!s.failures?.total) return nothing;
  const { groups, total } = s.failures;
  const [shown, more] = some("failures", groups, () => false);
  return html`<section>
    <h2>Failures</h2>
    <table class="failures">
      ${head(["Error"], ["Owner", "wide"], ["Latest", "wide number"], ["Retrying", "number"], ["Failed", "number"], [html`<span class="unseen">Actions</span>`])}
      <tbody>${repeat(shown, ({ id, example }) => id ?? example, (group) => html`<tr>
        <th scope="row"><a class="open" href=${toMembers(group)} title="List the tasks">${named(group.error)}</a><div class="dim">${named(groupName(group))}</div></th>
        <td class="wide dim">${named(group.owner ?? "–")}</td>
        <td class="wide number"><a class="all" href=${toTask(group.example)}>${group.failed_ms ? when(group.failed_ms, now()) : "example"}</a></td>
        <td class="number">${count(group.retrying)}</td>
        <td class="number">${count(group.failed)}</td>
        <td>${buttons(group)}</td>
      </tr>`)}</tbody>
    </table>
    ${more}
    ${total > groups.length ? html`<p class="dim">Showing ${count(groups.length)} of ${count(total)} groups.</p>` : nothing}
  </section>`;
}
