// The failure groups of the Workers view, and the actions on a group.
import { get, post } from "./api.js";
import { omissions } from "./bulk.js";
import { pointed } from "./cluster.js";
import { count, plural } from "./format.js";
import { agreed, attempt, became, orders, tell } from "./orders.js";
import { head, named, order, some, toTask } from "./parts.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";
import { repeat } from "./vendor/directives/repeat.js";

/** The label and the effect of each action. */
const ACTIONS = {
  retry: ["Retry", "Failed tasks are requeued with their full number of retries. Tasks that are waiting for a retry skip their backoff."],
  cancel: ["Cancel", "Tasks that are waiting for a retry or running one are cancelled."],
  acknowledge: ["Acknowledge", "Failed tasks will no longer be listed as needing attention. Their state does not change."],
};

/** @type {() => Promise<void>} */
export async function readFailures() {
  /** @type {FailureList} */
  const list = await get("failures");
  if (pointed(".failures")) {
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
  const withHistory = (cursor, fields) => post("failures/bulk", { ...request, history: true, cursor, ...fields });
  /** @type {BulkDone} */
  const counted = await post("failures/bulk", request);
  const { matched, as_of_ms } = counted;
  if (matched === 0 && omissions(counted).length > 0) return became(action, counted, withHistory);
  if (!group || matched === 0) return tell(`The group has no tasks to ${action}`);
  const [verb, effect] = ACTIONS[action];
  const label = `${verb} ${plural(matched, "task")}`;
  if (!(await agreed(`${label}?`, html`<b>${group.kind}</b>: ${named(group.error)}<br />${effect}`, label, action === "cancel"))) return;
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
  ${order("retryGroup", id, "Retry", owner)}
  ${retrying > 0 ? order("cancelGroup", id, "Cancel", owner) : nothing}
  ${failed > 0 ? order("acknowledgeGroup", id, "Acknowledge", owner) : nothing}
</div>`;

/** @type {() => Html} */
export function failures() {
  if (!s.failures?.total) return nothing;
  const { groups, total } = s.failures;
  const [shown, more] = some("failures", groups, () => false);
  return html`<section>
    <h2>Failures</h2>
    <table class="failures">
      ${head(["Error"], ["Owner", "wide"], ["Retrying", "number"], ["Failed", "number"], [html`<span class="unseen">Actions</span>`])}
      <tbody>${repeat(shown, ({ id, example }) => id ?? example, (group) => html`<tr>
        <th scope="row"><a class="open" href=${toTask(group.example)} title="Open an example task">${named(group.error)}</a><div class="dim">${group.kind}</div></th>
        <td class="wide dim">${named(group.owner ?? "–")}</td>
        <td class="number">${count(group.retrying)}</td>
        <td class="number">${count(group.failed)}</td>
        <td>${buttons(group)}</td>
      </tr>`)}</tbody>
    </table>
    ${more}
    ${total > groups.length ? html`<p class="dim">Showing ${count(groups.length)} of ${count(total)} groups.</p>` : nothing}
  </section>`;
}
