// Trends: the success rates, durations and queue waits of all tasks, or of one job, schedule or kind.
//
// In the URL, `by` and `name` select one series. `periods.js` describes the selection of the period.
import { get, now } from "./api.js";
import { reads, want } from "./cluster.js";
import { seriesComparison, totalComparison } from "./comparison.js";
import { dayOf } from "./dates.js";
import { bytes, count, moment, plural, precise } from "./format.js";
import { head, loading, named, nothing as empty, some, toHistory, toJob, toSchedule, toTrends } from "./parts.js";
import { compareAt, comparedAt, hasDates, historyStart, periodControls, periodKey, periodProblem, periodQueries } from "./periods.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const [MINUTE, HOUR] = [60_000, 3_600_000];
const LIVE_STEP_MAX = 2 * MINUTE; // charts with longer steps change too slowly for frequent refreshes
const STEPS_MIN = 5; // on the time axis of a new cluster
const GROUPINGS = new Map([["job", "Job"], ["schedule", "Schedule"], ["kind", "Kind"]]);

/** @type {() => { by: string, name: string } | { by?: undefined, name?: undefined }} */
const selection = () => (s.filter.name && GROUPINGS.has(s.filter.by) ? { by: s.filter.by, name: s.filter.name } : {});

/** Identifies the request that the URL describes.
 * @type {() => string} */
const key = () => JSON.stringify([selection(), periodKey()]);

/** Returns the response for the current URL, or null if it has not arrived.
 * @type {() => LoadedTrends | null} */
const currentTrends = () => (s.view === "trends" && s.trends?.key === key() ? s.trends : null);

/** @type {() => ChartData | null} */
export const currentChart = () => currentTrends()?.chart ?? null;

/** Returns true if the trends must be read again soon: their request has failed, or they show the current minute.
 * @type {() => boolean} */
export function areTrendsLive() {
  const response = currentTrends();
  return !response || Boolean(response.failure) || (!response.failure && response.step_ms <= LIVE_STEP_MAX && response.until_ms > now() - MINUTE);
}

/** Returns the selected series, or all kinds together. An older leader does not report the latter.
 * @type {(trends: Trends) => Trends["all"]} */
const subject = ({ series, all }) => (selection().name ? series[0] : all);

/** @type {(trends: Trends) => ChartData | undefined} */
function chartData(trends) {
  const { points = [] } = subject(trends) ?? {};
  if (points.length === 0) return undefined;
  const { since_ms, until_ms, step_ms } = trends;
  // The time before a new cluster's first task would squeeze its few points into a corner.
  const start = Math.max(since_ms, Math.min(historyStart(), points[0].at_ms, until_ms - STEPS_MIN * step_ms, (comparedAt() ?? Infinity) - step_ms));
  return { since_ms: start, until_ms, step_ms, points, marked_ms: comparedAt(), select: compareAt };
}

reads("trends", async () => {
  // The default period depends on the status.
  if (!s.status) return want("trends");
  if (periodProblem()) return;
  const requested = key();
  const queries = periodQueries();
  /** @type {(period: Query) => Promise<Trends>} */
  const read = (period) => get("trends", { ...selection(), ...period });
  try {
    const [whole, before, after] = await Promise.all([read(queries.whole), queries.before && read(queries.before), queries.after && read(queries.after)]);
    if (key() === requested) s.trends = { key: requested, ...whole, chart: chartData(whole), sides: before && after && { before, after } };
  } catch (error) {
    if (key() === requested) s.trends = { key: requested, failure: /** @type {Problem} */ (error) };
  }
});

/** @type {() => Html} */
export function trends() {
  const { by, name } = selection();
  const response = currentTrends();
  if (response?.failure?.status === 409 && !s.status?.archive) return html`<h1 class="unseen">Trends</h1> ${withoutArchive()}`;
  return html`<article class="trends">
    ${name ? html`<header><h1 tabindex="-1"><small>${name.includes("/") ? "Function" : GROUPINGS.get(by)} trend</small> ${named(name)}</h1> ${links(by, name, response)}</header>` : html`<h1 class="unseen">Trends</h1>`}
    ${periodControls()}
    ${content(response, name)}
    ${name ? nothing : archiveSize()}
  </article>`;
}

