//! The declaration of all task options.
//!
//! ```text
//! /// Description, valid for every format
//! name[key](value: TypeInTheBuilder): Shape(SYNTAX, "PLACEHOLDER").modifier() {
//!     set: stores one value,
//!     get: returns the stored values,
//! }
//! ```
//!
//! Only a `Table` has a `[key]`. Options are applied and exported in the order of their declaration.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proto::job::{self, FanOut};
use proto::millis;
use proto::placement::{Placing, Term};
use proto::task::{ExecPayload, Limit, LostPolicy, PidNamespace, Poll, QueueKeys, Rate, Rules, TaskSpec};

use crate::declare::declare;
use crate::syntax::{
    BOOLEAN, CONDITION, CONTENT, DURATION, JOB_NAME, LOST_POLICY, MODE, PARAMETER, PERCENT, PID_NAMESPACE,
    RATE, SCRIPT, SIZE, TERM, TEXT, TIME, at_least, range,
};
use crate::{Form, Scope, Shape, TaskOption, released};

/// Returns all options, in the order in which formats apply them.
pub fn options() -> impl Iterator<Item = &'static TaskOption> + Clone {
    [&KIND, &PAYLOAD, &COMMAND].into_iter().chain(COMMAND_OPTIONS).chain(TASK_OPTIONS).chain([&AFTER])
}

/// Returns the option that has this name or [plural](released::plural).
pub fn option(name: &str) -> Option<&'static TaskOption> {
    let name = released::singular(name);
    options().find(|option| option.name == name)
}

