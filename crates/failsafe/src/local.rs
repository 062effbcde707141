//! The node's identity and its copy of the roster, which must reach the ledger and the disk in the right order.

use std::time::Duration;

use clock::LogLimiter;
use promises::{Entry, Owner, Succession};
use proto::failsafe::Peers;
use proto::{ClusterId, NodeId};

use crate::file::{File, Stored};
use crate::handle::Handle;

/// The interval at which a lasting disk error is logged again.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The state that a node retains across restarts.
#[derive(Debug)]
pub(crate) struct Local {
    handle: Handle,
    file: File,
    identity: u32,
    /// The node's previous name, until its entry on the roster has the new one.
    pub(crate) former: Option<NodeId>,
    /// The copy of the roster that [`store`](Self::store) applies. Not set while the node makes no promises.
    pub(crate) copy: Option<(ClusterId, Peers)>,
    /// The longest promise that may be in force.
    promise: Duration,
    /// True if the file makes the next daemon wait for this daemon's promises.
    may_promise: bool,
    /// True after a reboot or a restore, until the disk has been compared with the node's entry on the roster.
    may_be_outdated: bool,
    warnings: LogLimiter,
}

impl Local {
    /// Reads the previous daemon's state, and binds the ledger to that daemon's promises. Waits for as long as the disk fails.
    pub(crate) async fn load(handle: &Handle) -> Self {
        let (options, mut warnings) = (handle.options(), LogLimiter::new(WARNING_INTERVAL));
        let report = |error: &std::io::Error| {
            if warnings.due(options.clock.now()).is_some() {
                tracing::warn!(%error, "cannot read roster.json; retrying");
            }
            let path = options.data_dir.join("roster.json");
            let mut published = handle.published();
            published.disk_error = Some(format!("this node cannot read {}: {error}", path.display()));
            published.is_unread = true;
        };
        let file = File::open(&options.data_dir, report).await;
        handle.published().is_unread = false;
        let stored = file.stored().cloned();
        let mut local = Self {
            handle: handle.clone(),
            file,
            identity: options.identity,
            former: None,
            copy: None,
            promise: Duration::ZERO,
            may_promise: false,
            may_be_outdated: false,
            warnings,
        };
        if let Some(stored) = stored {
            local.succeed(stored);
        }
        local
    }

    fn succeed(&mut self, stored: Stored) {
        if stored.promise_ms > 0 {
            self.assume_promises(Duration::from_millis(stored.promise_ms));
        }
        let mut ledger = self.handle.ledger().lock();
        // The virtual IP manager may have read the current revision already.
        if ledger.revision() == 0 {
            ledger.set_revision(stored.revision);
        }
        drop(ledger);

        let options = self.handle.options();
        let previous = previous_owner(&stored, &options.owner);
        let succession = options.owner.succession(&previous);
        // An embedded keeper is restored together with the file.
        let is_restored = self.file.was_altered() && !options.owner.has_keeper;
        let is_distrusted = succession == Succession::Rebooted || is_restored;
        match succession {
            Succession::Restarted | Succession::Rebooted => {
                (self.identity, self.former) = (stored.identity, stored.former);
                self.copy = stored.roster.filter(|_| options.is_enabled && !is_distrusted);
            }
            Succession::Renamed => {
                tracing::info!(from = %previous.node, "this node was renamed, and retains its place on the roster");
                (self.identity, self.former) = (stored.identity, stored.former.or(Some(previous.node)));
            }
            Succession::Copied => {
                tracing::warn!(
                    node = %previous.node,
                    address = previous.address,
                    "the data directory belonged to a node that may still be running; joining the roster as a new node"
                );
                return;
            }
        }
        if is_restored {
            tracing::warn!(
                "roster.json was changed by another program; making no promises until ZooKeeper confirms the roster"
            );
        }
        self.may_be_outdated = is_distrusted || stored.may_be_outdated;
        if is_distrusted && options.is_enabled {
            self.assume_promises(options.settings.fence);
        }
    }

    /// Binds this daemon to the promises that its entry allows, if the disk may predate the settings with which they were made.
    pub(crate) fn catch_up(&mut self, own: &Entry) {
        let longest = Duration::from_millis(own.promise_ms);
        let is_covered = self.handle.options().is_enabled && longest <= self.promise_max();
        if std::mem::take(&mut self.may_be_outdated) && !own.abstains && !is_covered {
            self.assume_promises(longest);
        }
    }

    pub(crate) const fn identity(&self) -> u32 {
        self.identity
    }

