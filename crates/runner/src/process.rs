//! Supervision of a process task by the daemon: starts its shim, sends it commands, and reads the outcome that it records.

mod outcome;
mod supervision;
mod withdrawal;
mod workspace;

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use failpoints::Failpoints;
use proto::progress::Checkpoint;
use proto::runner::StartContext;
use proto::{AttemptId, FencingToken, NodeId};
use rand::distr::{Alphanumeric, SampleString};
use rand::rngs::StdRng;
use tokio::sync::Semaphore;
use tokio::time;

use self::outcome::conclude;
use self::supervision::{kill_all, supervise};
use self::withdrawal::{Claim, START_TIMEOUT, withdrawn};
use crate::adopt::Shim;
use crate::attempt::{Control, Ended, NodeProblem};
use crate::blocking::try_blocking;
use crate::cgroup::Parent;
use crate::context::ContextFiles;
use crate::deadline::Permit;
use crate::fault::{Fault, Subject};
use crate::launcher::Launcher;
use crate::leftovers;
use crate::limits::Limits;
use crate::pids::Positions;
use crate::secrets::Wanted;
use crate::service::{Process, Reports, TaskOptions};
use crate::shim::server::Pool;
use crate::shim::stage::Stage;
use crate::shim::wire::{StartFile, Task};
use crate::store::{self, Store};
use crate::users;
use crate::workspaces::{OpenError, Workspaces};

/// Environment variable with the checkpoint of an earlier attempt.
const CHECKPOINT: &str = "TASKD_CHECKPOINT";

/// Settings that all shims of a runner share.
#[derive(Debug)]
pub(crate) struct Shims {
    pub(crate) launcher: Launcher,
    pub(crate) node: NodeId,
    pub(crate) store: Store,
    pub(crate) workspaces: Arc<Workspaces>,
    pub(crate) output_bytes_max: u64,
    /// Time between SIGTERM and SIGKILL when the fence is about to expire.
    pub(crate) fence_grace: Duration,
    pub(crate) pid_namespace: bool,
    /// Positions at which the process ids in the tasks' PID namespaces begin.
    pub(crate) pids: Positions,
    /// Default user for commands; none = the daemon's user.
    pub(crate) user: Option<String>,
    /// True if a command that changes its user gets that user's supplementary groups.
    pub(crate) supplementary_groups: bool,
    /// Control group below which every task without a PID namespace gets a group.
    pub(crate) groups: Option<Parent>,
    /// Resource limits that the node can enforce for all processes of a task together.
    pub(crate) limits: Limits,
    /// Permits for starting a shim. They are limited, because each start blocks a thread.
    pub(crate) starting: Arc<Semaphore>,
    /// Number of shims that were launched.
    pub(crate) launched: AtomicU64,
    pub(crate) failpoints: Failpoints,
}

/// Parameters of a process task's attempt.
#[derive(Debug)]
pub(crate) struct ProcessParams {
    pub(crate) token: FencingToken,
    pub(crate) process: Process,
    pub(crate) task_options: TaskOptions,
    pub(crate) secrets: Wanted,
    /// The name, from [`private_name`], of the directory that belongs to the task's user.
    pub(crate) private_name: String,
    pub(crate) run_timeout_ms: Option<u64>,
    pub(crate) progress_timeout_ms: Option<u64>,
    /// Time between SIGTERM and SIGKILL, unless the fence expires first.
    pub(crate) stop_grace: Duration,
    /// The task's disconnect tolerance in milliseconds.
    pub(crate) tolerance_ms: Option<u64>,
    /// Checkpoint of an earlier attempt.
    pub(crate) checkpoint: Option<Checkpoint>,
    /// The leader's context, with [filtered](crate::context::filter_variables) variables.
    pub(crate) context: StartContext,
    /// True if the task belongs to neither a schedule nor a run.
    pub(crate) is_standalone: bool,
    /// Receives the attempt's progress reports and checkpoints.
    pub(crate) reports: Reports,
}

/// The content of the files that a task reads.
struct Input {
    stdin: Option<String>,
    /// The results of the preceding steps.
    inputs: Option<String>,
    /// The body of the delivery that has started the run.
    webhook_body: Option<Vec<u8>>,
}