declare! {
    TASK_OPTIONS, task_methods, Scope::Task, spec: TaskSpec;

    /// Run the task on a worker instead of a node; the task waits while no worker for its kind is connected. Requires a kind
    /// other than `exec`
    worker(worker: bool): One(BOOLEAN, "BOOL").third_level() {
        // The default alone creates no rules.
        set: |task| if worker || task.rules.is_some() { rules(task).worker = worker },
        get: |task| [task.rules().worker],
    }
    /// Run the task as a workflow, whose steps the workers of its kind decide. Requires `worker`
    workflow(workflow: bool): One(BOOLEAN, "BOOL").third_level() {
        set: |task| if workflow || task.rules.is_some() { rules(task).workflow = workflow },
        get: |task| [task.rules().workflow],
    }
    /// Job from the cluster configuration to run instead of a command
    job(name: proto::job::JobName): One(JOB_NAME, "NAME").third_level() {
        set: |task| set_job(task, name),
        get: |task| task.rules().job.as_ref(),
    }
    /// Values for the parameters of the job
    param[name](value: impl Into<String>): Table(PARAMETER, "NAME=VALUE").third_level().confidential().parameters() {
        set: |task| set_param(task, name.into(), value.into()),
        get: |task| params(task).unwrap_or_default(),
    }
    /// Task name, shown in lists and messages
    name(name: impl Into<String>): One(TEXT, "NAME") {
        set: |task| task.name = Some(name.into()),
        get: |task| task.name.as_ref(),
    }
    /// Priority from -100 to 100; higher priorities run first
    priority(priority: i32): One(range::<i32>(-100, 100), "PRIORITY") {
        set: |task| task.priority = priority,
        get: |task| [task.priority],
    }
    /// Labels that the node must have
    label[key](value: impl Into<String>): Table(TEXT, "KEY=VALUE") {
        set: |task| task.labels.insert(key.into(), value.into()),
        get: |task| task.labels.iter(),
    }
    /// Number of times to retry a failed attempt. Attempts lost to a node failure are retried up to this many times, or 3 times,
    /// whichever is greater
    retries(retries: u32): One(range::<u32>(0, 1_000), "N") {
        set: |task| task.retries.max = retries,
        get: |task| [task.retries.max],
    }
    /// Delay before the first retry; doubles with each retry
    retry_backoff(pause: Duration): One(DURATION, "DURATION") {
        set: |task| task.retries.backoff_ms = millis(pause),
        get: |task| [Duration::from_millis(task.retries.backoff_ms)],
    }
    /// Maximum delay before a retry; the default does not shorten a longer `retry_backoff`
    retry_backoff_max(pause: Duration): One(DURATION, "DURATION") {
        set: |task| task.retries.backoff_ms_max = millis(pause),
        get: |task| [Duration::from_millis(task.retries.backoff_ms_max)],
    }
    /// Time limit for each attempt, for example 90s or 2h; unlimited by default
    run_timeout(timeout: Duration): One(DURATION, "DURATION") {
        set: |task| task.run_timeout_ms = Some(millis(timeout)),
        get: |task| task.run_timeout_ms.map(Duration::from_millis),
    }
    /// Time between SIGTERM and SIGKILL when an attempt is cancelled, times out or is drained, up to 1h; the node's
    /// `tasks.kill_grace` by default
    stop_grace(grace: Duration): One(DURATION, "DURATION").third_level() {
        set: |task| rules(task).stop_grace_ms = Some(millis(grace)),
        get: |task| task.rules().stop_grace_ms.map(Duration::from_millis),
    }
    /// Duration after which an attempt or a run is reported to notification targets as overlong; it keeps running
    warn_after(duration: Duration): One(DURATION, "DURATION").third_level() {
        set: |task| rules(task).warn_after_ms = Some(millis(duration)),
        get: |task| task.rules().warn_after_ms.map(Duration::from_millis),
    }
    /// What to do when the task's node is lost: `requeue` runs the task on another node once the old processes are guaranteed
    /// to have exited, `requeue-now` does so immediately (for work that is safe to run twice), and `fail` does not run it again
    on_lost(policy: LostPolicy): One(LOST_POLICY, "POLICY") {
        set: |task| task.on_lost = policy,
        get: |task| [task.on_lost],
    }
    /// Time for which an attempt keeps running beyond `tasks.fence_after` when its node or worker cannot reach a leader.
    /// If that node or worker is lost, the task is rescheduled and its locks are released that much later
    disconnect_tolerance(tolerance: Duration): One(DURATION, "DURATION").third_level() {
        set: |task| rules(task).disconnect_tolerance_ms = Some(millis(tolerance)),
        get: |task| task.rules().disconnect_tolerance_ms.map(Duration::from_millis),
    }
    /// Minimum delay between submission and start
    delay(delay: Duration): One(DURATION, "DURATION") {
        set: |task| rules(task).delay_ms = Some(millis(delay)),
        get: |task| task.rules().delay_ms.map(Duration::from_millis),
    }
    /// Maximum random delay before the start, in addition to any other delay
    jitter(delay: Duration): One(DURATION, "DURATION").third_level() {
        set: |task| rules(task).jitter_ms = Some(millis(delay)),
        get: |task| task.rules().jitter_ms.map(Duration::from_millis),
    }
    /// Maximum time to wait for a free slot before the task becomes `timed_out`; unlimited by default
    queue_timeout(timeout: Duration): One(DURATION, "DURATION") {
        set: |task| rules(task).queue_timeout_ms = Some(millis(timeout)),
        get: |task| task.rules().queue_timeout_ms.map(Duration::from_millis),
    }
    /// Maximum time that an attempt may run without reporting progress before it becomes `timed_out`; unlimited by default
    progress_timeout(timeout: Duration): One(DURATION, "DURATION") {
        set: |task| rules(task).progress_timeout_ms = Some(millis(timeout)),
        get: |task| task.rules().progress_timeout_ms.map(Duration::from_millis),
    }
    /// Lock keys: tasks with the same key never run concurrently anywhere in the cluster
    lock(key: impl Into<String>): List(TEXT, "KEY") {
        set: |task| rules(task).limits.push(Limit { key: key.into(), max: 1 }),
        get: |task| task.rules().limits.iter().filter(|limit| limit.max == 1).map(|limit| &limit.key),
    }
    /// Concurrency limits: the task starts only while fewer than N tasks with the same key are running
    limit[key](max: u32): Table(range::<u32>(1, u32::MAX as i64), "KEY=N") {
        set: |task| rules(task).limits.push(Limit { key: key.into(), max }),
        get: |task| task.rules().limits.iter().filter(|limit| limit.max != 1).map(|limit| (&limit.key, limit.max)),
    }
    /// Cluster-wide limit on attempt starts, including retries, within any period of the given length, for example 100/m or
    /// 10/30s
    rate(rate: Rate): One(RATE, "COUNT/PERIOD").third_level() {
        set: |task| keys_mut(task).rate = Some(rate),
        get: |task| keys(task).and_then(|keys| keys.rate),
    }
    /// Key under which starts are counted for the rate limit; the task's kind by default
    rate_key(key: impl Into<String>): One(TEXT, "KEY").third_level() {
        set: |task| keys_mut(task).rate_key = Some(key.into()),
        get: |task| keys(task).and_then(|keys| keys.rate_key.as_ref()),
    }
    /// Fairness key, such as a tenant: keys take turns among the queued tasks of one kind and priority
    fair(key: impl Into<String>): One(TEXT, "KEY").third_level() {
        set: |task| keys_mut(task).fair = Some(key.into()),
        get: |task| keys(task).and_then(|keys| keys.fair.as_ref()),
    }
    /// Start in submission order among the fifo tasks with the same priority and required labels, instead of taking
    /// turns by kind. Requires `worker`
    fifo(fifo: bool): One(BOOLEAN, "BOOL").third_level() {
        set: |task| if fifo || task.rules.is_some() { rules(task).fifo = fifo },
        get: |task| [task.rules().fifo],
    }
    /// Unique key, scoped by owner and kind: a submission returns the task with this key that has not started yet, if there is
    /// one, and tasks with this key never run concurrently
    unique(key: impl Into<String>): One(TEXT, "KEY").third_level() {
        set: |task| keys_mut(task).unique = Some(key.into()),
        get: |task| keys(task).and_then(|keys| keys.unique.as_ref()),
    }
    /// Delay after the latest submission with the same unique key; each submission replaces the payload of the waiting task
    debounce(delay: Duration): One(DURATION, "DURATION").third_level() {
        set: |task| keys_mut(task).debounce_ms = Some(millis(delay)),
        get: |task| keys(task).and_then(|keys| keys.debounce_ms).map(Duration::from_millis),
    }
    /// Maximum total debounce delay after the first submission; unlimited by default
    debounce_max(delay: Duration): One(DURATION, "DURATION").third_level() {
        set: |task| keys_mut(task).debounce_max_ms = Some(millis(delay)),
        get: |task| keys(task).and_then(|keys| keys.debounce_max_ms).map(Duration::from_millis),
    }
    /// Exit codes after which the task is not retried
    no_retry_on(code: i32): List(range::<i32>(i32::MIN as i64, i32::MAX as i64), "CODE,…") {
        set: |task| rules(task).permanent_exit_codes.push(code),
        get: |task| task.rules().permanent_exit_codes.iter(),
    }
    /// Repeat the command for up to this long while it reports that its condition is not met yet. The task
    /// holds no slot between these checks, and they use no retries
    poll_timeout(timeout: Duration): One(DURATION, "DURATION") {
        set: |task| poll_mut(task).timeout_ms = Some(millis(timeout)),
        get: |task| poll(task).and_then(|poll| poll.timeout_ms).map(Duration::from_millis),
    }
    /// Time between the checks of a polling command, at least 1s; 30s by default
    poll_interval(interval: Duration): One(DURATION, "DURATION") {
        set: |task| poll_mut(task).interval_ms = Some(millis(interval)),
        get: |task| poll(task).and_then(|poll| poll.interval_ms).map(Duration::from_millis),
    }
    /// Exit codes with which a polling command reports that its condition is not met yet; 1 to 125 by default
    poll_on(code: i32): List(range::<i32>(1, 255), "CODE,…") {
        set: |task| poll_mut(task).exit_codes.push(code),
        get: |task| poll(task).map_or(&[][..], |poll| &poll.exit_codes).iter(),
    }
    /// Conditions that the node's labels must meet, for example `disk=ssd`, `zone!=b`, `zone=a|b` or `!spare`
    require(term: Term): List(TERM, "TERM") {
        set: |task| placement_mut(task).require.push(term),
        get: |task| placement(task).map_or(&[][..], |placement| &placement.require).iter(),
    }
    /// Label conditions for preferred nodes; a matching node is used if it has a free slot
    prefer(term: Term): List(TERM, "TERM") {
        set: |task| placement_mut(task).prefer.push(term),
        get: |task| placement(task).map_or(&[][..], |placement| &placement.prefer).iter(),
    }
    /// Label conditions for nodes to avoid; a matching node is used only if no other node has a free slot
    avoid(term: Term): List(TERM, "TERM") {
        set: |task| placement_mut(task).prefer.push(term.negated()),
        // Exported as `prefer`.
        get: |_task| None::<Term>,
    }
    /// Spread key: prefer the node that is running the fewest tasks with the same key
    spread(key: impl Into<String>): One(TEXT, "KEY") {
        set: |task| placement_mut(task).spread = Some(key.into()),
        get: |task| placement(task).and_then(|placement| placement.spread.as_ref()),
    }
    /// Number of slots that the task occupies on its node
    slots(slots: u32): One(range::<u32>(1, Placing::SLOTS_MAX as i64), "N") {
        // The default alone creates no placement rules.
        set: |task| if slots != 1 || placement(task).is_some() { placement_mut(task).slots = slots },
        get: |task| [placement(task).map_or(1, |placement| placement.slots)],
    }
    /// Run once on each node that has the required labels. Retries, timeouts, locks and jitter apply to each node separately
    all_nodes(all_nodes: bool): One(BOOLEAN, "BOOL").third_level() {
        set: |task| change_fan_out(task, |fan_out| fan_out.all_nodes = all_nodes),
        get: |task| [fan_out(task).all_nodes],
    }
    /// Maximum number of nodes, or of a step's items, that are processed concurrently; unlimited by default
    parallel(count: u32): One(range::<u32>(1, job::ITEMS_MAX as i64), "N").third_level() {
        set: |task| change_fan_out(task, |fan_out| fan_out.parallel = Some(count)),
        get: |task| fan_out(task).parallel,
    }
    /// Start no further nodes, or items of a step, after one has failed
    stop_on_failure(stop: bool): One(BOOLEAN, "BOOL").third_level() {
        set: |task| change_fan_out(task, |fan_out| fan_out.stop_on_failure = stop),
        get: |task| [fan_out(task).stop_on_failure],
    }
    /// Shell command that runs as a separate task if this one fails permanently; empty for none. Its environment includes
    /// `FAILED_TASK_ID`, `_NAME`, `_STATE`, `_REASON`, `_NODE` and others. Overrides `tasks.on_failure` in the leader's
    /// configuration
    on_failure(command: impl Into<String>): One(SCRIPT, "CMD") {
        set: |task| rules(task).on_failure = Some(command.into()),
        get: |task| task.rules().on_failure.as_ref(),
    }
    /// Kind of a worker task that receives the payload and the error of this worker task if it fails permanently
    on_failure_kind(kind: impl Into<String>): One(TEXT, "KIND") {
        set: |task| rules(task).on_failure_kind = Some(Into::<String>::into(kind).into()),
        get: |task| task.rules().on_failure_kind.as_deref().map(str::to_owned),
    }
    /// Earliest start time according to the leader's clock, for example 2026-12-01T03:00:00Z or 2026-12-01T05:00+02:00
    at(time: SystemTime): One(TIME, "TIME").not_in_schedules() {
        set: |task| rules(task).start_at_ms = Some(millis(time.duration_since(UNIX_EPOCH).unwrap_or_default())),
        get: |task| task.rules().start_at_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms.min(Rules::START_MS_MAX))),
    }
    /// Key that makes a repeated submission return the existing task instead of creating another
    idempotency_key(key: impl Into<String>): One(TEXT, "KEY").not_in_schedules() {
        set: |task| task.idempotency_key = Some(key.into()),
        get: |task| task.idempotency_key.as_ref(),
    }
}

