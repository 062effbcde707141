//! The options of each component, derived from the node's configuration.

use std::path::absolute;
use std::sync::Arc;

use client::net::Peers;
use lifecycle::StallDetector;
use proto::schedule::ScheduleSpec;
use rand::RngExt;
use tokio::sync::watch;

use super::Resources;
use crate::config::PidNamespace;
use crate::guard::Mode;
use crate::links::ToLeader;
use crate::node_state::StateWatch;
use crate::progress::Heartbeats;
use crate::promising::{self, ToRoster};
use crate::supervisor::follow::MembershipFeed;
use crate::value_sources::{PROBE_TIMEOUT, ValueSources};
use crate::{archiving, vips};

/// Largest payload that is stored inside of the task log, in bytes. Larger payloads are stored separately, which schedules cannot
/// do.
const PAYLOAD_INLINE_MAX: usize = ScheduleSpec::PAYLOAD_BYTES_MAX;

impl Resources {
    pub(super) fn keeper_options(&self) -> Option<keeper::server::Options> {
        let coordination = &self.config.coordination;
        coordination.embedded.then(|| {
            let data_dir = self.data_dir.path().join("keeper");
            let mut options = keeper::server::Options::new(data_dir, coordination.embedded_listen);
            options.core.tick = coordination.tick;
            // Read access to the tasks in ZooKeeper would bypass the access rules of the API.
            options.private = *self.gate.mode() != Mode::Open;
            options
        })
    }

    pub(super) fn archive_options(
        &self,
        node_state: &StateWatch,
        heartbeats: &Heartbeats,
        rng_seed: u64,
    ) -> Option<archive::Options> {
        let settings = self.archive.as_ref()?;
        Some(archive::Options {
            node: self.config.node.id.clone(),
            location: settings.location.clone(),
            data_dir: self.data_dir.path().to_owned(),
            retention_age: self.config.archive.retention_age,
            retention_bytes: settings.retention_bytes,
            flush_interval: self.config.archive.flush_interval,
            sources: Arc::new(archiving::Sources {
                node_state: node_state.clone(),
                audit: self.audit.audit(),
                logs: self.live_output.clone(),
                node: self.config.node.id.clone(),
                peers: Peers::new(
                    self.encryption.network(),
                    self.net_identity.clone(),
                    archiving::LEADER_TIMEOUT,
                ),
            }),
            value_sources: Arc::new(ValueSources {
                node_state: node_state.clone(),
                incarnation: self.incarnation,
                peers: Peers::new(self.encryption.network(), self.net_identity.clone(), PROBE_TIMEOUT),
            }),
            clock: Arc::clone(&self.clock),
            rng_seed,
            metrics: self.counters.archive.clone(),
            heartbeat: heartbeats.archive.clone()?,
            failpoints: self.failpoints.clone(),
        })
    }

    pub(super) fn failsafe_options(
        &self,
        peers: Peers,
        heartbeats: &Heartbeats,
        identity: u32,
    ) -> failsafe::Options {
        failsafe::Options {
            settings: promising::settings(&self.config, self.incarnation),
            owner: self.owner.clone(),
            is_enabled: self.config.coordination.failsafe,
            data_dir: self.data_dir.path().to_owned(),
            identity,
            layout: coord::Layout::of(&self.coord_options(&self.stalls.quorum)),
            decode_revision: self.vips.is_none().then_some(config_store::decode_revision),
            transport: Arc::new(ToRoster(peers)),
            clock: Arc::clone(&self.clock),
            stalls: self.stalls.failsafe.clone(),
            heartbeat: heartbeats.failsafe.clone(),
            failpoints: self.failpoints.clone(),
        }
    }

