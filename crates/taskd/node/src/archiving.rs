//! Chooses the node's archive, and connects it to the dispatcher, the runner and the audit log.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::time::Duration;

use archive::{Location, OutputSource, S3Settings};
use audit::Audit;
use client::net::{Peers, evict_if_silent};
use futures::future::BoxFuture;
use node_config::EffectiveArchive;
use proto::api::{ApiError, ApiErrorKind, Via};
use proto::archive::{ArchiveStatus, Backlog, Batch, BatchId, Gap, Identity, OutputBacklog, OutputPiece};
use proto::audit::AuditEntry;
use proto::hello::Service;
use proto::level::Feature;
use proto::{AttemptId, ClusterId, NodeId, TaskId};
use runner::OutputCalls as _;

use crate::config::{Config, Problem};
use crate::node_state::StateWatch;

/// The timeout for requesting the status of the leader's archive.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The location and the limits of the node's archive.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) location: Location,
    pub(crate) retention_bytes: u64,
    pub(crate) backlog_bytes: u64,
}

impl Settings {
    /// Returns the archive of a node, if it has one. Must be called before the embedded keeper starts, because keeper data without
    /// the default archive's directory marks an installation that has no archive.
    ///
    /// # Errors
    /// The configured location is malformed.
    pub(crate) fn choose(config: &Config, data_dir: &Path) -> Result<Option<Self>, Problem> {
        let is_eligible = node_config::is_eligible_for_default_archive(data_dir);
        let Some(effective) = EffectiveArchive::of(config, is_eligible) else { return Ok(None) };
        if let Some(directory) = effective.directory().filter(|_| effective.is_default)
            && let Err(error) = create_default(directory)
        {
            tracing::warn!(%error, path = %directory.display(), "cannot create the archive directory");
        }
        let archive = &config.archive;
        let s3 = S3Settings {
            endpoint: archive.endpoint.clone(),
            region: archive.region.clone(),
            credentials_file: archive.credentials_file.clone(),
            instance_credentials: archive.instance_credentials,
            ca_file: archive.ca_file.clone(),
        };
        let location =
            Location::parse(&effective.url, s3).map_err(|error| Problem::at("archive", error.to_string()))?;
        let EffectiveArchive { retention_bytes, backlog_bytes, .. } = effective;
        Ok(Some(Self { location, retention_bytes, backlog_bytes }))
    }
}

/// Creates the default archive's directory durably. Only the node's user can read it.
fn create_default(directory: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(directory) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| atomic_file::sync_parent(directory)),
    }
}

/// The components that supply the archive's data.
#[derive(Debug)]
pub(crate) struct Sources {
    pub(crate) node_state: StateWatch,
    pub(crate) audit: Audit,
    /// The logs that workers have sent to this node, also in earlier terms.
    pub(crate) logs: dispatcher::LiveOutput,
    pub(crate) node: NodeId,
    /// Connections that no other component uses, because they run on the archive's thread.
    pub(crate) peers: Peers,
}

impl Sources {
    fn dispatcher(&self) -> Result<dispatcher::Handle, ApiError> {
        let not_leading = || ApiError::new(ApiErrorKind::NoLeader, "this node is not the leader");
        self.node_state.dispatcher().ok_or_else(not_leading)
    }
}

impl archive::Sources for Sources {
    fn cluster(&self) -> Option<ClusterId> {
        self.node_state.view()?.cluster
    }

    fn is_available(&self, feature: Feature) -> bool {
        self.node_state.view().is_some_and(|view| feature.is_available_at(view.level))
    }

    fn archive_backlog(&self) -> BoxFuture<'_, Result<Backlog, ApiError>> {
        Box::pin(async { self.dispatcher()?.archive_backlog().await })
    }

    fn archive_batch(&self) -> BoxFuture<'_, Result<Option<Batch>, ApiError>> {
        Box::pin(async { self.dispatcher()?.archive_batch().await })
    }

    fn identify_archive(&self, identity: Identity) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move { self.dispatcher()?.identify_archive(identity).await })
    }

    fn leader_archive(&self) -> BoxFuture<'_, Option<ArchiveStatus>> {
        Box::pin(async {
            let view = self.node_state.view()?;
            let leader = view.leader.as_ref().filter(|leader| leader.serving && leader.node != self.node)?;
            let request = Box::pin(async {
                let client = self.peers.api(&leader.address).await.ok()?;
                client.status(tarpc::context::current(), Via::Peer).await.ok()?.ok()
            });
            let Ok(Some(status)) = tokio::time::timeout(LEADER_TIMEOUT, request).await else {
                evict_if_silent(&self.peers, Service::Api, &leader.address);
                return None;
            };
            Some(status.archive.map(|archive| *archive).unwrap_or_default())
        })
    }

    fn batch_archived(&self, batch: BatchId, rejected: Vec<TaskId>) -> BoxFuture<'_, Result<(), ApiError>> {
        Box::pin(async move { self.dispatcher()?.batch_archived(batch, rejected).await })
    }

    fn output_backlog(&self, source: OutputSource) -> BoxFuture<'_, Option<OutputBacklog>> {
        Box::pin(async move {
            match source {
                OutputSource::Runner => self.node_state.runner()?.output_backlog().await,
                OutputSource::Workers => Some(self.logs.backlog()),
            }
        })
    }

    fn unarchived_output(
        &self,
        source: OutputSource,
        bytes_max: usize,
    ) -> BoxFuture<'_, io::Result<Vec<OutputPiece>>> {
        Box::pin(async move {
            match (source, self.node_state.runner()) {
                (OutputSource::Runner, Some(runner)) => runner.unarchived_output(bytes_max).await,
                (OutputSource::Runner, None) => Ok(Vec::new()),
                (OutputSource::Workers, _) => Ok(self.logs.unarchived(bytes_max)),
            }
        })
    }

    fn output_archived(&self, source: OutputSource, ends: Vec<(AttemptId, u64, bool)>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            match (source, self.node_state.runner()) {
                (OutputSource::Runner, Some(runner)) => runner.output_archived(ends).await,
                (OutputSource::Runner, None) => {}
                (OutputSource::Workers, _) => self.logs.confirm(&ends),
            }
        })
    }

    fn take_output_gap(&self, source: OutputSource) -> BoxFuture<'_, Option<Gap>> {
        Box::pin(async move {
            match source {
                OutputSource::Runner => self.node_state.runner()?.take_output_gap().await,
                OutputSource::Workers => self.logs.take_gap(),
            }
        })
    }

    fn audit_after(
        &self,
        cursor: String,
        bytes_max: usize,
    ) -> BoxFuture<'_, io::Result<(Vec<AuditEntry>, String)>> {
        Box::pin(async move { self.audit.read_after(&cursor, bytes_max).await })
    }

    fn audit_between(&self, cursor: String, end: String) -> BoxFuture<'_, io::Result<Vec<AuditEntry>>> {
        Box::pin(async move { self.audit.read_between(&cursor, &end).await })
    }
}