declare! {
    COMMAND_OPTIONS, command_methods, Scope::Command, command: ExecPayload;

    /// Environment variables for the command
    env[name](value: impl Into<String>): Table(TEXT, "NAME=VALUE").confidential() {
        set: |command| command.env.insert(name.into(), value.into()),
        get: |command| command.env.iter(),
    }
    /// Environment variables whose values are read from files in the `exec.secrets` directory of the node that runs the
    /// command. The cluster stores only the file names
    secret[name](file: impl Into<String>): Table(TEXT, "NAME=FILE") {
        set: |command| command.secrets.insert(name.into(), file.into()),
        get: |command| command.secrets.iter(),
    }
    /// Files in the node's `exec.secrets` directory that contain environment variables as NAME=VALUE lines. A
    /// later file overrides an earlier one, and `env` and `secret` override all files
    env_file(file: impl Into<String>): List(TEXT, "FILE") {
        set: |command| command.env_files.push(file.into()),
        get: |command| command.env_files.iter(),
    }
    /// Working directory of the command
    cwd(directory: impl Into<String>): One(TEXT, "DIR") {
        set: |command| command.cwd = Some(directory.into()),
        get: |command| command.cwd.as_ref(),
    }
    /// Text for the command's standard input, stored with the task
    stdin(text: impl Into<String>): One(CONTENT, "FILE|-").confidential() {
        set: |command| command.stdin = Some(text.into()),
        get: |command| command.stdin.as_ref(),
    }
    /// User to run the command as, instead of the node's `exec.user`. The node must run as root and list the user in
    /// `exec.users`
    user(user: impl Into<String>): One(TEXT, "NAME|UID") {
        set: |command| command.user = Some(user.into()),
        get: |command| command.user.as_ref(),
    }
    /// File mode creation mask of the command, in octal
    umask(mask: u32): One(MODE, "MODE") {
        set: |command| command.umask = Some(mask),
        get: |command| command.umask,
    }
    /// Memory (address space) limit per process, for example 512M or 2G
    memory(bytes: u64): One(SIZE, "BYTES") {
        set: |command| command.resources.memory_bytes = Some(bytes),
        get: |command| command.resources.memory_bytes,
    }
    /// CPU time limit per process, in seconds; a process that exceeds it receives SIGXCPU
    cpu_seconds(seconds: u64): One(at_least(1), "SECONDS") {
        set: |command| command.resources.cpu_seconds = Some(seconds),
        get: |command| command.resources.cpu_seconds,
    }
    /// Maximum number of open files per process
    open_files(count: u64): One(at_least(3), "N") {
        set: |command| command.resources.open_files = Some(count),
        get: |command| command.resources.open_files,
    }
    /// Maximum number of processes for the command's user, checked when the command forks; does not apply to root
    processes(count: u64): One(at_least(1), "N") {
        set: |command| command.resources.processes = Some(count),
        get: |command| command.resources.processes,
    }
    /// Maximum size of each file that the command writes, for example 10G; a process that exceeds it receives SIGXFSZ
    file_size(bytes: u64): One(SIZE, "BYTES") {
        set: |command| command.resources.file_bytes = Some(bytes),
        get: |command| command.resources.file_bytes,
    }
    /// Total memory limit for the task's processes, for example 2G; the kernel kills them if they exceed it
    task_memory_max(bytes: u64): One(SIZE, "BYTES") {
        set: |command| command.task_limits.memory_bytes = Some(bytes),
        get: |command| command.task_limits.memory_bytes,
    }
    /// Total CPU limit for the task's processes, as a percentage of one CPU, for example 150%
    task_cpu_quota(percent: u64): One(PERCENT, "PERCENT") {
        set: |command| command.task_limits.cpu_percent = Some(percent),
        get: |command| command.task_limits.cpu_percent,
    }
    /// Maximum total number of processes and threads in the task
    task_processes_max(count: u64): One(at_least(1), "N") {
        set: |command| command.task_limits.processes = Some(count),
        get: |command| command.task_limits.processes,
    }
    /// Process isolation: `auto` uses the node's setting; `never` lets the task see and signal the machine's processes, if
    /// the node's `exec.machine_processes` permits that. With `never`, cleanup of leftover processes is less reliable
    pid_namespace(isolation: PidNamespace): One(PID_NAMESPACE, "POLICY") {
        set: |command| command.pid_namespace = isolation,
        get: |command| [command.pid_namespace],
    }
}

