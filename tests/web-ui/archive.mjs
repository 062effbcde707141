// The mock's archive: a scene with a month of history, and the responses to history and trend queries.
import { EVIL, random, scenes, task } from "./scenes.mjs";

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
const SCANNED_MAX = 20; // tasks per page of the history, so that a selective filter yields many empty pages

function archivedTask(dice, hours) {
  const nightly = hours % 24 === 0;
  const failed = dice() < (hours > 50 && hours < 70 ? 0.5 : 0.02);
  const minutes = (nightly ? 40 : 3) * (1.6 - hours / 720) * (0.8 + dice() ** 3);
  const ago = hours * 60 + (nightly ? 0 : 30 * dice());
  const name = nightly ? "backup" : "scrub";
  const tries = [["n2", ago, minutes, { exited: { code: failed ? 1 : 0 } }]];
  const made = task(name, failed ? "failed" : "succeeded", { ago, tries, schedule: name, archived: true, output: [`${name}: done\n`] });
  made.attempts[0].usage = { cpu_ms: Math.round(minutes * 9_000), peak_memory_bytes: Math.round((90 + 60 * dice()) * 2 ** 20), output_bytes: 12 };
  return made;
}

export function archived() {
  const scene = scenes.calm();
  const dice = random(11);
  const archive = Array.from({ length: 1_400 }, (_, at) => archivedTask(dice, 2 + at / 2));
  Object.assign(archive.at(-1).spec, { name: "oldest", kind: EVIL });
  const sizes = { bytes: 45 * 2 ** 20, retention_bytes: 2 ** 30, disk_bytes: null, index_bytes: 20 * 2 ** 20 };
  return { ...scene, archive, status: () => ({ ...scene.status(), archive: { url: "s3://history/taskd", ...sizes, oldest_ms: archive.at(-1).finished_ms } }) };
}

/** Returns the finished tasks of a period, last finished first. */
const finished = ({ tasks, archive = [] }, since = 0, until = Infinity) =>
  [...tasks, ...archive].filter(({ finished_ms }) => finished_ms && finished_ms >= since && finished_ms < until).sort((one, two) => two.finished_ms - one.finished_ms);

export function historyPage(cluster, query) {
  const all = finished(cluster, query.ended_since_ms, query.ended_until_ms);
  const from = Number(query.cursor ?? 0);
  const tasks = all.slice(from, from + SCANNED_MAX).filter((one) => cluster.matches(one, query));
  return { tasks, total: null, next: from + SCANNED_MAX < all.length ? String(from + SCANNED_MAX) : null };
}

const assignedAt = ({ attempts, submitted_ms }) => attempts.at(-1)?.assigned_ms ?? submitted_ms;

function figures(at_ms, tasks) {
  const durations = tasks.filter(({ state }) => state === "succeeded").map((one) => one.finished_ms - assignedAt(one)).sort((one, two) => one - two);
  const waits = tasks.map((one) => Math.max(0, assignedAt(one) - one.submitted_ms)).sort((one, two) => one - two);
  const cancelled = tasks.filter(({ state }) => state === "cancelled").length;
  const usage = tasks.map(({ attempts }) => attempts.at(-1)?.usage).filter(Boolean);
  const percentile = (values, share) => values[Math.floor(share * values.length)] ?? null;
  return {
    at_ms,
    succeeded: durations.length,
    failed: tasks.length - durations.length - cancelled,
    cancelled,
    p50_ms: percentile(durations, 0.5),
    p95_ms: percentile(durations, 0.95),
    wait_p50_ms: percentile(waits, 0.5),
    wait_p95_ms: percentile(waits, 0.95),
    cpu_mean_ms: usage.length > 0 ? usage.reduce((sum, { cpu_ms }) => sum + cpu_ms, 0) / usage.length : null,
    peak_memory_bytes: usage.length > 0 ? Math.max(...usage.map(({ peak_memory_bytes }) => peak_memory_bytes)) : null,
  };
}

const GROUPINGS = { job: ({ rules }) => rules?.job, schedule: ({ origin }) => origin?.schedule, kind: ({ kind, rules }) => !rules?.job && kind };

export function trends(cluster, query) {
  const unit = query.step_ms ? MINUTE : HOUR;
  const until_ms = Math.ceil((query.until_ms ?? Date.now()) / unit) * unit;
  const since_ms = Math.floor((query.since_ms ?? until_ms - 7 * DAY) / unit) * unit;
  const shortest = Math.max(unit, (until_ms - since_ms) / 200);
  const step_ms = [1, 2, 5, 10, 15, 20, 30].map((minutes) => minutes * MINUTE).find((step) => step >= shortest) ?? Math.ceil(shortest / HOUR) * HOUR;
  const all = finished(cluster, since_ms, until_ms).reverse();
  const startOf = ({ finished_ms }) => since_ms + Math.floor((finished_ms - since_ms) / step_ms) * step_ms;
  const pointsOf = (tasks) => [...new Set(tasks.map(startOf))].map((start) => figures(start, tasks.filter((one) => startOf(one) === start)));
  const series = Object.entries(GROUPINGS).filter(([by]) => (query.by ?? by) === by).flatMap(([by, nameOf]) => {
    const names = [...new Set(all.map(({ spec }) => nameOf(spec)))].filter((name) => name && (query.name ?? name) === name).sort();
    return names.map((name) => {
      const tasks = all.filter(({ spec }) => nameOf(spec) === name);
      return { by, name, total: figures(since_ms, tasks), points: query.name ? pointsOf(tasks) : [] };
    });
  });
  const notes = since_ms < Date.now() - 20 * DAY ? ["successful tasks that are older than 20 days were deleted because of the size limit"] : [];
  const together = query.name || all.length === 0 ? undefined : { total: figures(since_ms, all), points: pointsOf(all) };
  return { since_ms, until_ms, step_ms, all: together, series, notes };
}
