//! `taskd serve`: runs a node, and handles what the library leaves to the binary: logging, signals and the exit code.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use failpoints::Failpoints;
use node::config::{self, Access, Config, ConfigError, Flags, HTTP_PORT, Http, OnStop};
use node::{HangPolicy, Node, Reloaded, Reloader, StartError, StopCause, StopReport, Wedge, telemetry};
use node_config::Accepted;
use tokio::runtime::Runtime;
use vip::guard::GuardProgram;

use super::applied::Recorder;
use super::args::ServeArgs;
use super::failure::Failure;
use super::memory;
use super::output;
use super::reload::Waiters;
use super::service_manager::ServiceManager;
use super::signals::{Hangup, Signals};
use super::welcome::Welcome;
use crate::exit::Exit;

/// The number of runtime threads. It is small because the work is mostly I/O-bound.
const WORKERS: usize = 2;

/// Number of tasks that a busy thread runs before it checks sockets and timers, which carry the leases and heartbeats.
const EVENT_INTERVAL: u32 = 15;

/// Longest wait for blocking calls that still run on the runtime's threads after the node has stopped.
const LEFTOVERS_WITHIN: Duration = Duration::from_millis(100);

/// Reads the configuration. Blocking.
type Load = Arc<dyn Fn() -> Result<Config, ConfigError> + Send + Sync>;

fn build_runtime() -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(WORKERS)
        .event_interval(EVENT_INTERVAL)
        .thread_name("taskd")
        .enable_all()
        .build()
}

fn died(error: anyhow::Error) -> Failure {
    Failure::new(Exit::Died, format!("cannot start the node: {error:#}"))
}

pub(super) fn main(args: &ServeArgs, release_memory: fn()) -> Result<Exit, Failure> {
    let hangup = Hangup::listen().map_err(|error| died(error.into()))?;
    let waiters = Waiters::listen();
    // The kernel discards the signals for which PID 1 has no handler.
    let early = (std::process::id() == 1).then(Signals::listen);
    let flags = Flags {
        node_id: args.node_id.clone(),
        listen: args.listen.clone(),
        coordination: args.coordination.clone(),
        embedded: args.embedded,
        data_dir: args.data_dir.clone(),
        allow_exec: args.allow_exec,
        on_stop: args.on_stop.clone(),
    };
    let unusable = |message: String| Failure::new(Exit::Config, message);
    let recorder = Recorder::new(args.config.as_deref());
    let (file, exec_user) = (args.config.clone(), args.exec_user_default.clone());
    let read = move || config::load_for(file.as_deref(), &flags, exec_user.as_deref());
    let config = read().map_err(|error| unusable(error.to_string()))?;
    let open = access(args, &config);
    // A reload applies the same overrides as startup.
    let overrides = args.clone();
    let load: Load = Arc::new(move || {
        read().map(|mut config| {
            if overrides.open {
                config.access.file = None;
            }
            config.access.open = open.or(config.access.open);
            config.http = http(&overrides, config.http);
            config
        })
    });
    let config = load().map_err(|error| unusable(error.to_string()))?;
    if args.print_config {
        let text = toml::to_string(&config).map_err(|error| unusable(error.to_string()))?;
        output::line(text.trim_end())?;
        return Ok(Exit::Ok);
    }
    let failpoints = Failpoints::from_env().map_err(|error| unusable(error.to_string()))?;
    let welcome = Welcome::of(&config, args.config.as_deref());
    let settings = if welcome.is_some() { Welcome::log() } else { config.log.clone() };
    // Until here, there is nothing to clean up. Without a handler, SIGTERM also ends a blocked read.
    let signals = early.unwrap_or_else(Signals::listen).map_err(|error| died(error.into()))?;
    let runtime = build_runtime().map_err(|error| died(error.into()))?;
    let log = telemetry::install(&settings).map_err(unusable)?;
    let node = run(config, failpoints, (signals, hangup, waiters), load, &recorder, &log, welcome);
    let done = runtime.block_on(memory::releasing(release_memory, node));
    log.flush();
    runtime.shutdown_timeout(LEFTOVERS_WITHIN);
    done
}

