//! The checks for feature levels on the receiving node.

use proto::api::{ApiError, ListFilter, Via};
use proto::level::Feature;
use tarpc::context::Context;

use super::ApiServer;
use super::forward::CallKind;

impl ApiServer {
    /// Rejects a filter that an older leader would ignore, and so apply a request to all tasks. `without_steps` and
    /// `unacknowledged` need no check: below level 3, they match every task.
    pub(super) async fn check_filter(
        &self,
        context: &Context,
        via: Via,
        kind: CallKind,
        filter: &ListFilter,
    ) -> Result<(), ApiError> {
        if filter.history {
            return self.require_feature(context, via, kind, Feature::Archive).await;
        }
        if filter.job.is_none() && filter.run.is_none() {
            return Ok(());
        }
        self.require_feature(context, via, kind, Feature::Jobs).await
    }

    /// Checks that the cluster has reached the level that a feature requires. An older leader would drop the new fields of a task,
    /// so a node that does not know the level yet first waits for a leader.
    pub(super) async fn require_feature(
        &self,
        context: &Context,
        via: Via,
        kind: CallKind,
        feature: Feature,
    ) -> Result<(), ApiError> {
        let known = || self.node_state.view().filter(|view| view.cluster.is_some());
        if known().is_none() {
            self.leader(context, via, kind).await?;
        }
        match known() {
            Some(view) if !feature.is_available_at(view.level) => feature.require(&view.levels()),
            _ => Ok(()),
        }
    }
}
