// The runs of all schedules in the next 24 hours, in the browser's time zone and in each schedule's own.
import { get, now } from "./api.js";
import { reads } from "./cluster.js";
import { count, span } from "./format.js";
import { head, loading, nothing as empty, toJob, toSchedule } from "./parts.js";
import { html, nothing } from "./vendor/lit-html.js";

const PAUSED_MAX = 20; // paused schedules that are named

const localZone = new Intl.DateTimeFormat().resolvedOptions().timeZone;

/** @type {(options: Intl.DateTimeFormatOptions) => Intl.DateTimeFormat} */
const format = (options) => new Intl.DateTimeFormat("en-GB", { hourCycle: "h23", ...options });
const localDay = format({ weekday: "long", day: "numeric", month: "long" });
const localTime = format({ timeStyle: "medium" });
const weekday = format({ weekday: "short", timeZone: "UTC" });

/** @type {OrFailure<Upcoming> | null} */
let loaded = null;

reads("upcoming", async () => {
  try {
    loaded = await get("upcoming-runs");
  } catch (error) {
    // The last list remains useful during an outage.
    if (!loaded || loaded.failure) {
      loaded = { failure: /** @type {Problem} */ (error) };
    }
    throw error;
  }
});

/** Omits the seconds of a time such as 03:30:00.
 * @type {(time: string) => string} */
const brief = (time) => time.replace(/:00$/, "");

/** Returns the weekday and the time in the schedule's zone. They come from the server, whose time zone data
 * decide when the run starts.
 * @type {(run: UpcomingRun) => string} */
function zoneTime({ zone_time }) {
  const [date, time] = zone_time.split(" ");
  return time ? `${weekday.format(new Date(date))} ${brief(time)}` : zone_time;
}

/** @type {(run: UpcomingRun) => Html} */
function row(run) {
  const { schedule, at_ms, zone, cron, job, frequent } = run;
  const zoneName = zone.split(/(?<=\/)/).map((part) => html`${part}<wbr />`);
  return html`<tr>
    <td>${brief(localTime.format(at_ms))}</td>
    <td class="wide dim">${at_ms > now() ? `in ${span(at_ms - now())}` : "due"}</td>
    <th scope="row">
      <a class="open" href=${toSchedule(schedule)}>${schedule}</a>
      ${job ? html`<a class="dim job" href=${toJob(job)}>job ${job}</a>` : nothing}
      ${frequent ? html`<span class="dim job">repeats <code>${cron}</code></span>` : nothing}
    </th>
    <td>${zoneTime(run)} <span class="dim zone">${zoneName}</span></td>
  </tr>`;
}

/** @type {(runs: UpcomingRun[]) => Html[]} */
function days(runs) {
  /** @type {Map<string, Html[]>} */
  const rows = new Map();
  for (const run of runs) {
    const day = localDay.format(run.at_ms);
    if (!rows.has(day)) rows.set(day, []);
    rows.get(day)?.push(row(run));
  }
  return [...rows].map(
    ([day, ofDay]) =>
      html`<section>
        <h2>${day}</h2>
        <table>
          ${head(["Local time"], ["Starts", "wide"], ["Schedule"], ["Schedule's time"])}
          <tbody>
            ${ofDay}
          </tbody>
        </table>
      </section>`,
  );
}

/** @type {(names: string[]) => Html} */
function pausedList(names) {
  if (names.length === 0) return nothing;
  const links = names
    .slice(0, PAUSED_MAX)
    .map((name, at) => html`${at > 0 ? ", " : ""}<a class="all" href=${toSchedule(name)}>${name}</a>`);
  const more = names.length - PAUSED_MAX;
  return html`<section class="paused">
    <h2>Paused</h2>
    <p>${links}${more > 0 ? ` and ${count(more)} more` : ""}</p>
  </section>`;
}

/** @type {() => Html} */
export function upcoming() {
  if (!loaded) return loading("The list of upcoming runs");
  if (loaded.failure) {
    return empty("Cannot list the upcoming runs.", loaded.failure.message);
  }
  const { runs, truncated, paused } = loaded;
  return html`<article class="upcoming">
    <header><h1 tabindex="-1">Next 24 hours</h1></header>
    <p class="dim">Local times are in ${localZone}.</p>
    ${runs.length > 0 ? days(runs) : empty("No runs are due in the next 24 hours.")}
    ${truncated ? html`<p class="dim">Only the first ${count(runs.length)} runs are listed.</p>` : nothing}
    ${pausedList(paused)}
  </article>`;
}
