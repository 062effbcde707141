// Every state that the page can show: its sign, and how loud it is. Quiet is the rule; only what is wrong has a colour.
import { html, svg } from "./vendor/lit-html.js";

// Signs, 14 × 14. What is wrong is solid; everything else is an outline.
const SIGNS = {
  check: svg`<path class="line" d="M3 7.4 5.8 10.2 11 4.4"/>`,
  times: svg`<path class="line" d="m4 4 6 6m0-6-6 6"/>`,
  cross: svg`<circle cx="7" cy="7" r="6.5"/><path class="cut" d="m4.8 4.8 4.4 4.4m0-4.4L4.8 9.2"/>`,
  alert: svg`<path d="M7 .9 13.6 12.6H.4Z"/><path class="cut" d="M7 5v3.4m0 1.6v.4"/>`,
  ring: svg`<circle class="line" cx="7" cy="7" r="4.5"/>`,
  dashed: svg`<circle class="line" cx="7" cy="7" r="4.5" stroke-dasharray="2.4 2.3"/>`,
  disc: svg`<circle cx="7" cy="7" r="5"/>`,
  run: svg`<circle class="line" cx="7" cy="7" r="5"/><path d="M7 4a3 3 0 0 1 0 6Z"/>`,
  clock: svg`<circle class="line" cx="7" cy="7" r="5"/><path class="line" d="M7 4.3V7l1.8 1.2"/>`,
  again: svg`<path class="line" d="M11.2 8.8A4.7 4.7 0 1 1 11 4.6M11.4 2v2.9H8.5"/>`,
  slash: svg`<circle class="line" cx="7" cy="7" r="5"/><path class="line" d="m3.6 10.4 6.8-6.8"/>`,
  dash: svg`<path class="line" d="M4.5 7h5"/>`,
  moved: svg`<path class="line" d="M2 7h9.5M8 3.4 11.6 7 8 10.6"/>`,
};

const STATES = {
  // tasks
  scheduled: ["clock", "quiet"],
  blocked: ["dashed", "quiet"],
  queued: ["ring", "quiet"],
  running: ["run", ""],
  retrying: ["again", "warn"],
  cancelling: ["slash", "quiet"],
  succeeded: ["check", "quiet"],
  cancelled: ["slash", "quiet"],
  failed: ["cross", "bad"],
  timed_out: ["cross", "bad"],
  lost: ["cross", "bad"],
  dead: ["cross", "bad"],
  // steps
  pending: ["dashed", "quiet"],
  skipped: ["dash", "quiet"],
  approval: ["clock", "warn"],
  allowed: ["times", "quiet"],
  waiting: ["clock", "quiet"],
  suspended: ["alert", "warn"],
  received: ["moved", ""],
  // trends
  worse: ["alert", "warn"],
  // nodes
  ready: ["check", "quiet"],
  member: ["check", "quiet"],
  draining: ["slash", "warn"],
  drained: ["slash", "quiet"],
  stopping: ["alert", "warn"],
  silent: ["alert", "warn"],
  gone: ["cross", "bad"],
  // workers
  unresponsive: ["alert", "warn"],
  // virtual IPs
  held: ["disc", ""],
  able: ["ring", "quiet"],
  unfit: ["dash", "quiet"],
  moved: ["moved", "warn"],
  taking: ["again", "warn"],
  conflict: ["alert", "bad"],
  dry_run: ["dashed", "quiet"],
  disabled: ["slash", "quiet"],
  unknown: ["dashed", "quiet"],
  down: ["cross", "bad"],
  nobody: ["alert", "warn"],
  // schedules
  paused: ["slash", "warn"],
  missed: ["alert", "warn"],
  never: ["dash", "quiet"],
  // the cluster
  healthy: ["check", "good"],
  degraded: ["alert", "warn"],
  no_leader: ["cross", "bad"],
  no_answer: ["alert", "warn"],
};

/** Ended, and not as it should. */
export const BAD = ["failed", "dead", "timed_out", "lost"];

/** Returns true if a task in this state has finished. */
export const isFinal = (name) => name === "succeeded" || name === "cancelled" || BAD.includes(name);

/** What an order can be given for. */
export const CAN = { retry: [...BAD, "cancelled"], cancel: ["scheduled", "blocked", "queued", "running", "retrying"], "run-now": ["scheduled", "retrying"] };

/** A state of a later release is shown by its name alone. */
const known = (name) => STATES[name] ?? ["dash", "quiet"];

export const tone = (name) => known(name)[1];

export const sign = (name) =>
  html`<svg class="sign ${tone(name)}" viewBox="0 0 14 14" aria-hidden="true">${SIGNS[known(name)[0]]}</svg>`;

/** A virtual IP that is blocked needs somebody; a task that is blocked only waits. */
export const ofVip = (name) => (name === "blocked" ? "conflict" : name);

/** A state is a sign and a word; the word may be another one. */
export const state = (name, word = name.replaceAll("_", " ")) =>
  html`<span class="state ${tone(name)}">${sign(name)}${word}</span>`;
