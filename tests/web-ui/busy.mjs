// The scene `busy`: the scene `night` with an hour of traffic, an approval, and runs that have 25 steps.
import { call } from "./oncall.mjs";
import { outline, run } from "./pipelines.mjs";
import { random, scenes } from "./scenes.mjs";

const MINUTE = 60_000;
const TABLES = "orders users items stock prices carts refunds reviews coupons invoices payments parcels".split(" ");

export const MAIL_ERROR = "SMTPError: the server mail.example.com rejected the message because the sender " +
  "has exceeded the hourly quota";

const numbered = (after) => Array.from({ length: 25 }, (_, at) =>
  outline(`step-${at}`, after(at).filter((other) => other >= 0).map((other) => `step-${other}`)));
const chain = (after, names) => names.map((name, at) => outline(name, at > 0 ? [names[at - 1]] : after));

/** Graphs of 25 steps, by the name of their job. */
export const GRAPHS = {
  deep: numbered((at) => [at - 1]),
  wide: numbered((at) => (at === 24 ? Array.from({ length: 23 }, (_, other) => other + 1) : at > 0 ? [0] : [])),
  pairs: numbered((at) => [at % 2 === 1 ? 0 : at - 1]),
  ladder: numbered((at) => [at - 1, ...(at % 6 === 0 ? [at - 6] : [])]),
  warehouse: [
    ...chain([], ["lock", "snapshot"]),
    ...TABLES.map((name) => outline(name, ["snapshot"])),
    ...chain(TABLES, ["merge", "deduplicate", "validate", "load", "index", "analyze", "publish", "notify"]),
    ...chain(["validate"], ["export", "compress", "upload"]),
  ],
};

function failedRun([job, steps]) {
  const failedAt = 16;
  const made = run(job, "failed", { day: "monday" }, steps.map((step, at) => {
    const state = at < failedAt ? "succeeded" : at === failedAt ? "failed" : "skipped";
    return [step, state, state === "skipped" ? [] : [state]];
  }));
  const note = `step ${steps[failedAt].name} failed: exit 23`;
  const output_line = "error: 14 orders have no customer";
  const acknowledged = job === "warehouse" ? undefined : { at_ms: Date.now() };
  const finished_ms = Date.now() - (acknowledged ? 28 : 10) * MINUTE;
  Object.assign(made[0], { finished_ms, note, why: { reason: note }, output_line, acknowledged });
  Object.assign(made.at(-1), { output_line, output: [`checking 48,113 orders\n${output_line}\n`] });
  return made;
}

function traffic() {
  const dice = random(3);
  return Array.from({ length: 60 }, (_, at) => ({
    at_ms: (Math.floor(Date.now() / MINUTE) - 59 + at) * MINUTE,
    succeeded: Math.round(260 + 90 * Math.sin(at / 8) + 70 * dice()),
    failed: at >= 24 && at < 36 ? 100 : Number(at === 15),
  }));
}

export function busy() {
  const night = scenes.night();
  const params = { version: "4.2.0" };
  const [release, gate] = run("release", "running", params, [[outline("approve"), "running", ["blocked"]]]);
  gate.gate = { signal: "ship", wait_ms: 240 * MINUTE };
  const mails = Array.from({ length: 1_200 }, (_, at) => call("shop.mail", "failed", { customer: at % 4 ? 4711 : 47110 }, {
    ago: 24 + at / 110,
    end: { failed: { message: MAIL_ERROR } },
    why: { reason: MAIL_ERROR },
  }));
  night.tasks.unshift(release, gate, ...Object.entries(GRAPHS).flatMap(failedRun));
  night.tasks.push(...mails);
  const waiting = [{ id: release.id, state: "running", submitted_ms: release.submitted_ms, params }];
  const job = { name: "release", description: "", params: [], schedules: [], steps: [outline("approve")] };
  const status = () => {
    const current = night.status();
    const archive = { url: "s3://history/taskd" };
    return { ...current, level: 5, archive, tasks: { ...current.tasks, succeeded: 18_402 } };
  };
  return {
    ...night,
    status,
    archive: [],
    jobs: [{ ...job, recent: waiting, awaiting_approval: waiting }],
    workers: { workers: [], total: 0, kinds: [], finished: traffic() },
  };
}
