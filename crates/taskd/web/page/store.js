// What the page knows, and when it is drawn again.

export const s = {
  me: null, // who is looking, and what that person may do
  loggedOut: false, // true while an authenticating proxy rejects the session
  status: null, // the cluster's own words
  lost: null, // since when this node does not answer
  nodes: null,
  vips: null,
  schedules: null,
  problems: null, // the open failures, in the order of the overview
  failed: null, // the tasks that have been read for them
  hasOlderFailures: false, // true if `problems` is incomplete
  workflowCounts: null, // the started and the suspended workflows
  finished: null, // the tasks that have finished under this leader, by minute
  approvals: null, // the open approvals of the oldest runs, and the number of runs that wait for one
  changes: [], // what happened, newest first
  decisions: [], // the routine decisions of workflows, newest first
  showsDecisions: false, // true if the events include them
  held: null, // the same, while the reader holds it
  known: {}, // when each of these was answered
  view: "",
  walked: false, // true once another view was open before
  filter: {},
  task: null, // the one that is looked at
  schedule: null,
  vip: null,
  workers: null,
  failures: null, // the largest failure groups
  trends: null, // the latest response, with the key of its request
  jobs: null,
  job: null,
  form: null, // the state of the job's run form
  draft: null, // the job, the parameters and the scheduled run with which the next run form is filled
  run: null, // the steps of the task, if it is a run
  step: null, // the page of items and the task that are shown for the selected step
  outputQuery: "", // the text that is searched for in the output
  unavailable: null, // why the last poll failed, for a caller without the event stream
  whole: new Set(), // lists that are shown to their end
  notice: null, // what became of an order
};

/** True while the cluster has a leader that answers, without which nothing can be ordered. */
export const led = () => !s.lost && !s.loggedOut && !s.unavailable && s.status?.health !== "no_leader";

/** True if the view is the list of tasks or of workflows. */
export const isList = () => s.view === "tasks" || s.view === "workflows";

/** Returns the events that the overview shows, newest first. */
export const feed = () => (s.showsDecisions ? [...s.changes, ...s.decisions].sort((one, two) => two.at_ms - one.at_ms) : s.changes);

/** Returns the caller's grants for jobs, each as a phrase such as "run backup, db-*". */
export const jobGrants = () => ["run", "view", "approve"].filter((grant) => s.me?.[grant]?.length > 0).map((grant) => `${grant} ${s.me[grant].join(", ")}`);

/** True if the caller has grants for jobs and no role. Such a caller can access only these jobs and their runs. */
export const delegated = () => s.me?.role === "denied" && jobGrants().length > 0;

/** True if a grant of the caller covers the job. */
export const granted = (job, grant = "run") => (s.me?.[grant] ?? []).some((pattern) => (pattern.endsWith("*") ? job.startsWith(pattern.slice(0, -1)) : job === pattern));

const BY_LEADER = ["nodes", "schedules", "failed", "tasks", "workflows", "task", "schedule", "workers", "jobs", "job", "trends", "upcoming"];

/** Since when what is shown may be old: when its oldest part was answered; 0 while all of it is fresh. */
export function staleSince() {
  if (led()) return 0;
  const times = BY_LEADER.map((name) => s.known[name]).filter(Boolean);
  return times.length > 0 ? Math.min(...times) : 0;
}

/** Why the reader cannot give this order now; empty if it can be given. The node has the last word. */
export function may(owner, job) {
  if (s.loggedOut) return "your session has ended; log in again";
  if (!led()) return "cannot make changes while no leader is reachable";
  const { who, role } = s.me ?? {};
  if (job && granted(job) && (!owner || owner === who)) return "";
  if (role === "reader" || role === "denied") return `you do not have permission to make changes; ${s.me.sso ? "ask an operator for access" : "log in with a token"}`;
  if (role === "submitter" && owner && owner !== who) return `only the owner (${owner}) or an operator can make this change`;
  return "";
}

/** True if the caller has permission to start the job. */
export const canStart = (job) => s.me?.role === "operator" || granted(job);

let paint = () => {};
let due = 0;

/** Says how the page is drawn. */
export const painter = (work) => (paint = work);

/** Draws before the next frame, however often it is called until then. */
export function draw() {
  due ||= requestAnimationFrame(drawNow);
}

/** Draws at once, for those who must measure or focus what they get. */
export function drawNow() {
  cancelAnimationFrame(due);
  due = 0;
  paint();
}
