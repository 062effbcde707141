// Compares the trends before and after a point in time, such as a deployment.
import { now } from "./api.js";
import { count, moment, precise } from "./format.js";
import { head, named, some, toTrends } from "./parts.js";
import { state } from "./states.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

/** The factor from which an increase is highlighted. Percentiles are estimates, so smaller changes are often noise. */
const NOTABLE_FACTOR = 1.5;

/**
 * @typedef {object} Measure
 * @property {string} label
 * @property {(figures: Figures) => number | null | undefined} read
 * @property {(value: number) => string} format
 * @property {number} notable The smallest increase that is highlighted.
 */

/** @type {Measure} */
const FAILURE_RATE = {
  label: "Failure rate",
  read: ({ succeeded, failed }) => (succeeded + failed > 0 ? (100 * failed) / (succeeded + failed) : null),
  format: (percent) => `${Math.ceil(10 * percent) / 10}%`,
  notable: 1,
};

/** @type {(label: string, field: "p50_ms" | "p95_ms" | "wait_p50_ms" | "wait_p95_ms") => Measure} */
const timing = (label, field) => ({ label, read: (figures) => figures[field], format: precise, notable: 50 });

const DURATION = timing("Duration p95", "p95_ms");
const WAIT = timing("Queue wait p95", "wait_p95_ms");
const MEASURES = [FAILURE_RATE, timing("Duration p50", "p50_ms"), DURATION, timing("Queue wait p50", "wait_p50_ms"), WAIT];
const SERIES_MEASURES = [FAILURE_RATE, DURATION, WAIT];

/** @typedef {[before: Figures | undefined, after: Figures | undefined]} Pair */

/** @type {(measure: Measure, pair: Pair) => (number | undefined)[]} */
const values = ({ read }, pair) => pair.map((figures) => (figures && read(figures)) ?? undefined);

/** @type {(measure: Measure, value: number | undefined) => string} */
const formatted = ({ format }, value) => (value === undefined ? "–" : format(value));

/** @type {(measure: Measure, pair: Pair) => boolean} */
function isWorse(measure, pair) {
  const [before, after] = values(measure, pair);
  return before !== undefined && after !== undefined && after >= NOTABLE_FACTOR * before && after - before >= measure.notable;
}

/** Formats a relative change: −20%, +35%, 4.2×.
 * @type {(before: number | undefined, after: number | undefined) => string} */
function change(before, after) {
  if (before === undefined || after === undefined) return "–";
  if (before === 0) return after === 0 ? "0%" : "from 0";
  if (after >= 10 * before) return `${count(after / before)}×`;
  if (after >= 2 * before) return `${Number((after / before).toFixed(1))}×`;
  const percent = Math.round((100 * (after - before)) / before);
  return `${percent > 0 ? "+" : percent < 0 ? "−" : ""}${Math.abs(percent)}%`;
}

/** @type {(measure: Measure, pair: Pair, text: string) => Html | string} */
const highlighted = (measure, pair, text) => (isWorse(measure, pair) ? state("worse", html`${text}<span class="unseen"> (worse)</span>`) : text);

/** @type {(figures: Figures | undefined) => string} */
const finished = (figures) => count(figures ? figures.succeeded + figures.failed + figures.cancelled : 0);

/** @type {(trends: Trends) => string} */
const period = ({ since_ms, until_ms }) => `${moment(since_ms)} to ${moment(Math.min(until_ms, now()))}`;

/** Compares the totals of both periods.
 * @type {(sides: Comparison, totalOf: (trends: Trends) => Figures | undefined) => Html} */
export function totalComparison({ before, after }, totalOf) {
  /** @type {Pair} */
  const pair = [totalOf(before), totalOf(after)];
  /** @type {(measure: Measure) => Html} */
  const row = (measure) => {
    const [one, two] = values(measure, pair);
    return html`<tr>
      <th scope="row">${measure.label}</th><td class="number">${formatted(measure, one)}</td><td class="number">${formatted(measure, two)}</td>
      <td class="number">${highlighted(measure, pair, change(one, two))}</td>
    </tr>`;
  };
  return html`<p class="dim">Tasks that finished from ${period(before)}, compared with ${period(after)}. Durations are those of successful tasks.</p>
    ${before.until_ms > after.since_ms ? html`<p class="note"><b>Note:</b> only hourly figures are available, so both periods include the hour from ${moment(after.since_ms)}</p>` : nothing}
    ${pair.some(Boolean) ? html`<table class="comparison">
      ${head([html`<span class="unseen">Measure</span>`], ["Before", "number"], ["After", "number"], ["Change", "number"])}
      <tbody>
        <tr><th scope="row">Finished tasks</th>${pair.map((figures) => html`<td class="number">${finished(figures)}</td>`)}<td></td></tr>
        ${MEASURES.map(row)}
      </tbody>
    </table>` : nothing}`;
}

/** Compares each series of one grouping. Those that became worse come first.
 * @type {(heading: string, before: Series[], after: Series[]) => Html} */
export function seriesComparison(heading, before, after) {
  const totals = [before, after].map((all) => new Map(all.map(({ name, total }) => [name, total])));
  const rows = [...new Map([...before, ...after].map(({ name, by }) => [name, by]))].map(([name, by]) => {
    /** @type {Pair} */
    const pair = [totals[0].get(name), totals[1].get(name)];
    return { name, by, pair, hasWorsened: SERIES_MEASURES.some((measure) => isWorse(measure, pair)) };
  });
  if (rows.length === 0) return nothing;
  rows.sort((one, two) => Number(two.hasWorsened) - Number(one.hasWorsened));
  const [shown, more] = some(`comparison-${heading}`, rows, ({ hasWorsened }) => hasWorsened);
  /** @type {(measure: Measure, pair: Pair) => Html} */
  const cell = (measure, pair) => {
    const [one, two] = values(measure, pair).map((value) => formatted(measure, value));
    return html`<td class="number"><span class="dim">${one} →</span> <span>${highlighted(measure, pair, two)}</span></td>`;
  };
  return html`<section>
    <h2>${heading}s</h2>
    <table class="summary changes">
      ${head([heading], ["Finished", "number wide"], ...SERIES_MEASURES.map(({ label }) => [label, "number"]))}
      <tbody>${shown.map(({ name, by, pair }) => html`<tr>
        <th scope="row"><a class="open" href=${toTrends({ ...s.filter, by, name })}>${named(name)}</a></th>
        <td class="number wide"><span class="dim">${finished(pair[0])} →</span> ${finished(pair[1])}</td>
        ${SERIES_MEASURES.map((measure) => cell(measure, pair))}
      </tr>`)}</tbody>
    </table>
    ${more}
  </section>`;
}
