// Times and numbers for people.
import { snoozed } from "./messages.js";

const DAY = 86_400_000;
const LINE_MAX = 400; // characters of an error in a list

const grouped = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
export const count = (number) => grouped.format(number);

export const plural = (number, word, words = `${word}s`) => `${count(number)} ${number === 1 ? word : words}`;

/** Formats a duration with at most two units: 27 s, 4 min, 5 h 52 min, 19 d 3 h. */
export function span(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  const minutes = Math.round(seconds / 60);
  if (seconds === 0) return "<1 s";
  if (seconds < 90) return `${seconds} s`;
  if (minutes < 60) return `${minutes} min`;
  return minutes < 48 * 60 ? twoUnits(minutes, 60, "h", "min") : twoUnits(Math.round(minutes / 60), 24, "d", "h");
}

const twoUnits = (amount, ratio, large, small) => `${count(Math.floor(amount / ratio))} ${large}${amount % ratio ? ` ${amount % ratio} ${small}` : ""}`;

/** Formats a measured duration with more precision than `span`: 340 ms, 1.25 s, 4 min 12 s, 2 h 10 min. */
export function precise(ms) {
  if (ms < 1_000) return `${Math.round(ms)} ms`;
  if (ms < 59_950) return `${Number((ms / 1_000).toPrecision(3))} s`;
  return ms < 3_599_500 ? twoUnits(Math.round(ms / 1_000), 60, "min", "s") : span(ms);
}

/** Formats a size in binary units: 512 B, 1.5 MiB, 240 GiB. */
export function bytes(size) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, size)) / 10));
  const amount = size / 1024 ** power;
  return `${Number(amount.toFixed(amount < 100 ? 1 : 0))} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

const time = (options) => new Intl.DateTimeFormat("en-GB", { hourCycle: "h23", ...options });
const full = time({ hour: "2-digit", minute: "2-digit", second: "2-digit" });
const short = time({ hour: "2-digit", minute: "2-digit" });
const day = time({ weekday: "short" });
const date = time({ day: "numeric", month: "short" });

export const clock = (ms) => full.format(ms);
export const hour = (ms) => short.format(ms);
export const calendar = (ms) => date.format(ms);

/** Formats a date and time: 4 Dec 02:10. The year is included unless it is the current one. */
export function moment(ms) {
  const year = new Date(ms).getFullYear();
  return `${calendar(ms)}${year === new Date().getFullYear() ? "" : ` ${year}`} ${hour(ms)}`;
}

let today = 0; // midnight

/** 02:10 today, Thu 02:10 this week, 4 Dec before and after. */
export function when(ms, now) {
  if (now - today >= DAY || now < today) today = new Date(now).setHours(0, 0, 0, 0);
  if (ms >= today && ms < today + DAY) return short.format(ms);
  return Math.abs(ms - now) < 6 * DAY ? `${day.format(ms)} ${short.format(ms)}` : date.format(ms);
}

const parts = time({ timeZoneName: "short" }).formatToParts();
export const zone = parts.find((part) => part.type === "timeZoneName").value;

const TICK = /@\d{4}-\d\d-\d\dT[\d:.]+Z/; // ends the names of a schedule's tasks

/** What a task is called in lists, which do not tell what a task without a name runs. */
export const title = ({ name, kind, origin, rules }, id) => (origin && !origin.backfill ? name?.replace(TICK, "") : name) || `${rules?.job ?? kind} ${id.slice(0, 8)}`;

/** Returns true if the task is a run: it runs a job, is a workflow, or runs on all nodes. */
export const isRun = ({ rules }) => Boolean(rules?.job || rules?.workflow || rules?.fan_out?.all_nodes);

/** Returns the time that a run, step or task has taken so far, or an empty string if it has not started. */
export const duration = ({ started_ms, finished_ms }, now) => (started_ms ? span((finished_ms ?? now) - started_ms) : "");

/** A sentence about a schedule's task, whose time stands beside it. */
export const brief = (words) => words.replace(TICK, "");

/** How an attempt ended, in the words of `taskd task show`. */
export function end(how) {
  if (!how) return "";
  if (snoozed(how)) return how.failed.message;
  if (typeof how === "string") return how.replaceAll("_", " ");
  const [[kind, more]] = Object.entries(how);
  if (kind === "exited") return `exit ${more.code}`;
  if (kind === "signaled") return `signal ${more.signal}`;
  if (kind === "no_progress") return `no progress reported for ${span(more.after_ms)}`;
  if (kind === "refused") return `failed permanently: ${more.message}`;
  return `${kind}: ${more.reason ?? more.message}`;
}

/** Shortens a text between words, and marks the cut. Only a word of more than 40 characters can be split. */
export function shorten(text, lengthMax) {
  if (text.length <= lengthMax) return text;
  return `${text.slice(0, lengthMax).replace(/\s\S{0,40}$|[\ud800-\udbff]$/, "").trimEnd()}…`;
}

/** Returns the first line of a text, and marks that more follows. */
export const firstLine = (text) => shorten(text.trim().replace(/\r?\n.*/s, " …"), LINE_MAX);

/** Appends the line of output that explains a failure, if there is one. */
export const withOutput = (reason, line) => (line ? `${reason}; output: ${line}` : reason);

/** Returns the cause of a task's latest failure as one line. */
export function cause({ state, note, attempts, spec, output_line }) {
  const how = attempts.findLast((attempt) => attempt.end)?.end;
  const isOverdue = how === "timed_out" || (state === "timed_out" && !how?.no_progress);
  const poll = how?.exited && spec.rules?.poll;
  const timeout = isOverdue && (poll
    ? `the condition was not met within the poll timeout of ${precise(poll.timeout_ms)}; last check: ${end(how)}`
    : spec.run_timeout_ms && `exceeded the run timeout of ${precise(spec.run_timeout_ms)}`);
  const message = (how?.failed ?? how?.refused)?.message ?? how?.lost?.reason;
  return withOutput(firstLine(note || timeout || message || end(how)), output_line);
}

export const succeeded = (how) => how?.exited?.code === 0;

/** @type {(cron?: string) => boolean} */
export const isReboot = (cron = "") => /^\s*@reboot/i.test(cron);
