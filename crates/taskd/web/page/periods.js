// The period of a trend. The URL selects it with `hours`, with `days`, with `from` and `to`, or with the time `at` of a comparison,
// in Unix milliseconds, and the minutes `around` it.
import { now } from "./api.js";
import { dateFields, dateRange, dayOf } from "./dates.js";
import { hour } from "./format.js";
import { toTrends } from "./parts.js";
import { s } from "./store.js";
import { html } from "./vendor/lit-html.js";

const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000];
const MINUTES_RETAINED_MS = 3 * DAY; // older periods have hourly figures
const EARLIEST = "2000-01-01T00:00"; // excludes the years that occur while one is being typed

/** The periods that end now. Each starts at a multiple of its step, so that the bars do not shift between refreshes. */
const RECENT = [
  { label: "1 hour", filter: { hours: "1" }, length: HOUR, step: MINUTE },
  { label: "6 hours", filter: { hours: "6" }, length: 6 * HOUR, step: 2 * MINUTE },
  { label: "24 hours", filter: { days: "1" }, length: DAY, step: 10 * MINUTE },
  { label: "7 days", filter: { days: "7" }, length: 7 * DAY, step: HOUR },
  { label: "30 days", filter: { days: "30" }, length: 30 * DAY, step: HOUR },
  { label: "90 days", filter: { days: "90" }, length: 90 * DAY, step: HOUR },
];
const DEFAULT_LENGTH_MAX = 7 * DAY;

/** The lengths of each side of a comparison, in minutes. */
const SIDES = new Map([["15", "15 minutes"], ["60", "1 hour"], ["360", "6 hours"], ["1440", "24 hours"], ["10080", "7 days"]]);

/** @type {() => string} */
const side = () => (SIDES.has(s.filter.around) ? s.filter.around : "60");

/** Returns the time of the comparison, as a whole minute.
 * @type {() => number | undefined} */
export const comparedAt = () => (/^\d{12,13}$/.test(s.filter.at ?? "") ? Math.floor(Number(s.filter.at) / MINUTE) * MINUTE : undefined);

/** @type {() => boolean} */
export const hasDates = () => !comparedAt() && Boolean(s.filter.from || s.filter.to);

/** Returns the time from which the archive has tasks.
 * @type {() => number} */
export const historyStart = () => s.status?.archive?.oldest_ms ?? now();

/** Returns the selected period that ends now. The default is the shortest one that covers the history.
 * @type {() => (typeof RECENT)[number]} */
function recent() {
  const selected = RECENT.find(({ filter }) => (filter.hours ? filter.hours === s.filter.hours : filter.days === s.filter.days));
  return selected ?? RECENT.find(({ length }) => length >= Math.min(DEFAULT_LENGTH_MAX, now() - historyStart())) ?? RECENT[0];
}

/** Identifies the period that the URL selects.
 * @type {() => unknown[]} */
export const periodKey = () => (comparedAt() ? [comparedAt(), side()] : hasDates() ? [s.filter.from, s.filter.to] : [recent().label]);

/** Returns the reason why the URL selects no valid period.
 * @type {() => string | undefined} */
export const periodProblem = () => (hasDates() ? dateRange().problem : (comparedAt() ?? 0) > now() ? "The time of the comparison is in the future." : undefined);

/** Returns the parameters of a request, with the finest steps that are available.
 * @type {(since?: number, until?: number) => Query} */
const between = (since, until) => ({
  since_ms: since,
  until_ms: until && until < now() ? until : null,
  step_ms: since && since > now() - MINUTES_RETAINED_MS ? MINUTE : null,
});

/** Returns the parameters of the requests for the whole period, and for both sides of a comparison.
 * @type {() => { whole: Query, before?: Query, after?: Query }} */
export function periodQueries() {
  const at = comparedAt();
  if (at) {
    const length = Number(side()) * MINUTE;
    return { whole: between(at - length, at + length), before: between(at - length, at), after: between(at, at + length) };
  }
  if (hasDates()) return { whole: between(dateRange().since, dateRange().until) };
  const { length, step } = recent();
  return { whole: between(Math.floor((now() - length) / step) * step) };
}

/** Returns the URL of the current series with another period.
 * @type {(period: Query) => string} */
const toPeriod = (period) => toTrends({ by: s.filter.by, name: s.filter.name, ...period });

/** Compares the periods before and after a time.
 * @type {(at: number, around?: string) => void} */
export const compareAt = (at, around = s.filter.around) => location.replace(toPeriod({ at, around }));

/** @type {() => Html} */
function comparisonFields() {
  const at = comparedAt();
  /** @param {On<HTMLInputElement>} event */
  const onTime = ({ target }) => target.value && target.validity.valid && compareAt(new Date(target.value).getTime());
  /** @param {On<HTMLSelectElement>} event */
  const onSide = ({ target }) => at && compareAt(at, target.value);
  return html`<div class="dates compare">
    <label>Compare before and after <input type="datetime-local" min=${EARLIEST} max="2199-12-31T23:59" .value=${at ? `${dayOf(at)}T${hour(at)}` : ""} @input=${onTime} /></label>
    ${at ? html`<select aria-label="Length of each period" @change=${onSide}>
      ${[...SIDES].map(([minutes, label]) => html`<option value=${minutes} .selected=${minutes === side()}>${label} each</option>`)}
    </select>` : html`<span class="wide">or click a chart</span>`}
  </div>`;
}

/** @type {() => Html} */
export function periodControls() {
  const yesterday = dayOf(new Date(now()).setHours(0, 0, 0, 0) - 1);
  /** @type {(label: string, period: Query, isCurrent: boolean) => Html} */
  const link = (label, period, isCurrent) => html`<a class="select" href=${toPeriod(period)} aria-current=${isCurrent ? "true" : "false"}>${label}</a>`;
  const links = RECENT.map((period) => link(period.label, period.filter, !comparedAt() && !hasDates() && period === recent()));
  const isYesterday = hasDates() && s.filter.from === yesterday && s.filter.to === yesterday;
  const position = RECENT.findIndex(({ length }) => length > DAY);
  return html`<div class="modes">
    <nav aria-label="Period">${links.toSpliced(position, 0, link("Yesterday", { from: yesterday, to: yesterday }, isYesterday))}</nav>
    ${dateFields()} ${comparisonFields()}
  </div>`;
}