    pub(super) fn runner_options(&self, leader: ToLeader, failsafe: &failsafe::Handle) -> runner::Options {
        let tasks = &self.config.tasks;
        runner::Options {
            slots: self.config.node.slots(),
            labels: node_config::all_labels(&self.config.node),
            output_bytes_max: tasks.output_bytes_max,
            workspace_retention_bytes: tasks.workspace_retention_bytes,
            retention: runner::Retention {
                attempts_max: tasks.output_retention_count,
                bytes_max: tasks.output_retention_bytes,
                age_max: tasks.output_retention_age,
            },
            archives_output: self.archive.is_some(),
            kill_grace: tasks.kill_grace,
            heartbeat: tasks.heartbeat,
            pid_namespace: match self.config.exec.pid_namespace {
                PidNamespace::Auto => runner::PidNamespace::Auto,
                PidNamespace::Never => runner::PidNamespace::Never,
            },
            machine_processes: self.config.exec.machine_processes,
            user: self.config.exec.user.clone(),
            supplementary_groups: self.config.exec.supplementary_groups,
            withheld_variables: node_config::withheld_variables(&self.config),
            // Make the path absolute, because shims have a different working directory.
            secrets: self
                .config
                .exec
                .secrets
                .as_ref()
                .map(|dir| absolute(dir).unwrap_or_else(|_| dir.clone())),
            seed: Some(rand::rng().random()),
            exit_policy: Some(self.exit_policy.clone()),
            failsafe: Some(failsafe.access()),
            pulse: self.stalls.runner.clone(),
            drill: self.failpoints.clone(),
            metrics: self.counters.runner.clone(),
            ..runner::Options::new(
                self.config.node.id.clone(),
                self.config.node.address(),
                self.incarnation,
                self.data_dir.machine_id().to_owned(),
                self.data_dir.path().to_owned(),
                self.services.clone(),
                self.shim.clone(),
                Arc::clone(&self.clock),
                Arc::new(leader),
            )
        }
    }

    pub(super) fn vip_options(&self, rng_seed: u64, failsafe: &failsafe::Handle) -> Option<vip::Options> {
        let machine = self.vips.as_ref()?;
        let config = &self.config.vip;
        Some(vip::Options {
            node: self.config.node.id.clone(),
            incarnation: self.incarnation,
            data_dir: self.data_dir.path().to_owned(),
            backend: Arc::clone(&machine.backend),
            why_dry: machine.why_dry.clone(),
            announcer: Arc::clone(&machine.announcer),
            facts: vips::facts(&self.config),
            probe: vip::announce::ProbePolicy { count: config.probe_count, interval: config.probe_interval },
            announce: vip::AnnouncePolicy {
                refresh: config.announce_refresh,
                jitter: config.announce_refresh / 10,
                ..vip::AnnouncePolicy::default()
            },
            clock: Arc::clone(&self.clock),
            rng_seed,
            failsafe: Some(failsafe.access()),
            pulse: self.stalls.vip.clone(),
            drill: self.failpoints.clone(),
            guard: machine.guard.clone(),
            script_user: self.config.exec.user.clone(),
            withheld_variables: node_config::withheld_variables(&self.config),
            metrics: self.counters.vip.clone(),
        })
    }

    pub(super) fn marks(&self) -> Arc<quorum::Marks> {
        let tasks = &self.config.tasks;
        // Only a restarting node and its leader know of an extension, and both may be absent after a rollback.
        let fence = tasks.fence_after + tasks.restart_extension;
        Arc::new(quorum::Marks::new(self.data_dir.path().join("mark"), fence, tasks.drift))
    }