// The builder takes the next three options in its constructors, and dependencies by id.

pub(crate) static KIND: TaskOption = TaskOption {
    name: "kind",
    description: "Task kind: `exec`, `sleep`, `noop`, or a custom kind that nodes or workers run",
    shape: Shape::One,
    form: Form::Text,
    scope: Scope::Task,
    placeholder: "KIND",
    is_confidential: false,
    needs_third_level: false,
    set: |document, _, kind| {
        kind.clone_into(&mut document.spec.kind);
        Ok(())
    },
    get: |document| vec![(String::new(), document.spec.kind.clone())],
};

pub(crate) static PAYLOAD: TaskOption = TaskOption {
    name: "payload",
    description: "Input for a kind other than `exec`, as text or JSON",
    shape: Shape::Payload,
    form: Form::Content,
    placeholder: "JSON|@FILE|-",
    is_confidential: true,
    set: |document, _, text| {
        document.set_payload(text.into());
        Ok(())
    },
    get: |document| {
        let payload = Some(&document.spec.payload).filter(|payload| !payload.is_empty());
        payload.iter().map(|bytes| (String::new(), String::from_utf8_lossy(bytes).into_owned())).collect()
    },
    ..KIND
};

pub(crate) static COMMAND: TaskOption = TaskOption {
    name: "command",
    description: "Program to run and its arguments; not interpreted by a shell",
    shape: Shape::Arguments,
    scope: Scope::Command,
    placeholder: "CMD",
    set: |document, _, argument| {
        document.command.argv.push(argument.to_owned());
        Ok(())
    },
    get: |document| document.command.argv.iter().map(|argument| (String::new(), argument.clone())).collect(),
    ..KIND
};

