// The distinct previews of the tasks that a bulk action matches, which its confirmation lists.
import { get } from "./api.js";
import { count, plural } from "./format.js";
import { head, named } from "./parts.js";
import { isFinal } from "./states.js";
import { html, nothing } from "./vendor/lit-html.js";

const TASKS_MAX = 1_000; // whose previews are read
const SEARCH_MS_MAX = 3_000; // after which no further page is requested

/** Lists the newest tasks that a count includes. The filter must have the states to which the action applies.
 * An error ends the list, and does not prevent the action.
 * @type {(filter: Query, counted: BulkDone) => Promise<Match[]>} */
export async function readMatches(filter, { as_of_ms }) {
  /** A finished step is changed only through its run.
   * @type {(task: TaskView) => boolean} */
  const isCounted = ({ state, spec, finished_ms, submitted_ms }) =>
    (finished_ms ?? submitted_ms) <= as_of_ms && !(spec.rules?.step && isFinal(state));
  const deadline = Date.now() + SEARCH_MS_MAX;
  /** @type {TaskView[]} */
  const tasks = [];
  /** @type {TaskPage} */
  let page = { tasks: [] };
  do {
    page = await get("tasks", { ...filter, cursor: page.next, limit: TASKS_MAX }).catch(() => ({ tasks: [] }));
    tasks.push(...page.tasks.filter(isCounted));
  } while (page.next && tasks.length < TASKS_MAX && Date.now() < deadline);
  return tasks.map(({ id, spec, preview }) => ({ id, kind: spec.kind, job: spec.rules?.job, preview }));
}

/** @type {(listed: number, matched: number) => string} */
function coverage(listed, matched) {
  if (listed === 0) return "The matching tasks could not be listed.";
  if (listed > matched) return "This list includes tasks that will not change, such as those of other owners.";
  return `This is a sample: the newest ${count(listed)} of ${plural(matched, "task")}. The others may differ.`;
}

/** Lists the previews, most frequent first. `matched` is the number of tasks that the action affects.
 * @type {(tasks: Match[], matched?: number) => Html} */
export function matchList(tasks, matched = tasks.length) {
  /** @type {Map<string, { name: string, preview: string, number: number }>} */
  const distinct = new Map();
  for (const { job, kind, preview } of tasks) {
    const name = job ?? kind;
    const key = `${name} ${preview}`;
    distinct.set(key, { name, preview: preview ?? "–", number: (distinct.get(key)?.number ?? 0) + 1 });
  }
  const rows = [...distinct.values()].sort((one, two) => two.number - one.number);
  const shown = rows.slice(0, TASKS_MAX);
  const heading = rows.length > 1 ? `Arguments (${count(rows.length)} distinct)` : "Arguments";
  return html`<div class="matched">
    <div class="preview" tabindex="0" role="group" aria-label="Matching tasks" ?hidden=${rows.length === 0}>
      <table>
        ${head(["Count", "number"], ["Task"], [heading])}
        <tbody>${shown.map(({ name, preview, number }) => html`<tr>
          <td class="number">${count(number)}</td> <td>${named(name)}</td> <td>${named(preview)}</td>
        </tr>`)}</tbody>
      </table>
      ${shown.length < rows.length ? html`<p>and ${count(rows.length - shown.length)} more</p>` : nothing}
    </div>
    ${tasks.length === matched ? nothing : html`<p class="warn">${coverage(tasks.length, matched)}</p>`}
  </div>`;
}
