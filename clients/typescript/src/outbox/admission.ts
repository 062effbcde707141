// The cluster's checks of a task that depend on neither its state nor its configuration. A row reaches the cluster only after its
// commit, so `add` applies them first. `tests/workers/admission.json` compares them with the daemon.

import { shorten } from "../json.js";
import { optionOf, TASK_SLOTS_MAX } from "../options.js";
import type { TaskDocument } from "../protocol.js";

/** A task with the remaining fields that have rules. */
interface Task extends TaskDocument {
  debounce_max?: string;
  on_lost?: string;
  rate?: string;
  require?: string[];
}

type Problems = Generator<string, void>;
type Range = [low: number, high: number, expected: string];

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const TEN_YEARS_MS = 10 * 366 * DAY_MS;
const COUNT_MAX = 2 ** 32 - 1;
const AT_MAX = "9999-12-30T22:00:00.999Z";

const POSITIVE: Range = [1, Infinity, "at least 1ms"];
const PERIOD: Range = [1, TEN_YEARS_MS, "from 1ms to 10 years"];
const DELAY: Range = [0, TEN_YEARS_MS, "at most 10 years"];

/** The bounds of integers, and of durations in milliseconds. */
const RANGES: Record<string, Range> = {
  priority: [-100, 100, "from -100 to 100"],
  retries: [0, 1000, "from 0 to 1000"],
  slots: [1, TASK_SLOTS_MAX, `from 1 to ${TASK_SLOTS_MAX}`],
  run_timeout: POSITIVE,
  queue_timeout: POSITIVE,
  progress_timeout: POSITIVE,
  warn_after: PERIOD,
  debounce: PERIOD,
  debounce_max: PERIOD,
  delay: DELAY,
  jitter: DELAY,
  stop_grace: [0, HOUR_MS, "at most 1h"],
  disconnect_tolerance: [1, 30 * DAY_MS, "from 1ms to 30 days"],
};

const REQUIREMENTS = { rate_key: "rate", debounce: "unique", debounce_max: "debounce" };
const CONFLICTS = [
  ["at", "delay"],
  ["debounce", "delay"],
  ["debounce", "at"],
] as const;
const LOSS_ACTIONS = ["requeue", "requeue-now", "fail"];

const QUEUE_KEYS = ["rate_key", "fair", "unique"];
const KEY_BYTES_MAX = 256;
const LOCKS_MAX = 8;
const LOCK_BYTES_MAX = 128;
const TERMS_MAX = 32;
const LABEL_BYTES_MAX = 64;
const VALUES_MAX = 16;
const VALUE_BYTES_MAX = 256;
const RECORD_BYTES_MAX = 40 * 1024;
const INLINE_PAYLOAD_BYTES_MAX = 4 * 1024;

/** The units of a rate's period, with their lengths in milliseconds. */
const UNITS: [names: string[], lengthMs: number][] = [
  [["nanos", "nsec", "ns"], 1e-6],
  [["usec", "us", "µs"], 1e-3],
  [["millis", "msec", "ms"], 1],
  [["seconds", "second", "secs", "sec", "s"], 1000],
  [["minutes", "minute", "mins", "min", "m"], 60_000],
  [["hours", "hour", "hrs", "hr", "h"], HOUR_MS],
  [["days", "day", "d"], DAY_MS],
  [["weeks", "week", "wks", "wk", "w"], 7 * DAY_MS],
  [["months", "month", "M"], 30.44 * DAY_MS],
  [["years", "year", "yrs", "yr", "y"], 365.25 * DAY_MS],
];
const PERIOD_PART = /(\d[\d\s]*(?:\.[\d\s]*\d)?)\s*([A-Za-zµ]+)\s*/gy;

/** Throws a `TypeError` if the cluster would reject the task. */
export function checkAdmission(task: TaskDocument): void {
  for (const findProblems of [numbers, combinations, keys, locks, rate, terms, record]) {
    const [problem] = findProblems(task);
    if (problem) throw new TypeError(`${task.kind}: ${problem}`);
  }
}

function* numbers(task: Task): Problems {
  for (const [field, value] of Object.entries(task)) {
    if (!RANGES[field]) continue;
    const [low, high, expected] = RANGES[field];
    if (!isBetween(parseInt(value), low, high)) yield `${optionOf(field)} must be ${expected}`;
  }
  if (task.at && !isBetween(Date.parse(task.at), 0, Date.parse(AT_MAX)))
    yield `at must be from 1970 to ${AT_MAX}`;
}

function* combinations(task: Task): Problems {
  for (const [field, required] of Object.entries(REQUIREMENTS))
    if (field in task && !(required in task)) yield `${optionOf(field)} must be used with ${required}`;
  for (const [first, second] of CONFLICTS)
    if (first in task && second in task) yield `${first} cannot be combined with ${second}`;
  if (task.debounce && task.debounce_max && parseInt(task.debounce_max) < parseInt(task.debounce))
    yield "debounceMax must not be shorter than debounce";
  if (!LOSS_ACTIONS.includes(task.on_lost ?? "fail"))
    yield `onLost must be one of ${LOSS_ACTIONS.join(", ")}`;
  if ("disconnect_tolerance" in task && task.on_lost === "requeue-now")
    yield 'disconnectTolerance cannot be combined with onLost: "requeue-now"';
  if (task.on_failure_kind === task.kind) yield "the failure callback must have another kind";
}

