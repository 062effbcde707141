//! The types that the fault tests in `tests/it` share with their application, `src/main.rs`.
//!
//! All processes of a test have the same working directory. It contains their [`journal`], and the files
//! through which the test controls their code.

pub mod journal;

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The file whose creation triggers the panic of [`Behavior::Panics`].
pub const PANIC_FILE: &str = "panic";
/// The file whose creation lets all code return.
pub const RELEASE_FILE: &str = "release";
/// The kind of the `Service`.
pub const SERVICE_KIND: &str = "faults.service";
/// The resource of the leader service in the journal.
pub const LEADER: &str = "leader";

/// The way in which application code runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Behavior {
    /// Returns after a short time.
    Finishes,
    /// Runs until it is cancelled, and then cleans up for a short time.
    Cooperates,
    /// Yields, but runs until its future is dropped.
    IgnoresCancellation,
    /// Blocks the thread that polls it.
    BlocksFuture,
    /// Waits for a `blocking` thread that ignores the cancellation.
    BlocksThread,
    /// Starts such a thread, and panics while it is running.
    Panics,
    /// Waits for a subprocess whose child ignores SIGTERM. Only for a handler.
    RunsSubprocess,
}

/// The payload of the handler and of the service. Their output is the number of the attempt.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Work {
    /// The lock of the task.
    pub lock: String,
    /// The behavior of the first attempt. Later attempts finish.
    pub behavior: Behavior,
}

impl taskd::worker::Kind for Work {
    const NAME: &str = "faults.handler";
    type Output = u32;
}

/// The application's only argument, as JSON.
#[derive(Debug, Serialize, Deserialize)]
pub struct Settings {
    /// The name of the process in the journal.
    pub name: String,
    /// Whether a hang terminates the process, instead of being logged.
    pub exits_on_hang: bool,
    /// The address of the proxy for each node's address.
    pub routes: BTreeMap<String, String>,
    /// The node's configuration file, or `None` for a standalone worker.
    pub config: Option<PathBuf>,
    /// The behavior of the node's leader service.
    pub leader: Behavior,
}
