//! Keeps the record of the applied configuration in the data directory up to date, for `taskd doctor`.

use std::convert::Infallible;
use std::path::Path;

use node_config::{Accepted, Applied};
use tokio::sync::watch;

/// Tracks the settings that the node has applied from its configuration file, if it has one.
#[derive(Clone, Debug)]
pub(super) struct Recorder(watch::Sender<Option<Applied>>);

impl Recorder {
    /// Reads `file`. Call this before the configuration is loaded, so that a concurrent edit counts as not applied.
    pub(super) fn new(file: Option<&Path>) -> Self {
        Self(watch::Sender::new(file.and_then(Applied::of)))
    }

    /// Runs `reload` and records the changes that it accepted. `reload` returns `None` if the file could not be loaded.
    /// Returns true if nothing was rejected. Blocking.
    pub(super) fn reload(&self, reload: impl FnOnce() -> Option<Accepted>) -> bool {
        let file = self.0.borrow().as_ref().map(|applied| applied.file.clone());
        let current = file.and_then(|file| Applied::of(&file));
        let Some(accepted) = reload() else { return false };
        self.0.send_modify(|applied| {
            if let (Some(applied), Some(current)) = (applied, &current) {
                applied.reload(current, accepted);
            }
        });
        accepted.access && accepted.encryption
    }

    /// Writes the record now and after each reload. A blocked disk does not delay the caller's handling of signals.
    pub(super) async fn run(&self, data_dir: &Path) -> Infallible {
        let mut updates = self.0.subscribe();
        loop {
            let applied = updates.borrow_and_update().clone();
            if let Some(applied) = applied {
                let dir = data_dir.to_owned();
                if let Ok(Err(error)) = lifecycle::spawn_blocking(move || applied.save(&dir)).await {
                    tracing::info!(%error, "cannot record the applied configuration for taskd doctor");
                }
            }
            // `self` holds the sender, so this cannot fail.
            let _ = updates.changed().await;
        }
    }
}
