// The date filter. The URL holds `from` and `to` as calendar days, which are inclusive and in the browser's time zone.
import { zone } from "./format.js";
import { s } from "./store.js";
import { html } from "./vendor/lit-html.js";

const FIRST = "1970-01-02"; // begins after the Unix epoch in every time zone
const LAST = "9999-12-31";

/** Returns the calendar day of a time, as YYYY-MM-DD.
 * @type {(ms: number | Date) => string} */
export function dayOf(ms) {
  const date = new Date(ms);
  return [date.getFullYear(), date.getMonth() + 1, date.getDate()].map((part) => String(part).padStart(2, "0")).join("-");
}

/** Returns the start of the day that is `later` days after `day`, or undefined if `day` is not a valid date.
 * @type {(day?: string, later?: number) => number | undefined} */
function midnight(day = "", later = 0) {
  const [year, month, date] = day.split("-").map(Number);
  if (day < FIRST || day > LAST || dayOf(new Date(year, month - 1, date)) !== day) return undefined;
  return new Date(year, month - 1, date + later).getTime();
}

/** Returns the bounds that the URL selects, in Unix milliseconds. `until` is exclusive. `problem` is set if they are invalid.
 * @type {() => { since?: number, until?: number, problem?: string }} */
export function dateRange() {
  const { from, to } = s.filter;
  const [since, until] = [midnight(from), midnight(to, 1)];
  if ((from && !since) || (to && !until)) return { problem: "The URL contains an invalid date. The format is YYYY-MM-DD." };
  return since && until && since >= until ? { problem: "The start date is after the end date." } : { since, until };
}

/** @type {(name: string, label: string) => Html} */
const field = (name, label) => html`<label>${label}
  <input type="date" name=${name} min=${FIRST} max=${LAST} .value=${midnight(s.filter[name]) ? s.filter[name] : ""} /></label>`;

/** The two date fields. `keys.js` copies their values to the URL.
 * @type {() => Html} */
export const dateFields = () => html`<form class="dates" aria-label="Date range">
  ${field("from", "From")} ${field("to", "To")} <span class="wide">${zone}</span>
</form>`;