static AFTER: TaskOption = TaskOption {
    name: "after",
    description: "Tasks that must finish first, each with the required result: `success` (the default), `failure` \
         or `always`. The task is canceled if a condition can no longer be met",
    shape: Shape::Dependencies,
    form: CONDITION.form,
    scope: Scope::Submission,
    placeholder: "ID[:success|failure|always]",
    set: |document, task, condition| {
        document.after.push((task.to_owned(), CONDITION.parse(condition)?));
        Ok(())
    },
    get: |document| document.after.iter().map(|(task, on)| (task.clone(), CONDITION.print(on))).collect(),
    ..KIND
};

fn rules(task: &mut TaskSpec) -> &mut Rules {
    task.rules.get_or_insert_default()
}

fn set_job(task: &mut TaskSpec, name: job::JobName) {
    job::KIND.clone_into(&mut task.kind);
    // The builder encodes `()` as `null`.
    if task.payload == b"null" {
        task.payload.clear();
    }
    rules(task).job = Some(name);
}

fn set_param(task: &mut TaskSpec, name: String, value: String) {
    let mut params = job::params(&task.payload).unwrap_or_default();
    params.insert(name, value);
    task.payload = params_payload(&params);
}

/// Returns the parameters of a task that runs a job, or `None` for any other task.
pub(crate) fn params(task: &TaskSpec) -> Option<BTreeMap<String, String>> {
    let runs_job = task.rules().job.is_some() && task.kind == job::KIND;
    runs_job.then(|| job::params(&task.payload).ok()).flatten()
}