/// Runs an attempt until its whole process tree has exited.
pub(crate) async fn run(
    shims: Arc<Shims>,
    attempt: AttemptId,
    params: ProcessParams,
    mut control: Control,
) -> Ended {
    let ProcessParams {
        token,
        process,
        task_options,
        secrets,
        private_name,
        run_timeout_ms,
        progress_timeout_ms,
        stop_grace,
        tolerance_ms,
        checkpoint,
        context,
        is_standalone,
        reports,
    } = params;
    let StartContext {
        variables,
        inputs,
        wants_result,
        capture,
        wants_tail,
        workspace,
        webhook_body,
        not_yet_codes: _,
    } = context;
    let clock = Arc::clone(&control.clock);
    let mut acquiring = std::pin::pin!(Arc::clone(&shims.starting).acquire_owned());
    let permit = loop {
        // As long as other shims are launched, a long wait does not indicate a hung disk.
        let before = shims.launched.load(Ordering::Relaxed);
        tokio::select! {
            biased;
            request = control.ended() => return Ended::never_started(attempt, request.end, &clock),
            permit = &mut acquiring => break permit,
            () = time::sleep(START_TIMEOUT) => {}
        }
        if shims.launched.load(Ordering::Relaxed) == before {
            return withdrawn(&shims.store, attempt, None, &clock);
        }
    };
    let start_by = time::Instant::now() + START_TIMEOUT;
    let dir = shims.store.attempt(attempt);
    let mut workspace_dir = workspace.as_ref().map(|it| shims.workspaces.dir(it));
    let (mut permit, mut enters_workspace) = (permit, false);
    if let Some(workspace) = workspace {
        let (own, now_ms) = (Arc::clone(&shims), clock.wall().0);
        let opening =
            try_blocking(
                move || Ok(workspace::open(&own, &workspace, now_ms).map(|access| (permit, access))),
            );
        let Ok(opened) = time::timeout_at(start_by, opening).await else {
            return withdrawn(&shims.store, attempt, control.request(), &clock);
        };
        match opened.unwrap_or_else(|error| Err(OpenError::Io(error))) {
            Ok((returned, access)) => {
                permit = returned;
                enters_workspace = access == workspace::Access::Ready && process.cwd.is_none();
                if access == workspace::Access::Lost {
                    workspace_dir = workspace_dir.map(|it| it.lost(&dir.join(store::CONTEXT)));
                }
            }
            Err(error) => return workspace::rejected(&shims, attempt, error, &clock),
        }
    }
    let cwd = workspace_dir.as_ref().filter(|_| enters_workspace).map(|it| it.path.clone()).or(process.cwd);
    let Permit { until, is_alone } = match control.check_start() {
        Ok(permit) => permit,
        Err(end) => return Ended::never_started(attempt, end, &clock),
    };
    let mut env: Vec<(String, String)> = process.env.into_iter().chain(variables).collect();
    // A checkpoint from another service of this kind may not be valid UTF-8, and cannot be passed then.
    let checkpoint = checkpoint.and_then(|checkpoint| String::from_utf8(checkpoint.into_bytes()).ok());
    env.extend(checkpoint.map(|text| (CHECKPOINT.to_owned(), text)));
    let pid_namespace = shims.pid_namespace && task_options.pid_namespace.is_auto();
    let pids = pid_namespace.then(|| shims.pids.allocate());
    let has_inputs = inputs.is_some();
    let has_webhook_body = webhook_body.is_some();
    let context = (has_inputs || has_webhook_body || wants_result).then(|| ContextFiles {
        dir: dir.join(store::CONTEXT),
        has_inputs,
        has_webhook_body,
        wants_result,
        capture,
        workspace: workspace_dir,
    });
    let mut order = StartFile {
        attempt,
        task: Task {
            argv: process.argv,
            env,
            uses_attempt_dir: Some(cwd.is_none()),
            cwd: cwd.unwrap_or_else(|| dir.join(store::WORK)),
            stdin: process.stdin.is_some().then(|| dir.join(store::STDIN)),
            context,
            stage: Stage {
                trusts_cwd: enters_workspace,
                umask: process.umask,
                resources: process.resources,
                unfit: dir.join(store::FAULT_FILE),
                secrets,
                ..Stage::default()
            },
            reexec: shims.launcher.program().args.clone(),
            about: Vec::new(),
        },
        deadline_ns: until.as_nanos(),
        is_alone,
        tolerance_ms,
        run_timeout_ms,
        progress_timeout_ms,
        grace_ms: shims.fence_grace.as_millis() as u64,
        stop_grace_ms: Some(stop_grace.as_millis() as u64),
        wants_tail,
        is_standalone,
        output_bytes_max: shims.output_bytes_max,
        pid_namespace,
        pid_position: pids.as_ref().map(|pids| pids.position),
        group: None,
        limits: task_options.task_limits,
        reexec: shims.launcher.program().args.clone(),
    };
    let claim = Claim::default();
    let mut launching = std::pin::pin!({
        let (shims, dir, claim) = (Arc::clone(&shims), dir.clone(), claim.clone());
        let (input, user) = (Input { stdin: process.stdin, inputs, webhook_body }, process.user);
        try_blocking(move || {
            // The thread retains the permit if the start is withdrawn, which bounds the threads that a hung disk blocks.
            let _permit = permit;
            if let Some(user) = user {
                // Only operators may specify a user other than the default.
                order.task.stage.trusts_cwd |= shims.user.as_ref() != Some(&user);
                if let Err(error) = order.task.become_user(&user, shims.supplementary_groups) {
                    let fault = Fault::own(format!("run a command as user {user:?}"), &error);
                    return Ok(Err((fault, Some(NodeProblem::NoUser(user)))));
                }
            } else if let Some(user) = &shims.user
                && let Err(error) = order.task.become_user(user, shims.supplementary_groups)
            {
                return Ok(Err((users::no_general(user, &error), None)));
            }
            if order.task.stage.identity.is_some() {
                order.task.hide(&dir, &private_name);
            }
            Ok(launch(&shims, &dir, token, order, &input, &claim).map_err(|fault| (fault, None)))
        })
    });
    let launched = match time::timeout_at(start_by, &mut launching).await {
        Ok(launched) => launched,
        Err(_) if claim.take() => return withdrawn(&shims.store, attempt, control.request(), &clock),
        Err(_) => launching.await,
    };
    let launched = launched.unwrap_or_else(|error| Err((Fault::own("start a thread", &error), None)));
    let (shim, link) = match launched {
        Ok(launched) => {
            shims.launched.fetch_add(1, Ordering::Relaxed);
            launched
        }
        Err((fault, problem)) => {
            tracing::warn!(%attempt, "this node {}; returning the attempt to the leader", fault.words);
            // The shim may have started before the failure. Then its process tree must be terminated first.
            if !leftovers::cancel_start(&dir).unwrap_or(false) {
                kill_all(&shims.store, attempt).await;
            }
            let store = shims.store.clone();
            let _ = try_blocking(move || store.purge(attempt)).await;
            let problem = problem.unwrap_or_else(|| NodeProblem::Fault(fault.clone()));
            return Ended { problem: Some(problem), ..Ended::never_started(attempt, fault.end(), &clock) };
        }
    };
    follow(&shims, attempt, shim, link, &reports, &mut control, Some(start_by)).await
}