/// Returns the override for `access.open`, which decides whether every client may use a node without access rules. A new node
/// that is configured only by flags is private. Existing installations are not affected.
fn access(args: &ServeArgs, config: &Config) -> Option<bool> {
    if args.open {
        return Some(true);
    }
    let only_flags = args.config.is_none() && config.access == Access::default();
    (only_flags && is_unused(&config.node.data_dir)).then_some(false)
}

/// Returns true if no node has used a data directory. A new file system has `lost+found`, and a restore adds
/// the keeper's data and the previous archive.
pub(crate) fn is_unused(data_dir: &std::path::Path) -> bool {
    let mut files = std::fs::read_dir(data_dir).into_iter().flatten().flatten();
    files.all(|file| ["lost+found", "keeper", "archive"].iter().any(|name| file.file_name() == *name))
}

/// Returns the HTTP settings. A node that is configured only by flags and runs commands uses the default port if it is free,
/// because such a node is usually a trial and the only one on its machine.
fn http(args: &ServeArgs, configured: Http) -> Http {
    match &args.http {
        Some(off) if off.eq_ignore_ascii_case("off") => Http { listen: None, ..configured },
        Some(address) => Http { listen: Some(address.clone()), ..configured },
        None if args.config.is_none() && args.allow_exec && configured.listen.is_none() => {
            Http { listen: Some(format!("127.0.0.1:{HTTP_PORT}")), optional: true, ..configured }
        }
        None => configured,
    }
}

/// Runs a node until a signal stops it or it fails.
async fn run(
    config: Config,
    failpoints: Failpoints,
    (mut signals, hangup, waiters): (Signals, Hangup, Waiters),
    load: Load,
    recorder: &Recorder,
    log: &telemetry::Queue,
    welcome: Option<Welcome>,
) -> Result<Exit, Failure> {
    let manager = ServiceManager::of_this_process().map_err(|error| died(error.into()))?;
    let on_hang = Arc::new(EndProcess { log: log.clone(), manager: manager.clone() });
    let stop_within = stop_within(&config);
    let data_dir = config.node.data_dir.clone();
    if !failpoints.is_idle() {
        tracing::warn!(?failpoints, "FAULT INJECTION IS ENABLED: this test build will fail deliberately");
    }
    let program = std::env::current_exe().map_err(|error| died(error.into()))?;
    let shim = node::raise_open_files(program.clone());
    let guard = GuardProgram { program, args: vec!["vip-guard".to_owned()] };
    let builder =
        Node::builder(config).on_hang(on_hang).shim(shim).vip_guard(guard).log(log).failpoints(failpoints);
    let node = node::exits_after_stop(builder).start().await.map_err(|error| {
        let exit = if matches!(error, StartError::Config(_)) { Exit::Config } else { Exit::Died };
        died(error.into()).ending(exit)
    })?;
    // The node is ready once it accepts requests. Readiness must not depend on the cluster's status, or the service manager would
    // terminate the node during a coordination outage.
    manager.ready();
    if let Some(welcome) = welcome {
        log.line(&welcome.message(node.address(), node::web_url(&node)));
    }
    let stop = node.stop_requester();
    let mut reloads = pin!(reload_on_hangup(hangup, waiters, node.reloader(), load, recorder));
    let mut summaries = node.summaries();
    let mut show_status = pin!(async {
        while manager.listens() {
            manager.status(&summaries.next().await);
        }
        std::future::pending::<()>().await;
    });
    let mut record = pin!(recorder.run(&data_dir));
    let mut joined = pin!(node.join());
    let mut stop_requested = false;
    let report = loop {
        tokio::select! {
            report = &mut joined => break report,
            name = signals.next() => {
                tracing::info!(signal = name, "stopping");
                manager.stopping(stop_within);
                // On Ctrl-C or a second signal, terminate the running tasks immediately.
                if name == "SIGINT" || std::mem::replace(&mut stop_requested, true) {
                    stop.request_as(OnStop::Kill);
                } else {
                    stop.request();
                }
            }
            never = &mut reloads => match never {},
            never = &mut record => match never {},
            () = &mut show_status => {}
        }
    };
    Ok(exit_of(&report, log, &manager))
}

