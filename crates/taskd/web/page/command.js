// Writes a task as the command that would submit it again.

/** An argument vector as a shell would take it. */
export const quote = (argv) =>
  argv.map((word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`)).join(" ");

/** What a task runs; null if it is no command, or if the reader may not see it. */
export function command({ kind, payload }) {
  if (kind !== "exec" || !payload) return null;
  try {
    return JSON.parse(payload);
  } catch {
    return null;
  }
}

const flag = (name, value) => (/^-\D/.test(value) ? quote([`--${name}=${value}`]) : `--${name} ${quote([value])}`);
const ms = (value) => value && `${value}ms`;
const pairs = (map) => Object.entries(map ?? {}).map((pair) => pair.join("="));

/** `taskd task submit …` with every option of the task; null if some of it cannot be written, or not be seen. */
export function again(spec) {
  const run = command(spec);
  if (spec.kind === "exec" ? !run : typeof spec.payload !== "string" || /^(@|-$)/.test(spec.payload)) return null;
  const { retries, rules } = spec;
  const placing = rules?.placing ?? {};
  const keys = rules?.keys ?? {};
  if (rules?.job || rules?.step) return null;
  if (run?.stdin || placing.require?.length || placing.prefer?.length || rules?.after?.length) return null;
  const flags = {
    kind: spec.kind !== "exec" && spec.kind,
    payload: spec.kind !== "exec" && spec.payload,
    name: spec.name || null,
    priority: spec.priority,
    retries: retries.max,
    "retry-backoff": retries.max && retries.backoff_ms !== 1_000 && ms(retries.backoff_ms),
    "retry-backoff-max": retries.max && (retries.backoff_ms_max !== 300_000 || retries.backoff_ms > 300_000) && ms(retries.backoff_ms_max),
    "run-timeout": ms(spec.run_timeout_ms),
    "on-lost": spec.on_lost !== "requeue" && spec.on_lost,
    label: pairs(spec.labels),
    "queue-timeout": ms(rules?.queue_timeout_ms),
    "progress-timeout": ms(rules?.progress_timeout_ms),
    "no-retry-on": rules?.permanent_exit_codes?.join() || null,
    "poll-timeout": ms(rules?.poll?.timeout_ms),
    "poll-interval": ms(rules?.poll?.interval_ms),
    "poll-on": rules?.poll?.exit_codes?.join() || null,
    limit: rules?.limits?.map(({ key, max }) => `${key}=${max}`),
    "on-failure": rules?.on_failure,
    "on-failure-kind": rules?.on_failure_kind,
    rate: keys.rate && `${keys.rate.count}/${keys.rate.period_ms}ms`,
    "rate-key": keys.rate_key,
    fair: keys.fair,
    unique: keys.unique,
    debounce: ms(keys.debounce_ms),
    "debounce-max": ms(keys.debounce_max_ms),
    parallel: rules?.fan_out?.parallel,
    jitter: ms(rules?.jitter_ms),
    "stop-grace": rules?.stop_grace_ms === 0 ? "0ms" : ms(rules?.stop_grace_ms),
    "warn-after": ms(rules?.warn_after_ms),
    "disconnect-tolerance": ms(rules?.disconnect_tolerance_ms),
    spread: placing.spread,
    slots: placing.slots > 1 && placing.slots,
    env: pairs(run?.env),
    secret: pairs(run?.secrets),
    "env-file": run?.env_files,
    cwd: run?.cwd,
    user: run?.user,
    umask: run?.umask?.toString(8),
    memory: run?.resources?.memory_bytes,
    "cpu-seconds": run?.resources?.cpu_seconds,
    "open-files": run?.resources?.open_files,
    processes: run?.resources?.processes,
    "file-size": run?.resources?.file_bytes,
    "task-memory-max": run?.task_limits?.memory_bytes,
    "task-cpu-quota": run?.task_limits?.cpu_percent,
    "task-processes-max": run?.task_limits?.processes,
    "pid-namespace": run?.pid_namespace,
  };
  const given = Object.entries(flags).flatMap(([name, value]) => [value].flat().filter((one) => one || one === "").map((one) => flag(name, String(one))));
  const switches = [rules?.worker && "--worker", rules?.workflow && "--workflow", rules?.fifo && "--fifo", rules?.fan_out?.all_nodes && "--all-nodes", rules?.fan_out?.stop_on_failure && "--stop-on-failure"];
  return ["taskd task submit", ...switches.filter(Boolean), ...given, ...(run ? ["--", quote(run.argv)] : [])].join(" ");
}
