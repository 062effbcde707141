// Trends: the success rates and durations of all jobs, schedules and kinds, or the charts of one of them.
//
// The URL contains the selection: `by` and `name` select one series, and either `days` or `from` and `to` select the period.
import { get, now } from "./api.js";
import { reads } from "./cluster.js";
import { dateFields, dateRange, dayOf } from "./dates.js";
import { bytes, count, moment, plural, precise } from "./format.js";
import { head, loading, named, nothing as empty, some, toHistory, toJob, toSchedule, toTrends } from "./parts.js";
import { s } from "./store.js";
import { html, nothing } from "./vendor/lit-html.js";

const HOUR = 3_600_000;
const PERIODS = [["24 hours", "1"], ["7 days", "7"], ["30 days", "30"], ["90 days", "90"]];
const DEFAULT_DAYS = "7";
const GROUPINGS = new Map([["job", "Job"], ["schedule", "Schedule"], ["kind", "Kind"]]);

/** @type {() => boolean} */
const hasDates = () => Boolean(s.filter.from || s.filter.to);
/** @type {() => string} */
const days = () => (PERIODS.some(([, value]) => value === s.filter.days) ? s.filter.days : DEFAULT_DAYS);
/** @type {() => { by: string, name: string } | { by?: undefined, name?: undefined }} */
const selection = () => (s.filter.name && GROUPINGS.has(s.filter.by) ? { by: s.filter.by, name: s.filter.name } : {});

/** Identifies the request that the URL describes.
 * @type {() => string} */
const key = () => JSON.stringify([selection(), days(), s.filter.from, s.filter.to]);

/** Returns the response for the current URL, or null if it has not arrived.
 * @type {() => LoadedTrends | null} */
export const currentTrends = () => (s.view === "trends" && s.trends?.key === key() ? s.trends : null);

reads("trends", async () => {
  const { since, until, problem } = dateRange();
  if (problem) return;
  const requested = key();
  const period = hasDates() ? { since_ms: since, until_ms: until && until < now() ? until : null } : { since_ms: now() - Number(days()) * 24 * HOUR };
  /** @type {OrFailure<Trends>} */
  const response = await get("trends", { ...selection(), ...period }).catch((failure) => ({ failure }));
  if (key() === requested) s.trends = { key: requested, ...response };
});

/** @type {() => Html} */
export function trends() {
  const { by, name } = selection();
  /** @type {(period: string[]) => Html} */
  const period = ([label, value]) => html`<a class="select" href=${toTrends({ by, name, days: value })}
    aria-current=${!hasDates() && days() === value ? "true" : "false"}>${label}</a>`;
  const response = currentTrends();
  if (response?.failure?.status === 409 && !s.status?.archive) return html`<h1 class="unseen">Trends</h1> ${withoutArchive()}`;
  return html`<article class="trends">
    ${name ? html`<header><h1 tabindex="-1"><small>${name.includes("/") ? "Function" : GROUPINGS.get(by)} trend</small> ${named(name)}</h1> ${links(by, name, response)}</header>` : html`<h1 class="unseen">Trends</h1>`}
    <div class="modes"><nav aria-label="Period">${PERIODS.map(period)}</nav> ${dateFields()}</div>
    ${content(response, name)}
  </article>`;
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
  const { problem } = dateRange();
  if (problem) return empty(problem);
  if (!response) return loading("The trends");
  if (response.failure) return empty(html`Cannot load the trends: ${named(response.failure.message)}`);
  const { series, functions = [], notes, since_ms, until_ms } = response;
  return html`<p class="dim">Tasks that finished between ${moment(since_ms)} and ${moment(Math.min(until_ms, now()))}. Durations are those of successful tasks.</p>
    ${notes.map((note) => html`<p class="note"><b>Note:</b> ${named(note)}</p>`)}
    ${series.length === 0 ? empty("No archived tasks finished in this period.") : name ? detail(response) : [...GROUPINGS].map((grouping) => table(grouping, series))}
    ${table(["kind", "Function"], functions)}`;
}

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
  ["p50", ({ p50_ms }) => optional(precise, p50_ms)],
  ["p95", ({ p95_ms }) => optional(precise, p95_ms)],
  ["Mean CPU", ({ cpu_mean_ms }) => optional(precise, cpu_mean_ms), "wide"],
  ["Peak memory", ({ peak_memory_bytes }) => optional(bytes, peak_memory_bytes), "wide"],
];

/** Allows line breaks between the parts of a function's name.
 * @type {(name: string) => Html} */
const breakable = (name) => html`<bdi>${name.split(/(?<=[./])/).map((part) => html`${part}<wbr />`)}</bdi>`;

/** @type {(grouping: [string, string], series: Series[]) => Html} */
function table([by, heading], series) {
  const all = series.filter((one) => one.by === by);
  if (all.length === 0) return nothing;
  const [shown, more] = some(`trends-${heading.toLowerCase()}`, all, ({ total }) => total.failed > 0);
  return html`<section>
    <h2>${heading}s</h2>
    <table class="summary">
      ${head([heading], ...FIGURES.map(([label, , width = ""]) => [label, `number ${width}`]))}
      <tbody>${shown.map(({ name, total }) => html`<tr>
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

/** @type {(trends: Trends) => Html} */
function detail({ step_ms, series: [{ total, points }] }) {
  const step = step_ms === HOUR ? "hour" : plural(step_ms / HOUR, "hour");
  return html`<ul class="figures">${FIGURES.map(([label, format]) => html`<li><b>${format(total)}</b> <small>${label}</small></li>`)}</ul>
    ${points.length === 0 ? nothing : html`
      ${chart("durations", "Duration", "Line chart of the median and the 95th percentile of the duration over time.", [["p50", "p50"], ["p95", "p95"]])}
      ${chart("outcomes", `Tasks per ${step}`, "Bar chart of successful and failed tasks over time.", [["succeeded", "succeeded"], ["failed", "failed"]])}
      <details>
        <summary>Show the data as a table</summary>
        <div class="scrolls" tabindex="0" role="group" aria-label="Figures per ${step}"><table class="points">
          ${head(["From"], ...FIGURES.map(([label]) => [label, "number"]))}
          <tbody>${points.toReversed().map((point) => html`<tr>
            <th scope="row">${moment(point.at_ms)}</th> ${FIGURES.map(([, format]) => html`<td class="number">${format(point)}</td>`)}
          </tr>`)}</tbody>
        </table></div>
      </details>`}`;
}
