//! Reads and applies the cluster configuration. Any node with a session can read it, and can apply one that contains only virtual
//! IPs. Jobs, schedules, quotas and notification targets need the leader, which validates them, commits the revision, and
//! reconciles the cluster's state with it.
//!
//! Without a leader, the revision is still committed, because the virtual IPs of a broken cluster must remain changeable. The
//! next leader reconciles the rest.

use std::time::{Duration, Instant};

use cluster_config::ClusterConfig;
use config_store::error::{ReadError, StoreError};
use config_store::{ApplyError, ConfigStore};
use coord::LeaseTiming;
use proto::api::{ApiError, ApiErrorKind, CallKind, Via, call};
use proto::config::{ConfigChange, PresentWorkload};
use proto::vip::{Applied, ConfigEntry, ConfigText};
use tarpc::context::Context;
use vip::config::{Config, Moved};

use super::ApiServer;
use super::stores::{read_failed, store_failed};
use crate::settler::aside;

/// The warning for a revision that is committed, but that no leader has applied yet.
const PENDING: &str = "jobs, schedules, quotas and notification targets will be applied automatically when a \
     leader is elected. Until then, some or all of the previous ones remain in effect. Run taskd cluster status \
     to see why there is no leader, and taskd config diff FILE to see the pending changes";

/// The maximum number of changes in a response. Each can take more than 100 bytes, in addition to text quoted from the file.
const CHANGES_MAX: usize = 10_000;

/// The maximum length of each list of warnings, errors and pending changes in a response.
const NOTES_MAX: usize = 100;

impl ApiServer {
    pub(super) async fn config(&self, revision: Option<u64>) -> Result<ConfigText, ApiError> {
        let store = self.config_store()?;
        let Some(revision) = revision else {
            return store.config().await.map_err(|error| config_failed(&error));
        };
        store.config_at(revision).await.map_err(|error| read_failed(&error))?.ok_or_else(|| {
            ApiError::new(
                ApiErrorKind::NotFound,
                format!(
                    "revision {revision} not found; run taskd config history to list the retained revisions"
                ),
            )
        })
    }

    pub(super) async fn revisions(&self) -> Result<Vec<ConfigEntry>, ApiError> {
        self.config_store()?.config_history().await.map_err(|error| read_failed(&error))
    }

    /// Applies a configuration or, in a dry run, reports what it would change.
    pub(super) async fn change_config(
        &self,
        context: Context,
        via: Via,
        mut change: ConfigChange,
    ) -> Result<Applied, ApiError> {
        if via == Via::Client {
            (change.owner, change.by) = (self.caller.clone(), Some(self.options.node.clone()));
        }
        let new = self.parse(&change.text).await?;
        if let Some(feature) = new.service_feature {
            self.require_feature(&context, via, CallKind::Config, feature).await?;
        }
        let before = self.before(change.expected).await?;
        let old = self.parse(&before.text).await.unwrap_or_default();
        // A request with an outdated revision is rejected below.
        let needs_check = via == Via::Client && change.expected.is_none_or(|it| it == before.revision);
        let impact = if needs_check {
            Box::pin(self.check_impact(&old.services, &new.services, &change)).await?
        } else {
            Vec::new()
        };
        let mut applied = if new.workload.is_empty() && old.workload.is_empty() {
            self.change_here(&change, None).await?
        } else {
            self.change_with_workload(context, via, change, &new, &before).await?
        };
        applied.warnings.splice(..0, shortened(impact, NOTES_MAX));
        Ok(applied)
    }

    /// Has the leader apply a configuration, and commits it without a leader if there is none.
    async fn change_with_workload(
        &self,
        context: Context,
        via: Via,
        change: ConfigChange,
        new: &ClusterConfig,
        before: &ConfigText,
    ) -> Result<Applied, ApiError> {
        let feature = new.workload_feature();
        if !new.workload.is_empty()
            && let Some(view) = self.node_state.view().filter(|view| view.cluster.is_some())
        {
            feature.require(&view.levels())?;
        }
        if via == Via::Peer {
            return self.call_leader(context, via, call::config_change(change)).await;
        }
        // Reserve half of the time for the fallback, in case the leader is lost or there is none.
        let half = context.deadline.saturating_duration_since(Instant::now()) / 2;
        let mut first = context;
        first.deadline = Instant::now() + half;
        match self.call_leader(first, via, call::config_change(change.clone())).await {
            Err(error) if error.kind == ApiErrorKind::NoLeader => {
                // Older releases could not read the revision. A node that has not joined yet cannot determine whether any member
                // runs one.
                if !change.dry_run && !new.workload.is_empty() {
                    let joined = self.node_state.view().filter(|view| view.cluster.is_some());
                    feature.require(&joined.ok_or(error)?.levels())?;
                }
                self.change_here(&change, None).await
            }
            Err(error) if error.kind == ApiErrorKind::Unknown && !change.dry_run => {
                self.recover_lost_apply(context, change, before, error).await
            }
            result => result,
        }
    }

