//! `taskd keeper`: runs the coordination service as a standalone process.

use std::path::Path;
use std::time::{Duration, Instant};

use clock::BootClock;
use keeper::server::{Failure as Died, Options, Server, StartError, StopError};
use node::config::{self, Log, LogFormat};
use node::telemetry;

use super::args::{KeeperArgs, Lines};
use super::failure::Failure;
use super::memory;
use super::signals::Signals;
use crate::exit::Exit;

/// The shutdown timeout, after which the process exits even if the shutdown is incomplete.
const STOP_WITHIN: Duration = Duration::from_secs(5);

/// Longest time between two signals that count as one request.
const SAME_REQUEST: Duration = Duration::from_millis(300);

pub(super) fn main(args: &KeeperArgs, release_memory: fn()) -> Result<Exit, Failure> {
    // Install the handlers first: until then, SIGTERM terminates the process without a message.
    let signals =
        Signals::listen().map_err(|error| died(&format!("cannot install signal handlers: {error}")))?;
    // The server has its own threads; this one only waits for it and for signals.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| died(&format!("cannot start the async runtime: {error}")))?;
    let format = match args.log_format {
        Lines::Human => LogFormat::Human,
        Lines::Json => LogFormat::Json,
    };
    let log = telemetry::install(&Log { format, level: args.log_level.clone() })
        .map_err(|error| Failure::new(Exit::Usage, format!("--log-level: {error}")))?;
    let done = runtime.block_on(memory::releasing(release_memory, run(args, signals)));
    log.flush();
    done
}

/// Runs the keeper, which is a server compatible with ZooKeeper, until a signal stops it or it fails.
async fn run(args: &KeeperArgs, mut signals: Signals) -> Result<Exit, Failure> {
    let data_dir = args.data_dir.clone().unwrap_or_else(|| config::data_dir().join("keeper"));
    reject_node_directory(&data_dir)?;
    if !args.listen.ip().is_loopback() && !args.insecure {
        let why = format!(
            "--listen: {} is reachable from other machines, and keeper traffic is not encrypted; \
             listen on 127.0.0.1, or use --insecure on a trusted network",
            args.listen
        );
        return Err(Failure::new(Exit::Usage, why));
    }
    let mut options = Options::new(data_dir, args.listen);
    options.private = args.private;
    options.core.tick = args.tick;
    options.connections_max = args.connections_max;
    let server = tokio::select! {
        started = Server::start(options, BootClock::shared(), rand::random()) => started.map_err(unstarted)?,
        // No write was acknowledged yet.
        _ = signals.next() => return Ok(Exit::Ok),
    };
    // The server itself logs its address, its lack of high availability, and the permitted users if it is private.
    if !args.private {
        tracing::warn!(
            "any local user can read and modify all tasks; use --private to restrict access to root \
             and the current user"
        );
    }
    if !args.listen.ip().is_loopback() {
        tracing::warn!(address = %server.address(), "listening on a non-loopback address without encryption");
    }
    tokio::select! {
        failure = server.failed() => return Err(ended(&failure)),
        name = signals.next() => tracing::info!(signal = name, "stopping"),
    }
    let stopped = tokio::select! {
        stopped = tokio::time::timeout(STOP_WITHIN, server.stop()) => stopped.unwrap_or(Err(StopError::TooSlow)),
        name = again(&mut signals) => {
            tracing::warn!(signal = name, "received a second stop signal; exiting immediately");
            return Ok(Exit::StopLate);
        }
    };
    match stopped {
        Ok(()) => Ok(Exit::Ok),
        Err(StopError::Ended(Died::Stopped)) => Ok(Exit::Ok),
        Err(StopError::Ended(failure)) => Err(ended(&failure)),
        Err(error) => Err(Failure::new(
            Exit::StopLate,
            format!("keeper shutdown failed: {}", text::with_causes(&error)),
        )),
    }
}

/// Waits for a second stop signal and returns its name. Ignores a signal that immediately follows the first one, because
/// `timeout` and terminals send each signal twice: to the process and to its group.
async fn again(signals: &mut Signals) -> &'static str {
    let first_signal = Instant::now();
    loop {
        let name = signals.next().await;
        if first_signal.elapsed() > SAME_REQUEST {
            return name;
        }
    }
}

/// Fails if `data_dir` belongs to a node with an embedded keeper. That keeper's data is in a subdirectory, so a keeper that used
/// `data_dir` itself would start with an empty state.
fn reject_node_directory(data_dir: &Path) -> Result<(), Failure> {
    let inside = data_dir.join("keeper");
    if !inside.is_dir() {
        return Ok(());
    }
    Err(died(&format!(
        "{} is a node data directory; to use the data of its embedded keeper, pass --data-dir {}",
        data_dir.display(),
        inside.display()
    )))
}

/// Converts a startup error to a message with a hint.
fn unstarted(error: StartError) -> Failure {
    match &error {
        StartError::Options(_) => Failure::new(Exit::Usage, text::with_causes(&error)),
        StartError::Listen { address, source } => died(&format!(
            "cannot listen on {address}: {source}; choose another --listen address, or stop the \
             process that is using it"
        )),
        StartError::Store(_) => died(&format!("{} (--data-dir)", text::with_causes(&error))),
        _ => died(&text::with_causes(&error)),
    }
}

/// Converts the failure of a running keeper to a message.
fn ended(failure: &Died) -> Failure {
    Failure::new(Exit::Died, format!("the keeper failed: {}", text::with_causes(failure)))
}

fn died(why: &str) -> Failure {
    Failure::new(Exit::Died, format!("cannot start the keeper: {why}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_doctor_recommends_the_space_that_the_keeper_needs() {
        for data_bytes in [0, 1 << 20, 1 << 30, u64::MAX] {
            assert_eq!(doctor::keeper_disk_bytes(data_bytes), keeper::store::disk_bytes_for(data_bytes));
        }
    }
}