pub(crate) fn params_payload(params: &BTreeMap<String, String>) -> Vec<u8> {
    // Fails only for maps whose keys are not strings.
    serde_json::to_vec(params).unwrap_or_default()
}

fn fan_out(task: &TaskSpec) -> FanOut {
    task.rules().fan_out.unwrap_or_default()
}

fn change_fan_out(task: &mut TaskSpec, change: impl FnOnce(&mut FanOut)) {
    let mut changed = fan_out(task);
    change(&mut changed);
    // The defaults alone create no rules.
    if changed != fan_out(task) {
        rules(task).fan_out = Some(changed).filter(|changed| *changed != FanOut::default());
    }
}

fn keys(task: &TaskSpec) -> Option<&QueueKeys> {
    task.rules().keys.as_deref()
}

fn keys_mut(task: &mut TaskSpec) -> &mut QueueKeys {
    rules(task).keys.get_or_insert_default()
}

fn poll(task: &TaskSpec) -> Option<&Poll> {
    task.rules().poll.as_deref()
}

fn poll_mut(task: &mut TaskSpec) -> &mut Poll {
    rules(task).poll.get_or_insert_default()
}

fn placement(task: &TaskSpec) -> Option<&Placing> {
    task.rules().placing.as_deref()
}

fn placement_mut(task: &mut TaskSpec) -> &mut Placing {
    rules(task).placing.get_or_insert_default()
}