    /// Returns the longest time for which a promise of this node can last.
    pub(crate) fn promise_max(&self) -> Duration {
        self.promise.max(self.handle.options().settings.fence)
    }

    /// Returns the time until nothing depends on this node's promises.
    pub(crate) fn bound_for(&self) -> Duration {
        let now = self.handle.options().clock.now();
        self.handle.ledger().lock().bound_until().since(now)
    }

    /// Binds this daemon, and after [`store`](Self::store) the next one, as if it had just made promises of this duration.
    pub(crate) fn assume_promises(&mut self, longest: Duration) {
        let now = self.handle.options().clock.now();
        self.handle.ledger().lock().assume_promises(longest, now);
        self.promise = self.promise.max(longest);
    }

    /// Like [`assume_promises`](Self::assume_promises), for the attempts of a replaced cluster.
    pub(crate) fn assume_restore(&mut self) {
        let now = self.handle.options().clock.now();
        self.promise = self.promise_max();
        self.handle.ledger().lock().assume_restore(self.promise, now);
    }

    /// Passes the copy of the roster to the ledger and the file. Returns true if it is on disk.
    pub(crate) async fn store(&mut self) -> bool {
        self.may_promise &= self.copy.is_some();
        // Update the ledger first, so that it requires new nodes, or stops promising, before the file records that.
        self.handle.set_copy(self.copy.clone().filter(|_| self.may_promise));
        let settings = &self.handle.options().settings;
        let own = if self.copy.is_some() { settings.fence } else { Duration::ZERO };
        let bound_for = self.bound_for();
        let is_covered = bound_for.is_zero() || self.copy.is_some() && bound_for <= own + settings.drift;
        self.promise = if is_covered { own } else { own.max(self.promise) };

        let is_stored = self.write().await;
        if is_stored {
            self.may_promise = self.copy.is_some();
            self.handle.set_copy(self.copy.clone());
        }
        is_stored
    }

    /// Stops promising and writes the file for the next daemon, which waits only if a promise is in force. Returns true on success.
    pub(crate) async fn close(&mut self) -> bool {
        self.handle.set_copy(None);
        if self.bound_for().is_zero() {
            self.promise = Duration::ZERO;
        }
        self.write().await
    }

    async fn write(&mut self) -> bool {
        let options = self.handle.options();
        let content = Stored {
            identity: self.identity,
            roster: self.copy.clone(),
            promise_ms: proto::millis(self.promise),
            revision: self.handle.ledger().lock().revision(),
            owner: Some(options.owner.clone()),
            former: self.former.clone(),
            may_be_outdated: self.may_be_outdated,
        };
        let error = self.file.write(content).await.err();
        self.handle.published().disk_error =
            error.as_ref().map(|error| format!("this node cannot store the roster: {error}"));
        if let Some(error) = &error
            && self.warnings.due(options.clock.now()).is_some()
        {
            tracing::warn!("cannot store the roster for failsafe mode: {error}");
        }
        error.is_none()
    }
}

/// Returns the daemon that wrote the file. For a file of release 0.3, that follows from its copy of the roster, if it has one.
fn previous_owner(stored: &Stored, current: &Owner) -> Owner {
    let listed = || {
        let own = stored.roster.as_ref()?.1.iter().filter(|(_, peer)| peer.identity == stored.identity);
        let (node, peer) = own.max_by_key(|(node, _)| **node == current.node)?;
        Some(Owner {
            node: node.clone(),
            address: peer.address.clone(),
            lock: None,
            machine: [].into(),
            has_keeper: false,
        })
    };
    stored.owner.clone().or_else(listed).unwrap_or_else(|| current.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_of_a_file_of_release_3_follows_from_its_copy() {
        let owner = |node: &str, address: &str| Owner {
            node: node.parse().unwrap(),
            address: address.to_owned(),
            lock: None,
            machine: [].into(),
            has_keeper: false,
        };
        let peers = serde_json::json!({ "n1": { "address": "a", "identity": 7 }, "n2": { "address": "b", "identity": 8 } });
        let file =
            serde_json::json!({ "identity": 7, "roster": [ClusterId::from_u128(1), peers], "promise_ms": 0 });
        let stored: Stored = serde_json::from_value(file).unwrap();
        assert_eq!(previous_owner(&stored, &owner("n2", "c")), owner("n1", "a"));
        assert_eq!(previous_owner(&Stored { roster: None, ..stored }, &owner("n2", "c")), owner("n2", "c"));
    }
}
