// The scene `pipelines`: jobs with a failed run that has 10,000 items, and a running run that has 200 steps.
import { EVIL, scenes, task } from "./scenes.mjs";

const sgr = (codes, text) => `\x1b[${codes}m${text}\x1b[0m`;
const swatches = (codes) => `${codes.map((code) => sgr(code, code.padEnd(4))).join("")}\n`;
const range = (from, length) => Array.from({ length }, (_, at) => String(from + at));

/** Output in chunks that end within escape sequences. */
const COLORS = [
  "\x1b]0;window", " title\x1b", "\\\x1b[2K10%\r100%\r", "\n\x1b[1;3", "1merror:\x1b", `[22m ${EVIL}\x1b[m\x1b(B\x07\n`,
  swatches([...range(30, 8), ...range(90, 8)]), swatches([...range(40, 8), ...range(100, 8)]),
  swatches(["38;5;226", "38;5;17", "38:5:255", "38;2;255;255;255", "38:2::0:0:0", "30;48;2;0;0;90", "97;107", "7", "2", "4"].map((code) => `${code};03`)),
];

export const outline = (name, after = [], more = {}) => ({
  name, kind: "exec", for_each: false, all_nodes: false, ...more,
  after: after.map((one) => (typeof one === "string" ? { step: one, on: "success" } : one)),
});

/** Returns a run followed by the tasks of its steps. Each step is its outline, its state, and the states of its tasks. */
export function run(job, state, params, steps) {
  const parent = task(job, state, { ago: 30, run_started_ms: Date.now() - 30 * 60_000 });
  Object.assign(parent.spec, { kind: "job", payload: JSON.stringify(params), rules: { job } });
  const made = steps.map(([step, state, states], position) => ({
    step,
    state,
    tasks: states.map((state, index) => {
      const end = { failed: { exited: { code: 23 } }, succeeded: { exited: { code: 0 } } }[state];
      const tries = [[`n${1 + (index % 3)}`, 30 - (28 * (position + index / states.length)) / steps.length, 28 / steps.length / states.length, end]];
      const one = task(`${job}/${step.name}`, state, { ago: tries[0][1], tries, output: [state === "failed" ? COLORS : `${step.name} ${index}\n`] });
      one.spec.rules = { step: { run: parent.id, job, step: step.name, index, node: step.all_nodes ? tries[0][0] : undefined } };
      return one;
    }),
  }));
  parent.run = { params, steps: made };
  parent.why = { reason: state === "failed" ? (parent.note = "step copy failed: exit 23") : "90 of 200 steps have finished" };
  return [parent, ...made.flatMap(({ tasks }) => tasks)];
}

/** Answers `GET /v1/runs/ID`. */
export function runView({ run, output, why, ...task }, query) {
  const steps = run.steps.map(({ step, state, tasks }) => {
    const all = tasks.map(({ id, state, submitted_ms, finished_ms, gate, output_line, attempts: [{ node, assigned_ms }] }, index) => ({
      id, index, state, node, submitted_ms, started_ms: assigned_ms, finished_ms: finished_ms ?? undefined, attempt_count: 1,
      gate, may_signal: Boolean(gate), output_line,
      item: step.for_each ? `part-${index}` : undefined, reason: state === "failed" ? "exit 23" : undefined,
    }));
    const having = (state) => all.filter((one) => one.state === state);
    const offset = Number(query.offset ?? 0);
    const listed = query.step ? all.slice(offset, step.name === query.step ? offset + 1_000 : 0) : ["failed", "retrying", "blocked", "queued", "running", "succeeded"].flatMap(having).slice(0, 20);
    const [running, succeeded, failed] = ["running", "succeeded", "failed"].map((state) => having(state).length);
    return { step, state, total: all.length, running, succeeded, failed, started_ms: all[0]?.started_ms, finished_ms: all.at(-1)?.finished_ms, tasks: listed };
  });
  return { task: { ...task, note: run.note ?? task.note }, params: run.params, round: 0, steps };
}

export function pipelines() {
  const calm = scenes.calm();
  const backup = run("backup", "failed", { volume: "v2", level: "3", note: EVIL }, [
    [outline("list"), "succeeded", ["succeeded"]],
    [outline("freeze", [], { all_nodes: true }), "succeeded", Array(3).fill("succeeded")],
    [outline("copy", ["list", "freeze"], { for_each: true }), "failed", range(0, 10_000).map((_, at) => (at % 4_000 === 1_234 ? "failed" : "succeeded"))],
    [outline("check", ["copy"], { kind: "shop.check" }), "skipped", []],
    [outline("thaw", ["freeze", { step: "copy", on: "always" }]), "succeeded", ["succeeded"]],
    [outline("page-the-on-call-engineer", [{ step: "check", on: "failure" }]), "succeeded", ["succeeded"]],
    [outline("report", ["list", "check"]), "skipped", []],
  ]);
  const build = run("build", "running", {}, range(0, 200).map((_, at) => {
    const state = at < 90 ? "succeeded" : at < 100 ? "running" : "pending";
    const after = at < 10 ? [] : [...new Set([at - 10, at - 10 - (at % 10) + ((at * 7) % 10)])].map((other) => `unit-${other}`);
    return [outline(`unit-${at}`, after), state, state === "pending" ? [] : [state]];
  }));
  const job = ([{ id, state, spec, run, submitted_ms, finished_ms }], more) => ({
    name: spec.rules.job, description: "", params: [], schedules: [], steps: run.steps.map(({ step }) => step), ...more,
    recent: range(0, 6).map((_, at) => {
      const started_ms = submitted_ms - at * 86_400_000;
      const earlier = { id: calm.tasks[at].id, state: "succeeded", finished_ms: started_ms + (15 + ((at * 7) % 9)) * 60_000 };
      return { id, state, finished_ms: finished_ms ?? undefined, owner: spec.owner, submitted_ms: started_ms, started_ms, ...(at > 0 && earlier) };
    }),
  });
  const params = [
    { name: "volume", type: "string", pattern: "v[0-9]+", description: "The volume to copy" },
    { name: "level", type: "integer", default: "3", min: 0, max: 9, description: "Compression level" },
    { name: "target", type: "string", choices: ["nas", "tape"] },
    { name: "zones", type: "list", default: "a", choices: ["a", "b", "c"] },
    { name: "tags", type: "list", default: "", description: EVIL },
    { name: "verify", type: "boolean", default: "true", description: "Read the copy back" },
  ];
  Object.assign(calm.schedules[0].spec.task, { kind: "job", payload: '{"volume":"v2"}', rules: { job: "backup" } });
  const description = "Copy a volume to the archive and verify it";
  return {
    ...calm,
    tasks: [backup[0], build[0], ...build.slice(1), ...calm.tasks, ...backup.slice(1)],
    jobs: [job(backup, { description, params, timeout_ms: 7_200_000, schedules: [calm.schedules[0].name] }), job(build)],
  };
}
