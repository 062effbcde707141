//! `taskd db protect`: changes the ACLs of the cluster's data in ZooKeeper.

use std::time::{Duration, Instant};

use coord::Changed;
use quorum::ProtectError;
use serde_json::json;

use crate::args::{ProtectArgs, StoreArgs};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Output};
use crate::store::{Effect, on_store_with};

/// The interval between progress lines.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn main(store: &StoreArgs, args: &ProtectArgs) -> Result<Exit, Failure> {
    let effect = if args.open { Effect::Destructive } else { Effect::Ordinary };
    let Changed { seen, changed } = on_store_with(store, effect, async |link, options| {
        if options.auth.is_none() {
            let message = "ZooKeeper credentials are required; use --config FILE with a node configuration file \
                 that sets coordination.auth_file";
            return Err(Failure::new(Exit::Usage, message));
        }
        let mut last_report = Instant::now();
        let progress = |Changed { seen, changed }| {
            if last_report.elapsed() >= PROGRESS_INTERVAL && output::progress_is_seen() {
                output::eprint_line(&format!("checked {seen} znodes, changed {changed}"));
                last_report = Instant::now();
            }
        };
        let done = match args.open {
            true => quorum::unprotect(link, options, progress).await,
            false => quorum::protect(link, options, progress).await,
        };
        done.map_err(|error| failure(&error))
    })?;
    let structured = || json!({ "open": args.open, "seen": seen, "changed": changed });
    let text = || {
        let who = if args.open {
            "the cluster's data is open to every ZooKeeper client until you run taskd db protect"
        } else {
            "the cluster's data is restricted to clients with the nodes' credentials"
        };
        format!("{who} ({changed} znodes changed)")
    };
    Output::from(store.output).either(structured, text)?;
    Ok(Exit::Ok)
}

fn failure(error: &ProtectError) -> Failure {
    let exit = match error {
        ProtectError::Obstacle(_) => Exit::Failure,
        ProtectError::NoCluster(_) => Exit::NotFound,
        ProtectError::Access(_) | ProtectError::Record(_) => Exit::Unavailable,
    };
    Failure::new(exit, text::with_causes(error))
}
