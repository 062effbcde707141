// The tabs of a list. A tab's number is the total of the request that lists its rows, so a list that the
// leader cannot count has no numbers.
import { get } from "./api.js";
import { later, reads } from "./cluster.js";
import { count } from "./format.js";
import { toList } from "./parts.js";
import { found } from "./rows.js";
import { BAD } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const INTERVAL_MS = 2_000; // between two counts with the same filter

/** @type {ListChoice[]} */
export const TASK_TABS = [
  { label: "All" },
  { label: "Failed", state: BAD.join() },
  { label: "Running", state: "running,cancelling" },
  { label: "Queued", state: "queued" },
  { label: "Waiting", state: "scheduled,blocked,retrying" },
  { label: "Succeeded", state: "succeeded" },
  { label: "Cancelled", state: "cancelled" },
];

/** @type {{ key: string, at: number, pages: TaskPage[] }} */
let counted = { key: "", at: 0, pages: [] };

/** @type {() => string} */
const filterKey = () => JSON.stringify({ ...found.filter, state: undefined });

/** @type {() => boolean} */
const isCountable = () => s.view === "tasks" && !s.filter.history && typeof found.total === "number";

reads("tabs", async () => {
  if (!isCountable()) return;
  const key = filterKey();
  if (key === counted.key && Date.now() - counted.at < INTERVAL_MS) return later("tabs");
  /** @type {(choice: ListChoice) => Promise<TaskPage>} */
  const read = ({ state }) => get("tasks", { ...found.filter, state, limit: 1 });
  counted = { key, at: Date.now(), pages: await Promise.all(TASK_TABS.map(read)) };
});

/** @type {(choice: ListChoice) => TaskPage["total"]} */
function total(choice) {
  if (!isCountable() || counted.key !== filterKey()) return null;
  return choice.state === found.filter.state ? found.total : counted.pages[TASK_TABS.indexOf(choice)].total;
}

/** @type {(choice: ListChoice) => Html} */
export function tab(choice) {
  const { label, state = "", workflow_state = "" } = choice;
  const isCurrent = (s.filter.state ?? "") === state && (s.filter.workflow_state ?? "") === workflow_state;
  const number = total(choice);
  return html`<a href=${toList({ state, workflow_state })} aria-current=${String(isCurrent)}>
    ${label} ${typeof number === "number" ? html`<small>${count(number)}</small>` : nothing}</a>`;
}