/// Supervises a shim until it has exited or its start was withdrawn, and returns the attempt's result.
pub(crate) async fn follow(
    shims: &Shims,
    attempt: AttemptId,
    shim: Shim,
    link: UnixStream,
    reports: &Reports,
    control: &mut Control,
    start_by: Option<time::Instant>,
) -> Ended {
    let clock = Arc::clone(&control.clock);
    shims.failpoints.record(clock.now(), || format!("open shim id={attempt}"));
    let shim_end = supervise(&shims.store, attempt, shim, link, reports, control, start_by).await;
    shims.failpoints.record(clock.now(), || format!("close shim id={attempt}"));
    match shim_end {
        Some(shim_end) => conclude(shims, attempt, shim_end, &clock).await,
        None => withdrawn(&shims.store, attempt, control.request(), &clock),
    }
}

/// Creates the attempt's directory, listens for the shim, starts it and connects to it. Blocking.
fn launch(
    shims: &Shims,
    dir: &Path,
    token: FencingToken,
    order: StartFile,
    input: &Input,
    claim: &Claim,
) -> Result<(Shim, UnixStream), Fault> {
    let attempt = order.attempt;
    let pool = if order.pid_namespace { Pool::WithNamespace } else { Pool::WithoutNamespace };
    let prepared = prepare(shims, dir, order, input);
    if !claim.take() {
        // The attempt's outcome was reported meanwhile, possibly before the directory existed.
        let _ = shims.store.purge(attempt);
        return Err(Fault::stalled(shims.store.root(), START_TIMEOUT));
    }
    let (listener, link) =
        prepared.map_err(|error| Fault::own(format!("write to {}", shims.store.root().display()), &error))?;
    let about = vec![
        ("TASKD_TASK_ID", attempt.task.to_string()),
        ("TASKD_ATTEMPT", attempt.number.to_string()),
        ("TASKD_NODE", shims.node.to_string()),
        ("TASKD_TOKEN", format!("{}:{}:{}", token.cluster, token.epoch, attempt)),
    ];
    let shim = shims.launcher.start(dir, about, listener, Some(pool));
    let program = shims.launcher.program().program.display();
    Ok((shim.map_err(|error| Fault::own(format!("start {program}"), &error).about(Subject::Binary))?, link))
}