    /// Determines whether a lost leader committed the revision, and if so, has the next leader finish applying it.
    async fn recover_lost_apply(
        &self,
        context: Context,
        change: ConfigChange,
        before: &ConfigText,
        lost: ApiError,
    ) -> Result<Applied, ApiError> {
        let now = self.config_store()?.config().await.map_err(|_| lost.clone())?;
        if now.text != change.text || now.revision == before.revision {
            return Err(lost);
        }
        let expected = Some(now.revision);
        let finished = self
            .call_leader(
                context,
                Via::Client,
                call::config_change(ConfigChange { expected, ..change.clone() }),
            )
            .await;
        let (old, new) =
            (self.parse(&before.text).await.unwrap_or_default(), self.parse(&change.text).await?);
        let drift = drift(PresentWorkload::from(&old.workload), &new).await?;
        let changes = differences(&old, &new, drift);
        Ok(match finished {
            Ok(applied) => Applied { changes, ..applied },
            Err(_) => Applied {
                revision: now.revision,
                changes,
                warnings: Vec::new(),
                pending: Some(PENDING.to_owned()),
            },
        })
    }

    /// Applies a configuration on this node. `leader` is the local dispatcher, if this node leads and the old or new
    /// configuration has jobs, schedules, quotas or notification targets.
    pub(super) async fn change_here(
        &self,
        change: &ConfigChange,
        leader: Option<dispatcher::Handle>,
    ) -> Result<Applied, ApiError> {
        let ConfigChange { text, expected, dry_run, owner, by, force: _ } = change;
        let new = self.parse(text).await?;
        let verdict = vip::config::check(&new.services, self.timing());
        let mut errors = verdict.errors;
        let mut warnings = verdict.warnings;
        let before = self.before(*expected).await?;
        // The earlier configuration may come from another release and be only partly readable.
        let old = self.parse(&before.text).await.unwrap_or_default();
        let has_workload = !new.workload.is_empty() || !old.workload.is_empty();
        let present = match &leader {
            None => PresentWorkload::from(&old.workload),
            Some(leader) => {
                let examined = leader.examine(new.workload.clone()).await?;
                errors.extend(examined.rejections);
                warnings.extend(shortened(examined.notes, NOTES_MAX));
                examined.present
            }
        };
        if !errors.is_empty() {
            return Err(invalid(&shortened(errors, NOTES_MAX).join("\n")));
        }
        let drift = drift(present, &new).await?;
        let store = self.config_store()?;
        let apart = self.keeps_addresses_apart(&store, &new.services, *expected).await;
        if *dry_run {
            warnings.extend(apart.err().map(|error| error.message));
            let pending = (has_workload && leader.is_none()).then(|| {
                let revision = before.revision;
                format!(
                    "the cluster has no leader, so jobs, schedules, quotas and notification targets were \
                     compared only with the text \
                     of revision {revision}"
                )
            });
            let changes = differences(&old, &new, drift);
            return Ok(Applied { revision: before.revision, changes, warnings, pending });
        }
        let (by, at_ms) = (by.as_ref().unwrap_or(&self.options.node), self.options.clock.wall().0);
        let applied = store.apply(owner.as_deref(), text, apart?, by, at_ms).await;
        let applied = applied.map_err(|error| apply_failed(&error))?;
        let again = !drift.is_empty();
        let changes = differences(&old, &new, drift);
        if applied.now.revision != applied.before.revision {
            // Log only the number of changes, because they contain the arguments of commands.
            let (revision, changes) = (applied.now.revision, changes.len());
            tracing::info!(revision, changes, owner, "cluster configuration applied");
        }
        let pending = match leader {
            Some(_) => match self.options.reconciler.settle(again).await {
                Ok(problems) if problems.is_empty() => None,
                Ok(problems) => Some(format!(
                    "some changes could not be applied; the leader retries every few seconds:\n{}",
                    shortened(problems, NOTES_MAX).join("\n")
                )),
                Err(error) => Some(format!("{}; {PENDING}", error.message)),
            },
            None => has_workload.then(|| format!("the cluster has no leader; {PENDING}")),
        };
        Ok(Applied { revision: applied.now.revision, changes, warnings, pending })
    }

    async fn parse(&self, text: &str) -> Result<ClusterConfig, ApiError> {
        let (text, now_ms) = (text.to_owned(), self.options.clock.wall().0);
        let parsed = aside(move || cluster_config::parse(&text, now_ms)).await?;
        parsed.map_err(|errors| invalid(&errors.to_string()))
    }

    /// Returns the current configuration. An unreadable one counts as empty if `expected` is `None`.
    async fn before(&self, expected: Option<u64>) -> Result<ConfigText, ApiError> {
        match self.config_store()?.config().await {
            Err(ReadError::Garbage(_)) if expected.is_none() => {
                Ok(ConfigText { revision: 0, applied_ms: 0, by: None, text: String::new() })
            }
            found => found.map_err(|error| config_failed(&error)),
        }
    }

