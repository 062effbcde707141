// The events of a run's steps in chronological order, including the signals and messages that a workflow has received.
import { calendar, clock, count, precise } from "./format.js";
import { head, named, words } from "./parts.js";
import { state } from "./states.js";
import { selectedStep, toSelection } from "./step.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const SHOWN_MAX = 200; // the latest events, until the user requests all

/** The icon and the label of each type of event. A finished step shows its state instead.
 * @type {Partial<Record<string, [string, string]>>} */
const TYPES = {
  requested: ["queued", "requested"],
  waiting: ["waiting", "waiting"],
  signal: ["received", "signal"],
  message: ["received", "message"],
};

/** Returns the events of the run's steps. An older node reports none.
 * @type {() => StepEvent[]} */
export const stepEvents = () => s.task?.steps ?? [];

/** @type {(event: StepEvent) => Html} */
function label({ what, state: outcome }) {
  const [icon, text] = TYPES[what] ?? [outcome ?? what, outcome ?? what];
  return state(icon, text);
}

/** @type {() => Html} */
export function journal() {
  const all = stepEvents();
  const shown = s.whole.has("journal") ? all : all.slice(-SHOWN_MAX);
  const startedAt = all[0]?.at_ms ?? 0;
  const today = calendar(Date.now());
  const hasDates = all.some(({ at_ms }) => calendar(at_ms) !== today);
  const selected = selectedStep()?.step.name;
  /** @type {(event: StepEvent) => Html} */
  const row = (event) => html`<tr class=${event.step === selected ? "on" : ""}>
    <td class="dim">${hasDates ? html`<span class="wide">${calendar(event.at_ms)}</span> ` : nothing}${clock(event.at_ms)}</td>
    <th scope="row"><a class="open select" href=${toSelection({ step: event.step, item: "", from: "" })}
      aria-current=${event.step === selected ? "step" : nothing}>${named(event.step)}</a></th>
    <td>${label(event)}</td>
    <td class="dim" title=${event.detail ?? nothing}>${words(event.detail ?? "")}${event.by ? html` from ${named(event.by)}` : nothing}</td>
    <td class="wide number dim">${event.at_ms > startedAt ? `+${precise(event.at_ms - startedAt)}` : nothing}</td>
  </tr>`;
  return html`${shown.length < all.length ? html`<button class="quiet more" data-do="whole" value="journal">Show ${count(all.length - shown.length)} earlier events</button>` : nothing}
    <div class="journal"><table>
      ${head(["Time"], ["Step"], ["Event"], ["Details"], ["Elapsed", "wide number"])}
      <tbody>${shown.map(row)}</tbody>
    </table></div>`;
}