/** Shows the archive's size, limit and disk use. An older leader reports no limit, and a bucket has no disk.
 * @type {() => Html} */
function archiveSize() {
  const archive = s.status?.archive;
  if (!archive?.retention_bytes) return nothing;
  const { values } = archive;
  const uses = [
    archive.disk_bytes && `${bytes(archive.disk_bytes)} for the files`,
    archive.index_bytes && `${bytes(archive.index_bytes)} for the index on each node`,
  ].filter(Boolean);
  return html`<p class="dim">Archive size: ${bytes(archive.bytes)} of ${bytes(archive.retention_bytes)}.
    ${values?.count ? `Large values: ${bytes(values.bytes)} of ${bytes(values.bytes_max)}.` : nothing}
    ${uses.length > 0 ? `Disk use: ${uses.join(", ")}.` : nothing}</p>`;
}

/** @type {() => Html} */
const withoutArchive = () => empty("Trends require an archive, and this cluster has none.", html`To configure one, set <code>archive.url</code> to the same
  shared directory or <code>s3://BUCKET/PREFIX</code> in the configuration file of every node, and restart the nodes.`);

/** @type {(by: string, name: string, response: LoadedTrends | null) => Html} */
function links(by, name, response) {
  const dates = hasDates() ? { from: s.filter.from, to: s.filter.to } : { from: response?.since_ms && dayOf(response.since_ms) };
  const [group, functionName] = name.split("/");
  return html`<span class="acts">
    <a class="button" href=${toHistory({ [by]: group, q: functionName, ...dates })}>History</a>
    ${by === "kind" ? nothing : html`<a class="button" href=${(by === "job" ? toJob : toSchedule)(name)}>View ${by}</a>`}
  </span>`;
}

/** @type {(response: LoadedTrends | null, name: string | undefined) => Html} */
function content(response, name) {
  const problem = periodProblem();
  if (problem) return empty(problem);
  if (!response) return loading("The trends");
  if (response.failure) return empty(html`Cannot load the trends: ${named(response.failure.message)}`);
  const { series, notes, since_ms, until_ms, sides } = response;
  const total = subject(response)?.total;
  return html`${sides ? totalComparison(sides, (trends) => subject(trends)?.total)
      : html`<p class="dim">Tasks that finished between ${moment(since_ms)} and ${moment(Math.min(until_ms, now()))}. Durations are those of successful tasks.</p>`}
    ${notes.map((note) => html`<p class="note"><b>Note:</b> ${named(note)}</p>`)}
    ${series.length === 0 ? empty("No tasks finished in this period.") : nothing}
    ${total && !sides ? totals(total) : nothing}
    ${response.chart ? charts(response.chart) : nothing}
    ${[...(name ? [] : GROUPINGS), ["function", "Function"]].map(([by, heading]) => (sides
      ? seriesComparison(heading, seriesBy(sides.before, by), seriesBy(sides.after, by))
      : table(heading, seriesBy(response, by))))}`;
}

/** @type {(trends: Trends, by: string) => Series[]} */
const seriesBy = ({ series, functions = [] }, by) => (by === "function" ? functions : series.filter((one) => one.by === by));

/** Formats the success rate. It is rounded down, so that 100% means that nothing failed.
 * @type {(figures: Figures) => string} */
const successRate = ({ succeeded, failed }) => (succeeded + failed > 0 ? `${Math.floor((1000 * succeeded) / (succeeded + failed)) / 10}%` : "–");

/** @type {(format: (value: number) => string, value: number | null | undefined) => string} */
const optional = (format, value) => (typeof value === "number" ? format(value) : "–");

/** The figures of a series or a step: the heading, the formatted value, and whether a narrow table omits it.
 * @type {[string, (figures: Figures) => Html | string, string?][]} */