/// Creates all files that the shim needs. Blocking.
fn prepare(
    shims: &Shims,
    dir: &Path,
    mut order: StartFile,
    input: &Input,
) -> io::Result<(UnixListener, UnixStream)> {
    DirBuilder::new().mode(0o700).create(dir)?;
    order.group = if order.limits.is_none() {
        shims.groups.as_ref().map(|groups| groups.group(order.attempt, dir)).transpose()?
    } else {
        Some(shims.limits.group(order.attempt, dir)?)
    };
    let hidden = order.task.stage.identity.is_some();
    if hidden {
        let work = dir.join(store::WORK);
        DirBuilder::new().mode(0o700).create(&work)?;
        store::allow_traversal(&work);
    }
    if order.task.uses_attempt_dir() {
        DirBuilder::new().mode(0o700).create(&order.task.cwd)?;
        if let Some((user, group)) = order.task.stage.identity {
            std::os::unix::fs::chown(&order.task.cwd, Some(user), Some(group))?;
        }
    }
    if let (Some(stdin), Some(file)) = (&input.stdin, &order.task.stdin) {
        store::create(file)?.write_all(stdin.as_bytes())?;
    }
    if let Some(context) = &order.task.context {
        context.create(input.inputs.as_deref(), input.webhook_body.as_deref(), order.task.stage.identity)?;
    }
    store::write_new(&dir.join(store::START), &order)?;
    let listener = leftovers::listen(dir)?;
    if hidden && (order.task.uses_attempt_dir() || order.task.context.is_some()) {
        // The task accesses its files by absolute path. Everything else in this directory stays inaccessible to it.
        fs::set_permissions(dir.join(store::SOCKET), Permissions::from_mode(0o600))?;
        store::allow_traversal(dir);
    }
    // Connect before the shim starts: if a later step fails, no shim is left running behind a reported failure.
    let link = leftovers::connect(dir)?;
    link.set_nonblocking(true)?;
    Ok((listener, link))
}

/// Generates an unguessable name with 65 random bits. It is short because a socket path below it is limited to 107 bytes.
pub(crate) fn private_name(random: &mut StdRng) -> String {
    Alphanumeric.sample_string(random, 11)
}

impl Task {
    /// Moves the files that belong to the task's user to a name below `work/` that other tasks of the same user do not know,
    /// though they can learn the attempt's ID and therefore its directory `dir`. `work/` itself cannot be listed, and every
    /// release removes it recursively.
    ///
    /// This isolates only the files on disk. Processes of one user can always read each other's memory, environment, working
    /// directory and open files, unless PID namespaces hide them from each other. Mutually untrusted tasks without namespaces
    /// need separate users.
    fn hide(&mut self, dir: &Path, name: &str) {
        let work = dir.join(store::WORK);
        if self.uses_attempt_dir() {
            self.cwd = work.join(name);
        }
        if self.stdin.is_some() {
            self.stdin = Some(work.join(format!("{name}.{}", store::STDIN)));
        }
        if let Some(context) = &mut self.context {
            context.dir = work.join(format!("{name}.{}", store::CONTEXT));
        }
    }

    /// Sets the user that the task runs as, and its environment variables. Blocking: reads the system's user database.
    fn become_user(&mut self, user: &str, supplementary_groups: bool) -> io::Result<()> {
        let Some(found) = users::resolve_identity(user)? else { return Ok(()) };
        if supplementary_groups {
            self.stage.supplementary_groups = users::groups(&found)?;
        }
        // Without these, the task would inherit the daemon's values.
        let [home, shell] = [&found.dir, &found.shell].map(|path| path.to_string_lossy().into_owned());
        let name = found.name;
        for (name, value) in [("HOME", home), ("USER", name.clone()), ("LOGNAME", name), ("SHELL", shell)] {
            if !self.env.iter().any(|(known, _)| known == name) {
                self.env.push((name.to_owned(), value));
            }
        }
        self.stage.identity = Some((found.uid.as_raw(), found.gid.as_raw()));
        Ok(())
    }
}