    pub(super) fn quorum_options(&self, rng_seed: u64, vips_gone: watch::Receiver<bool>) -> quorum::Options {
        let election = &self.config.election;
        let identity_file = self.data_dir.path().join("identity.json");
        quorum::Options {
            labels: node_config::all_labels(&self.config.node),
            version: client::net::VERSION.to_owned(),
            eligible: self.config.node.eligible,
            eligible_max: election.eligible_max,
            claim_grace: election.claim_grace,
            serve_deadline: election.serve_deadline,
            hold_down: quorum::HoldDown { first: election.hold_down, max: election.hold_down_max },
            clock_offset_max: self.config.tasks.clock_offset_max,
            join_deadline: self.config.coordination.join_deadline,
            tls: self.encryption.state(),
            vips_gone,
            stalls: self.stalls.quorum.clone(),
            ..quorum::Options::new(
                self.config.node.id.clone(),
                self.config.node.address(),
                self.incarnation,
                self.coord_options(&self.stalls.quorum),
                Arc::clone(&self.clock),
                rng_seed,
                Arc::new(quorum::FileIdentity::new(identity_file)),
                Arc::clone(&self.runtime),
            )
        }
    }

    pub(super) fn dispatcher_options(
        &self,
        rng_seed: u64,
        membership: &MembershipFeed,
        failsafe: &failsafe::Handle,
        verified_clock: clock::VerifiedSetting,
    ) -> dispatcher::Options {
        let tasks = &self.config.tasks;
        let config = dispatcher::Config {
            node: self.config.node.id.clone(),
            fence_after: tasks.fence_after,
            disconnect_tolerance_max: tasks.disconnect_tolerance_max,
            ledger: Some(failsafe.ledger().clone()),
            drift: tasks.drift,
            heartbeat: tasks.heartbeat,
            retention: dispatcher::Retention {
                count: tasks.retention_count,
                age: tasks.retention_age,
                // The other half is reserved for unfinished tasks.
                bytes: tasks.retention_bytes.min(tasks.log_bytes_budget / 2),
                failed_count: tasks.failed_retention_count,
                failed_age: tasks.failed_retention_age,
                schedule_count: tasks.schedule_retention_count,
                idempotency_age: tasks.idempotency_retention,
                idempotency_count: tasks.idempotency_count,
                state_count: tasks.state_retention_count,
                state_age: tasks.state_retention_age,
            },
            archive_backlog_bytes: self.archive.as_ref().map(|archive| archive.backlog_bytes),
            values: self.archive.is_some().then_some(dispatcher::ValueLimits {
                bytes_max: self.config.archive.values_bytes,
                retention_age: self.config.archive.retention_age,
            }),
            queue_tasks_max: tasks.queue_tasks_max,
            priority_ageing: tasks.priority_ageing,
            priority_overtakes_max: tasks.priority_overtakes_max,
            on_failure: dispatcher::OnFailure {
                command: tasks.on_failure.clone().filter(|command| !command.is_empty()),
                retries: tasks.on_failure_retries,
            },
            levels: membership.levels(),
            absent: membership.absent(),
            output: self.live_output.clone(),
            guards_reboots: !self.config.coordination.embedded,
            verified_clock,
            payload_inline_max: PAYLOAD_INLINE_MAX,
            append_bytes_max: usize::MAX,
            failpoints: self.failpoints.clone(),
            clock: Arc::clone(&self.clock),
            rng_seed,
            stalls: self.stalls.dispatcher.clone(),
            metrics: self.counters.dispatcher.clone(),
        };
        dispatcher::Options {
            config,
            log: coord::log::LogOptions {
                budget_bytes: tasks.log_bytes_budget,
                reserve_bytes: tasks.log_bytes_reserve,
                ..coord::log::LogOptions::default()
            },
            coord: self.coord_options(&self.stalls.dispatcher),
            runtime: Arc::clone(&self.runtime),
        }
    }

    pub(super) fn coord_options(&self, stalls: &StallDetector) -> coord::Options {
        let coordination = &self.config.coordination;
        coord::Options {
            auth: self.auth.clone(),
            protection: self.protection.clone(),
            failpoints: self.failpoints.clone(),
            stalls: stalls.clone(),
            metrics: self.counters.coord.clone(),
            ..coordination.options(self.ensemble(), coordination.root.clone())
        }
    }
}
