//! The checks for feature levels on the receiving node.

use proto::api::{ApiError, ListFilter, Via};
use proto::level;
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
            return self.require_third_level(context, via, kind, level::HISTORY_ARE).await;
        }
        if filter.job.is_none() && filter.run.is_none() {
            return Ok(());
        }
        self.require_third_level(context, via, kind, level::JOBS_ARE).await
    }

    /// Checks that the cluster has reached feature level 3, which the feature `what` requires.
    pub(super) async fn require_third_level(
        &self,
        context: &Context,
        via: Via,
        kind: CallKind,
        what: &str,
    ) -> Result<(), ApiError> {
        self.require_level(context, via, kind, (level::THIRD, what)).await
    }

    /// Checks that the cluster has reached the level that a feature requires. An older leader would drop the new fields of a task,
    /// so a node that does not know the level yet first waits for a leader.
    pub(super) async fn require_level(
        &self,
        context: &Context,
        via: Via,
        kind: CallKind,
        (level, what): (u32, &str),
    ) -> Result<(), ApiError> {
        let known = || self.node_state.view().filter(|view| view.cluster.is_some());
        if known().is_none() {
            self.leader(context, via, kind).await?;
        }
        match known() {
            Some(view) if view.level < level => view.levels().require(level, what),
            _ => Ok(()),
        }
    }
}
