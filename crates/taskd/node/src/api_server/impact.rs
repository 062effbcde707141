//! The effect of commands on the virtual IPs that are in use. Any node with a session evaluates it, even if it holds none itself.

use std::collections::BTreeMap;

use config_store::error::ReadError;
use ordered::CollectMap as _;
use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::config::ConfigChange;
use proto::level::Feature;
use proto::vip::{Drained, NodeReport};
use vip::config::Config;
use vip::impact::Fleet;

use super::ApiServer;
use super::members::no_response;
use super::stores::read_failed;
use crate::settler::aside;

/// The state of the virtual IPs, as read from the coordination service.
#[derive(Debug)]
pub(super) struct VipState {
    pub(super) config: Config,
    pub(super) reports: BTreeMap<NodeId, NodeReport>,
    pub(super) drained: BTreeMap<NodeId, Drained>,
}

impl VipState {
    pub(super) const fn fleet(&self) -> Fleet<'_> {
        Fleet { config: &self.config, reports: &self.reports, drained: &self.drained }
    }
}

impl ApiServer {
    /// Reads the current state of the virtual IPs.
    pub(super) async fn vip_state(&self) -> Result<VipState, ApiError> {
        let text = self.config(None).await?.text;
        let config = aside(move || vip::config::parse(&text)).await?.map_err(|errors| {
            ApiError::new(ApiErrorKind::Conflict, format!("cannot read the cluster configuration:\n{errors}"))
        })?;
        self.vip_state_under(config).await
    }

    /// Like [`vip_state`](Self::vip_state), for a configuration that has already been read.
    pub(super) async fn vip_state_under(&self, config: Config) -> Result<VipState, ApiError> {
        let store = self.vip_store()?;
        let reports = store.reports().await.map_err(|error| read_failed(&error))?;
        let reports =
            reports.into_iter().filter_map(|(node, report)| Some((node, report.ok()?))).collect_map();
        let drained = match store.drained().await {
            Err(ReadError::Garbage(_)) => BTreeMap::new(),
            drained => drained.map_err(|error| read_failed(&error))?,
        };
        Ok(VipState { config, reports, drained })
    }

    /// Returns the warnings about replacing the services `old` with `new`, as the live nodes evaluate them.
    ///
    /// # Errors
    /// A held service would have no eligible node, and `change` is neither forced nor a dry run.
    pub(super) async fn check_impact(
        &self,
        old: &Config,
        new: &Config,
        change: &ConfigChange,
    ) -> Result<Vec<String>, ApiError> {
        if old == new {
            return Ok(Vec::new());
        }
        let state = self.vip_state_under(old.clone()).await?;
        let (mut trials, mut unchecked) = (BTreeMap::new(), Vec::new());
        if state.fleet().needs_trials(new) {
            // A dry run is not audited, so it must not run programs.
            let run_scripts = !change.dry_run;
            let query = |address: String, context| async move {
                let client = self.options.peers.leader(&address).await.map_err(no_response)?;
                client.try_services(context, change.text.clone(), run_scripts).await.map_err(no_response)?
            };
            let (own, others) = tokio::join!(
                crate::vips::try_services(&self.node_state, change.text.clone(), run_scripts),
                self.query_others(Feature::ServiceTrials, |node| state.reports.contains_key(node), query)
            );
            let own =
                state.reports.contains_key(&self.options.node).then(|| (self.options.node.clone(), own));
            for (node, trial) in own.into_iter().chain(others) {
                match trial {
                    Ok(trial) => drop(trials.insert(node, trial)),
                    Err(why) => unchecked
                        .push(format!("the changed services were not checked on {node}, which {why}")),
                }
            }
        }
        let impact = state.fleet().impact(new, &trials);
        let outages = match (change.dry_run, change.force) {
            (false, false) if !impact.outages.is_empty() => {
                let message = format!(
                    "{}; no changes were made\nhint: correct the configuration, or repeat the command with --force",
                    impact.outages.join("; ")
                );
                return Err(ApiError::new(ApiErrorKind::Conflict, message));
            }
            (true, false) => {
                impact.outages.into_iter().map(|it| format!("{it}; applying this requires --force")).collect()
            }
            _ => impact.outages,
        };
        Ok([outages, impact.warnings, unchecked].concat())
    }
}
