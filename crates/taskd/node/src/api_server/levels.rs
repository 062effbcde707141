//! The checks for feature levels on the receiving node.

use proto::api::{self, ApiError, ApiErrorKind, ApiRequest, CallKind, Since, Via};
use proto::level::Feature;
use proto::task::TaskSpec;
use tarpc::context::Context;

use super::ApiServer;

impl ApiServer {
    /// Checks that the leader or the cluster supports a request and its arguments, as its RPC declares.
    pub(super) async fn check_release(
        &self,
        context: &Context,
        kind: CallKind,
        request: &ApiRequest,
    ) -> Result<(), ApiError> {
        let via = api::via(request);
        match api::declaration(request).since {
            Since::Node(_) => {}
            Since::Leader(level, cannot) => self.leader_supports(level, cannot)?,
            Since::Cluster(feature) => self.require_feature(context, via, kind, feature).await?,
        }
        match api::feature(request) {
            Some(feature) => self.require_feature(context, via, kind, feature).await,
            None => Ok(()),
        }
    }

    /// Rejects tasks that use a feature that some node's release does not support. An older leader would silently drop an
    /// `on_failure` hook, and an older runner would reject a command with a memory limit for the whole task.
    pub(super) fn check_levels<'a>(
        &self,
        specs: impl IntoIterator<Item = &'a TaskSpec>,
    ) -> Result<(), ApiError> {
        // A node that has just started does not know the cluster's level yet. The leader checks it again.
        let Some(view) = self.node_state.view().filter(|view| view.cluster.is_some()) else { return Ok(()) };
        let require = |feature: Feature| feature.require(&view.levels());
        specs.into_iter().try_for_each(|spec| {
            if spec.rules().on_failure.is_some() {
                require(Feature::FailureHooks)?;
            }
            if dispatcher::requires_capabilities(spec) {
                require(Feature::Capabilities)?;
            }
            Ok(())
        })
    }

    /// Fails if the leader's release is below `level`. `cannot` names the operation for the error message,
    /// for example "report changes".
    pub(super) fn leader_supports(&self, level: u32, cannot: &str) -> Result<(), ApiError> {
        let Some(view) = self.node_state.view() else { return Ok(()) };
        let leader = view
            .leader
            .as_ref()
            .and_then(|leader| view.members.iter().find(|member| member.incarnation == leader.incarnation));
        match leader.filter(|leader| leader.level < level) {
            Some(leader) => Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!(
                    "leader {} runs release {}, which cannot {cannot}; upgrade it first",
                    leader.node, leader.version
                ),
            )),
            None => Ok(()),
        }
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
