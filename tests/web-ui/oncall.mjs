// The scene `oncall`: a shop whose mail server is down, whose backup failed last night, and that became slower with a deployment.
import { random, scenes, task } from "./scenes.mjs";

const MINUTE = 60_000;
const DAY_MINUTES = 1_440;
const SUCCESS = { exited: { code: 0 } };
const SUSPENSION = "the workflow is suspended after 8 attempts to decide its next step; last result: failed: KeyError: 'carrier'";

/** The time of the deployment, since which charges take four times as long. */
export const DEPLOYED_MS = (Math.floor(Date.now() / MINUTE) - 40) * MINUTE;

export const REFUND_EFFECT = "1 workflow will lose a step, and fail unless the code handles that";

/** Returns a worker task. `waited` and `took` are minutes. */
export function call(kind, state, kwargs, { ago, waited = 0, took = 0.01, end = SUCCESS, rules, ...more }) {
  const made = task("", state, { ago, tries: state === "scheduled" ? [] : [["web-1-7c9e6679", ago - waited, took, end]], ...more });
  Object.assign(made.spec, { kind, name: null, payload: JSON.stringify({ kwargs }), rules: { worker: true, ...rules } });
  return made;
}

function order(number, state, workflow, more) {
  const run = { params: {}, steps: [] };
  const ago = 352 + number - 9_001;
  const made = call("shop.order", state, { order: number }, { ago, rules: { workflow: true }, workflow, run, run_started_ms: Date.now() - ago * MINUTE, ...more });
  return Object.assign(made, { attempts: [], attempt_count: 0 });
}

/** Returns a workflow that has received a message and whose last step is retrying, followed by its steps and a decision. */
function activeOrder() {
  const parent = order(9_001, "running", { state: "running", version: 2 }, { why: { reason: "step ship is waiting for a retry" } });
  const step = (name, state, more) => call("shop.step", state, { step: name }, { ago: 5, rules: { step: { run: parent.id, step: name, index: 0 } }, ...more });
  const charge = step("charge", "succeeded");
  const ship = step("ship", "retrying", { end: { failed: { message: "CarrierError: no label" } }, not_before_ms: Date.now() + 352 * MINUTE, effects: [REFUND_EFFECT] });
  const view = (one, state) => ({ step: { name: one.spec.rules.step.step, kind: one.spec.kind, after: [] }, state, tasks: [one] });
  parent.run.steps = [view(charge, "succeeded"), view(ship, "running")];
  const event = (minutes, name, what, more) => ({ at_ms: parent.submitted_ms + minutes * MINUTE, step: name, what, ...more });
  parent.events = [
    event(0, "charge", "requested", { detail: "shop.step" }),
    event(0.1, "charge", "finished", { state: "succeeded", detail: '"charged"' }),
    event(0.2, "item-0", "waiting", { detail: "a message on topic items" }),
    event(340, "item-0", "message", { detail: "items", by: "token:shop" }),
    event(341, "ship", "requested", { detail: "shop.step" }),
  ];
  return [parent, charge, ship, step("", "succeeded")];
}

/** Returns three days of charges. They waited 30 s in the queue until midnight. */
function charges() {
  const dice = random(5);
  const midnight = new Date().setHours(0, 0, 0, 0);
  return Array.from({ length: DAY_MINUTES }, (_, at) => {
    const ago = 2 + 3 * at;
    const submitted = Date.now() - ago * MINUTE;
    const took = (submitted >= DEPLOYED_MS ? 0.08 : 0.02) * (1 + dice() / 50);
    return call("shop.charge", "succeeded", { customer: 100 + at }, { ago, took, waited: submitted < midnight ? 0.5 : 0.002, archived: true });
  });
}

export function oncall() {
  const calm = scenes.calm();
  const [backup] = scenes.night().tasks;
  const [active, ...steps] = activeOrder();
  const mails = Array.from({ length: 600 }, (_, at) =>
    call("shop.mail", "failed", { to: `user-${at}@example.com` }, { ago: 1 + at / 50, end: { failed: { message: `SMTPError: connection ${at} refused` } } }));
  const workflows = [
    active,
    order(9_002, "running", { state: "suspended", version: 1 }, { run: { params: {}, steps: [], note: SUSPENSION } }),
    order(9_003, "running", { state: "waiting", waiting_for: "signal paid", until_ms: Date.now() + 90 * MINUTE, version: 2 }),
    order(9_004, "running", { state: "waiting", waiting_for: "sleep cooldown", version: 1 }),
    order(9_005, "succeeded", { version: 1 }),
  ];
  const reminder = call("shop.remind", "scheduled", { customer: 815 }, { ago: 8, not_before_ms: Date.now() + 352 * MINUTE });
  const invoice = call("shop.invoice", "succeeded", { customer: 4711, currency: "EUR" }, { ago: 200 });
  const tasks = [...mails, reminder, backup, ...steps, calm.tasks[0], invoice, ...workflows];
  const archive = charges();
  const kinds = ["shop.charge", "shop.mail", "shop.order"].map((kind) => ({ kind, workers: 1, slots: 8, queued: 0, running: 0, deferred: 0 }));
  const counts = () => Object.fromEntries(tasks.map(({ state }) => [state, tasks.filter((one) => one.state === state).length]));
  return {
    ...calm,
    tasks,
    archive,
    schedules: scenes.night().schedules,
    workers: { workers: [], total: 0, kinds, workflows: 4 },
    status: () => ({ ...calm.status(), level: 5, tasks: counts(), archive: { url: "s3://history/taskd", oldest_ms: archive.at(-1).finished_ms } }),
    changes: [[3, { what: "decision", task: steps.at(-1).id, state: "succeeded", words: "a decision of shop.order succeeded" }]],
  };
}
