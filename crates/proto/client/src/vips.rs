//! Virtual IPs, and the cluster's configuration.

use std::time::Duration;

use proto::api::call;
use proto::config::ConfigChange;
use proto::vip::{Applied, ConfigEntry, ConfigText, ServiceName, VipOrder, VipPage, VipWhy};

use super::{CallError, Client, Repeat, TimeLimits};

/// The time allowed for a leader election, in addition to the usual call timeout.
const FAILOVER: Duration = Duration::from_secs(10);

impl Client {
    /// Returns the cluster's virtual IPs and their holders, as observed by one node.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn vips(&self) -> Result<VipPage, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::vips()).await
    }

    /// Explains why a virtual IP service is in its current state.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn vip_why(&self, service: &ServiceName) -> Result<VipWhy, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::vip_why(service.clone())).await
    }

    /// Executes a virtual IP command, such as moving a service, and returns a description of the result. Only drain and undrain
    /// commands are resent if the response is lost.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn vip_order(&self, order: VipOrder) -> Result<String, CallError> {
        let repeat = match order {
            VipOrder::Drain { .. } | VipOrder::Undrain { .. } => Repeat::Yes,
            VipOrder::Move { .. } | VipOrder::Release { .. } => Repeat::No,
        };
        self.call(TimeLimits::short(), repeat, call::vip_order(order)).await
    }

    /// Returns the given revision of the cluster configuration, or the current revision if `revision` is `None`.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn config(&self, revision: Option<u64>) -> Result<ConfigText, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::config_get(revision)).await
    }

    /// Lists the stored revisions of the cluster configuration, newest first.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn config_history(&self) -> Result<Vec<ConfigEntry>, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::config_history()).await
    }

    /// Replaces the cluster configuration or, in a dry run, reports what would change. `change.owner` and `change.by` are
    /// ignored.
    ///
    /// Only dry runs are resent if the response is lost. Applying the same text again is safe.
    ///
    /// # Errors
    /// Returns an error if the contacted node runs a release before 0.2.0. See [`CallError`] for other errors.
    pub async fn config_change(&self, change: ConfigChange) -> Result<Applied, CallError> {
        let repeat = if change.dry_run { Repeat::Yes } else { Repeat::No };
        // If the leader is lost meanwhile, the node waits for the next one.
        self.call(TimeLimits::poll(FAILOVER), repeat, call::config_change(change)).await
    }

    /// Replaces the cluster configuration with `text` if `expected` is still the current revision. The request is not resent if
    /// the response is lost; use [`config_history`](Self::config_history) to check whether it was applied.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn config_apply(&self, text: &str, expected: Option<u64>) -> Result<Applied, CallError> {
        self.call(TimeLimits::short(), Repeat::No, call::config_apply(text.to_owned(), expected)).await
    }
}