const FIGURES = [
  ["Succeeded", ({ succeeded }) => count(succeeded), "wide"],
  ["Failed", ({ failed }) => html`<span class=${failed > 0 ? "bad" : "dim"}>${count(failed)}</span>`, "wide"],
  ["Cancelled", ({ cancelled }) => html`<span class=${cancelled > 0 ? "" : "dim"}>${count(cancelled)}</span>`, "wide"],
  ["Success rate", successRate],
  ["Duration p50", ({ p50_ms }) => optional(precise, p50_ms), "wide"],
  ["Duration p95", ({ p95_ms }) => optional(precise, p95_ms)],
  ["Queue wait p50", ({ wait_p50_ms }) => optional(precise, wait_p50_ms), "wide"],
  ["Queue wait p95", ({ wait_p95_ms }) => optional(precise, wait_p95_ms)],
  ["Mean CPU", ({ cpu_mean_ms }) => optional(precise, cpu_mean_ms), "wide"],
  ["Peak memory", ({ peak_memory_bytes }) => optional(bytes, peak_memory_bytes), "wide"],
];

/** Allows line breaks between the parts of a function's name.
 * @type {(name: string) => Html} */
const breakable = (name) => html`<bdi>${name.split(/(?<=[./])/).map((part) => html`${part}<wbr />`)}</bdi>`;

/** @type {(heading: string, all: Series[]) => Html} */
function table(heading, all) {
  if (all.length === 0) return nothing;
  const [shown, more] = some(`trends-${heading.toLowerCase()}`, all, ({ total }) => total.failed > 0);
  return html`<section>
    <h2>${heading}s</h2>
    <table class="summary">
      ${head([heading], ...FIGURES.map(([label, , width = ""]) => [label, `number ${width}`]))}
      <tbody>${shown.map(({ by, name, total }) => html`<tr>
        <th scope="row"><a class="open" href=${toTrends({ ...s.filter, by, name })}>${breakable(name)}</a></th>
        ${FIGURES.map(([, format, width]) => html`<td class="number ${width}">${format(total)}</td>`)}
      </tr>`)}</tbody>
    </table>
    ${more}
  </section>`;
}

/** @type {(kind: string, title: string, description: string, legend: [string, string][]) => Html} */
const chart = (kind, title, description, legend) => html`<figure>
  <figcaption><h2>${title}</h2> ${legend.map(([style, label]) => html`<span class="key ${style}">${label}</span>`)} <span class="readout dim"></span></figcaption>
  <div data-chart=${kind} role="img" aria-label="${description} The table below the charts contains the same data."></div>
</figure>`;

/** @type {(total: Figures) => Html} */
const totals = (total) => html`<ul class="figures">${FIGURES.filter(([, format]) => format(total) !== "–")
  .map(([label, format]) => html`<li><b>${format(total)}</b> <small>${label}</small></li>`)}</ul>`;

/** @type {[string, string][]} */
const PERCENTILES = [["p50", "p50"], ["p95", "p95"]];

/** @type {(data: ChartData) => Html} */
function charts({ step_ms, points }) {
  const step = step_ms === MINUTE ? "minute" : step_ms === HOUR ? "hour" : step_ms < HOUR ? plural(step_ms / MINUTE, "minute") : plural(step_ms / HOUR, "hour");
  const hasWaits = points.some(({ wait_p95_ms }) => typeof wait_p95_ms === "number");
  return html`<div class="charts">
      ${chart("outcomes", `Tasks per ${step}`, "Bar chart of successful and failed tasks over time.", [["succeeded", "succeeded"], ["failed", "failed"]])}
      ${chart("durations", "Duration", "Line chart of the median and the 95th percentile of the duration over time.", PERCENTILES)}
      ${hasWaits ? chart("waits", "Queue wait", "Line chart of the median and the 95th percentile of the queue wait over time.", PERCENTILES) : nothing}
    </div>
    <details>
      <summary>Show the data as a table</summary>
      <div class="scrolls" tabindex="0" role="group" aria-label="Figures per ${step}"><table class="points">
        ${head(["From"], ...FIGURES.map(([label]) => [label, "number"]))}
        <tbody>${points.toReversed().map((point) => html`<tr>
          <th scope="row">${moment(point.at_ms)}</th> ${FIGURES.map(([, format]) => html`<td class="number">${format(point)}</td>`)}
        </tr>`)}</tbody>
      </table></div>
    </details>`;
}