function* keys(task: Task): Problems {
  for (const [field, value] of Object.entries(task)) {
    if (!["name", "idempotency_key", ...QUEUE_KEYS].includes(field)) continue;
    const subject = field === "idempotency_key" ? "key, with the kind as its prefix," : optionOf(field);
    if (!isBetween(bytes(value), 1, KEY_BYTES_MAX))
      yield `${subject} must be 1 to ${KEY_BYTES_MAX} bytes long, not ${bytes(value)}`;
  }
}

function* locks(task: Task): Problems {
  const keys = lockKeys(task);
  if (keys.length > LOCKS_MAX) yield `lock and limit can have ${LOCKS_MAX} keys, not ${keys.length}`;
  for (const [index, key] of keys.entries()) {
    if (!isBetween(bytes(key), 1, LOCK_BYTES_MAX))
      yield `a key of lock or limit must be 1 to ${LOCK_BYTES_MAX} bytes long, not ${bytes(key)}`;
    if (key.startsWith("\x01")) yield "keys of lock and limit that begin with U+0001 are reserved";
    if (keys.indexOf(key) < index) yield `the key ${quote(key)} occurs twice in lock and limit`;
  }
  for (const [key, count] of Object.entries(task.limit ?? {}))
    if (!isBetween(count, 1, COUNT_MAX)) yield `limit.${key} must be from 1 to ${COUNT_MAX}`;
}

function* rate({ rate }: Task): Problems {
  if (rate === undefined) return;
  const [, count, period = ""] = /^\s*\+?(\d+)\s*\/(.*)$/s.exec(rate) ?? [];
  if (!isBetween(Number(count), 1, COUNT_MAX) || !isBetween(periodMs(period.trim()), 1, DAY_MS))
    yield `rate must be like "100/m" or "10/30s", with a period of 1ms to 1d, not ${quote(rate)}`;
}

function* terms({ require: terms = [] }: Task): Problems {
  if (terms.length > TERMS_MAX) yield `require can have ${TERMS_MAX} conditions, not ${terms.length}`;
  for (const term of terms) {
    const subject = `the condition ${quote(term)} of require`;
    const [left = "", ...right] = term.split("=");
    const key = left.replace(right.length > 0 ? /!$/ : /^!/, "");
    const values = right.join("=").split("|");
    if (key === "" || /[!|]|^\p{White_Space}|\p{White_Space}$/u.test(key))
      yield `${subject} must be KEY=VALUE, KEY!=VALUE, KEY=ONE|OTHER, KEY or !KEY`;
    if (bytes(key) > LABEL_BYTES_MAX) yield `${subject} has a key of more than ${LABEL_BYTES_MAX} bytes`;
    if (values.length > VALUES_MAX || values.some((value) => bytes(value) > VALUE_BYTES_MAX))
      yield `${subject} can have ${VALUES_MAX} values of up to ${VALUE_BYTES_MAX} bytes`;
  }
}

/** Repeats the task store's estimate of a record's size. Only conditions can make it too large. */
function* record(task: Task): Problems {
  if (!task.require?.length) return;
  let size =
    160 + bytes(task.on_failure_kind ?? "") + Math.min(bytes(task.payload), INLINE_PAYLOAD_BYTES_MAX);
  size += 64;
  for (const term of task.require) size += 8 + bytes(term);
  for (const key of lockKeys(task)) size += 32 + bytes(key);
  if (["rate", ...QUEUE_KEYS].some((field) => field in task)) size += 128;
  for (const [field, value] of Object.entries(task)) if (QUEUE_KEYS.includes(field)) size += bytes(value);
  if (size > RECORD_BYTES_MAX)
    yield `the options are too large (${size} bytes, maximum ${RECORD_BYTES_MAX}): shorten require`;
}

/** Returns the length of a rate's period in whole milliseconds, or NaN if it is malformed. */
function periodMs(period: string): number {
  const text = /^\p{L}/u.test(period) ? `1${period}` : period;
  const parts = [...text.matchAll(PERIOD_PART)];
  if (parts.map(([part]) => part).join("") !== text) return NaN;
  let totalNs = 0;
  for (const [, count = "", unit = ""] of parts) {
    const lengthMs = UNITS.find(([names]) => names.includes(unit))?.[1] ?? NaN;
    totalNs += Math.round(Number(count.replace(/\s/g, "")) * lengthMs * 1e6);
  }
  return Math.floor(totalNs / 1e6);
}

function lockKeys({ lock = [], limit = {} }: Task): string[] {
  return [...lock, ...Object.keys(limit)];
}

function isBetween(value: number, low: number, high: number): boolean {
  return value >= low && value <= high;
}

function bytes(text: string): number {
  return Buffer.byteLength(text);
}

function quote(text: string): string {
  return JSON.stringify(shorten(text, 80));
}