/// Returns the maximum duration of a shutdown by signal, with a margin for the process to exit.
fn stop_within(config: &Config) -> Duration {
    let drains = config.tasks.on_stop == OnStop::Drain;
    let drain = if drains { config.tasks.drain_deadline } else { Duration::ZERO };
    drain + config.stop.deadline * 2
}

/// Reloads the configuration after each SIGHUP. A blocked disk does not delay the caller's handling of other signals.
async fn reload_on_hangup(
    mut hangup: Hangup,
    waiters: Waiters,
    reloader: Reloader,
    load: Load,
    recorder: &Recorder,
) -> Infallible {
    let recorder = recorder.clone();
    let reload_once = Arc::new(move || waiters.report(|| recorder.reload(|| reload(&reloader, load()))));
    loop {
        hangup.next().await;
        let reload_once = Arc::clone(&reload_once);
        if let Err(error) = lifecycle::spawn_blocking(move || reload_once()).await {
            tracing::error!("SIGHUP: reload failed: {error}");
        }
    }
}

/// Applies the changed configuration file to the running node, and logs each change. Warns about changes that need a restart.
/// Returns what the node has accepted, or `None` if the file could not be loaded.
fn reload(reloader: &Reloader, loaded: Result<Config, ConfigError>) -> Option<Accepted> {
    let config = match loaded {
        Ok(config) => config,
        Err(error) => {
            tracing::error!("SIGHUP: reload failed, keeping the current configuration: {error}");
            return None;
        }
    };
    let (Reloaded { now, at_next_start }, accepted) = node::reload_reporting(reloader, &config);
    if now.is_empty() && at_next_start.is_empty() {
        tracing::info!("SIGHUP: configuration unchanged");
    }
    for line in now {
        tracing::info!("SIGHUP: {line}");
    }
    for line in at_next_start {
        tracing::warn!("SIGHUP: restart required to apply: {line}");
    }
    Some(accepted)
}

fn exit_of(report: &StopReport, log: &telemetry::Queue, manager: &ServiceManager) -> Exit {
    let failed = |exit, how: String| {
        // Write through the log queue, because stderr may be a blocked pipe and the watchdog has stopped.
        log.line(&format!("taskd: {how}"));
        (exit, how)
    };
    let (exit, how) = match &report.cause {
        StopCause::Failed(why) => failed(Exit::Died, format!("the node failed: {why}")),
        StopCause::Refused(why) => failed(Exit::Config, format!("the node cannot join the cluster: {why}")),
        StopCause::Requested if report.abandoned.is_empty() => (Exit::Ok, "stopped".to_owned()),
        StopCause::Requested => {
            (Exit::StopLate, "stopped, but some components did not shut down in time".to_owned())
        }
    };
    manager.ended(&how);
    exit
}

/// Flushes the log and terminates the process when the node hangs. Also forwards the node's heartbeats to the service manager.
#[derive(Debug)]
struct EndProcess {
    log: telemetry::Queue,
    manager: ServiceManager,
}

impl HangPolicy for EndProcess {
    #[expect(clippy::disallowed_methods, reason = "a node that hangs can only be ended with its process")]
    fn abandon(&self, wedge: &Wedge) {
        tracing::error!(%wedge, "terminating the process");
        self.log.flush();
        self.manager.ended(&format!("terminated by the watchdog: {wedge}"));
        let exit = match wedge {
            Wedge::Component { .. } | Wedge::Loop { .. } | Wedge::Overrun { .. } => Exit::Wedged,
            Wedge::Stop { .. } => Exit::StopLate,
        };
        std::process::exit(exit.code().into())
    }

    fn alive(&self) {
        self.manager.alive();
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_restored_data_directory_counts_as_unused() {
        let dir = tempfile::tempdir().unwrap();
        for (name, expected) in [("keeper", true), ("archive", true), ("runner", false)] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            assert_eq!(super::is_unused(dir.path()), expected, "{name}");
        }
    }
}