    /// Returns an error if `new` moves an address from one service to another too soon, while a node that has not seen the change
    /// may still have the address. Otherwise returns the revision that `new` may replace.
    async fn keeps_addresses_apart(
        &self,
        store: &ConfigStore,
        new: &Config,
        expected: Option<u64>,
    ) -> Result<Option<u64>, ApiError> {
        let now = match store.config().await {
            Ok(now) => now,
            // The unreadable configuration is about to be replaced.
            Err(ReadError::Garbage(_)) if expected.is_none() => return Ok(None),
            Err(error) => return Err(config_failed(&error)),
        };
        let timing = self.timing();
        let (wall_ms, mut ended_ms) = (self.options.clock.wall().0, None);
        let mut earlier = Some(now.clone());
        while let Some(text) = earlier {
            // Text that this release cannot read is compared as an empty configuration.
            let before = text.text.clone();
            let old = aside(move || vip::config::parse(&before)).await?.unwrap_or_default();
            let longest =
                old.services.values().map(|service| service.takeover_grace).max().unwrap_or_default();
            // A partitioned node retains an address until its lease, the grace period and the kernel's extra second have elapsed.
            let wait = timing.timeout + longest + Duration::from_secs(2);
            let passed =
                ended_ms.map_or(Duration::ZERO, |ended| Duration::from_millis(wall_ms.saturating_sub(ended)));
            if passed >= wait {
                break;
            }
            if let Some(Moved { address, from, to }) = vip::config::moved(&old, new).into_iter().next() {
                let left = (wait - passed).as_secs() + 1;
                return Err(ApiError::new(
                    ApiErrorKind::Conflict,
                    format!(
                        "cannot move {address} from service {from} to {to} in one step, because a \
                         node that has not received the change may still hold the address; nothing \
                         was changed. Apply the file without {address} in either service, wait {left} \
                         s, then apply it with {address} in {to}"
                    ),
                ));
            }
            ended_ms = Some(text.applied_ms);
            earlier = match text.revision {
                0 | 1 => None,
                revision => store.config_at(revision - 1).await.map_err(|error| config_failed(&error))?,
            };
        }
        Ok(Some(expected.unwrap_or(now.revision)))
    }

    /// Returns the timeout of this node's ZooKeeper session, and the timing of leases that depend on it.
    fn timing(&self) -> LeaseTiming {
        let coordination = &self.options.coordination;
        let timeout =
            self.node_state.view().map_or(coordination.session_timeout, |view| view.session_timeout);
        LeaseTiming::granted(timeout, coordination.session_timeout, coordination.margin(), coordination.tick)
    }
}

fn invalid(what: &str) -> ApiError {
    ApiError::new(ApiErrorKind::Invalid, format!("cannot apply the configuration:\n{what}"))
}

/// Returns the changes to jobs, schedules, quotas and notification targets, one per line.
async fn drift(present: PresentWorkload, new: &ClusterConfig) -> Result<Vec<String>, ApiError> {
    let workload = new.workload.clone();
    aside(move || cluster_config::diff(&present, &workload)).await
}

/// Returns all changes, one per line. Virtual IPs are compared between the two texts, and `drift` describes how the rest differs
/// from the cluster's current state.
fn differences(old: &ClusterConfig, new: &ClusterConfig, drift: Vec<String>) -> Vec<String> {
    let services = vip::config::diff(&old.services, &new.services);
    let services = services.iter().map(ToString::to_string);
    shortened(services.chain(drift).collect(), CHANGES_MAX)
}

/// Replaces the lines beyond `max` with their count, so that the response fits into a frame.
fn shortened(mut lines: Vec<String>, max: usize) -> Vec<String> {
    if let Some(more) = lines.len().checked_sub(max).filter(|more| *more > 0) {
        lines.truncate(max);
        lines.push(format!("… and {more} more"));
    }
    lines
}

fn apply_failed(error: &ApplyError) -> ApiError {
    match error {
        ApplyError::TooLarge { .. } => ApiError::new(ApiErrorKind::Invalid, error.to_string()),
        ApplyError::Conflict { .. } => ApiError::new(ApiErrorKind::Conflict, error.to_string()),
        ApplyError::Store(StoreError::Read(error)) => config_failed(error),
        ApplyError::Store(error) => store_failed(error),
    }
}

/// Converts a failure to read the current configuration into an API error. If the stored text is corrupt, the message explains
/// how to replace it.
fn config_failed(error: &ReadError) -> ApiError {
    let mut failed = read_failed(error);
    if matches!(error, ReadError::Garbage(_)) {
        failed
            .message
            .push_str("; to replace it with a valid configuration, run taskd config apply FILE --expect any");
    }
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_end_with_the_number_of_what_is_left_out() {
        let lines = |count: usize| (0..count).map(|n| n.to_string()).collect::<Vec<_>>();
        assert_eq!(shortened(lines(3), 3), lines(3));
        assert_eq!(shortened(lines(5), 3), ["0", "1", "2", "… and 2 more"]);
    }
}
