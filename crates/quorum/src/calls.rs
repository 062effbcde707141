//! Executes the election's effects as ZooKeeper calls on one session. Each call returns its result as an event; the driver
//! applies the timeout.

use std::collections::BTreeMap;
use std::sync::Arc;

use clock::Instant;
use coord::{
    CallError, Layout, Limit, Link, Mode, Op, OpResult, ReadBack, Rejection, SessionId, Undo, Write,
    WriteError,
};
use election::{Candidate, LeaderRecord, LeaderSeen, Release, Seen, Survey, Terms, TermsChange};
use ordered::OrderByKey as _;
use proto::Epoch;
use proto::finding::Advice;
use tokio::sync::watch;

use crate::config::Options;
use crate::join::{self, OwnMember};
use crate::priority::PriorityRecord;
use crate::protection::fingerprint;
use crate::record::{
    CandidateRecord, EpochRecord, FEATURE_LEVEL, MemberRecord, candidate_name, decode_or_default, encode,
    member_sequence, parse_candidate, parse_member, report_name,
};
use crate::rollback::VerifyError;
use crate::view::Member;

/// Upper bound on attempts to change a record that other nodes are modifying concurrently.
pub(crate) const CONTENDED_MAX: usize = 5;

/// The last epoch that can be claimed. Fencing requires that the epoch never overflows, and handovers and rollbacks also raise it.
const EPOCH_MAX: i32 = 2_147_000_000;

/// Makes the ZooKeeper calls that membership and election need.
#[derive(Clone, Debug)]
pub(crate) struct Calls {
    pub(crate) options: Arc<Options>,
    pub(crate) layout: Layout,
    pub(crate) link: Link,
    pub(crate) member: OwnMember,
    /// ZooKeeper setting that made the last write fail; `None` if the write succeeded or had another problem.
    pub(crate) limit: Arc<watch::Sender<Option<Limit>>>,
}

impl Calls {
    pub(crate) fn candidate_path(&self) -> String {
        format!("{}/{}", self.layout.candidates(), candidate_name(self.member.uuid, &self.options.node))
    }

    pub(crate) fn report_path(&self) -> String {
        let name = report_name(&candidate_name(self.member.uuid, &self.options.node));
        format!("{}/{name}", self.layout.candidates())
    }

    /// Describes this node as a member of the cluster.
    pub(crate) fn me(&self) -> Member {
        Member {
            sequence: self.member.sequence,
            path: self.member.path.clone(),
            node: self.options.node.clone(),
            incarnation: self.options.incarnation,
            address: self.options.address.clone(),
            labels: self.options.labels.clone(),
            version: self.options.version.clone(),
            level: FEATURE_LEVEL,
            credentials: fingerprint(&self.options.coord),
            tls: Some(Arc::clone(&self.options.tls.borrow())),
        }
    }

    /// Reads the state that a node needs before it claims leadership. The epoch is read first and the claim fails if it has since
    /// changed, so the claim never relies on data of an earlier term.
    pub(crate) async fn survey(&self) -> Seen {
        let mut survey = self.verified_survey().await;
        // If a rollback began or ended between the reads, its placeholder in `leader` looks like another obstacle.
        if survey.as_ref().is_ok_and(|survey| survey.obstacle.is_some())
            && self.options.marks.rollback().is_none()
        {
            survey = self.verified_survey().await;
        }
        match survey {
            Ok(survey) => Seen::Surveyed(Box::new(survey)),
            Err(error) => {
                tracing::debug!(%error, "cannot read the election state");
                Seen::SurveyFailed
            }
        }
    }

    /// Reads the state of the election, and verifies at the same time that it was not rolled back.
    async fn verified_survey(&self) -> Result<Survey, VerifyError> {
        let verifier = self.verifier();
        let (survey, verified) = tokio::join!(self.read_survey(), verifier.verify());
        if let Some(rollback) = self.options.marks.rollback() {
            return Ok(Survey { obstacle: Some(rollback.obstacle()), ..Survey::default() });
        }
        let survey = survey?;
        if survey.obstacle.is_none() {
            verified?;
        }
        Ok(survey)
    }

    async fn read_survey(&self) -> Result<Survey, CallError> {
        let (layout, link) = (&self.layout, &self.link);
        link.sync(&layout.epoch()).await?;
        let epoch = link.get(&layout.epoch()).await?;
        // Read before the cluster record, so that a missing `leader` is reported even if the whole ensemble was
        // replaced.
        let leader = link.get(&layout.leader()).await?.map(|node| leader_seen(&node, link.session_id()));
        let cluster = link.get(&layout.cluster()).await?;
        let obstacle =
            join::check_cluster(cluster.as_ref(), Some(self.member.cluster.uuid), layout.cluster())
                .err()
                .map(|error| error.advice())
                .or_else(|| epoch.is_none().then(|| wiped(&layout.epoch())));
        if let Some(obstacle) = obstacle {
            return Ok(Survey { obstacle: Some(obstacle), ..Survey::default() });
        }
        let version = epoch.as_ref().map_or(0, |node| node.stat.version);
        let (leader, obstacle) = match leader {
            Some(Ok(leader)) => (Some(leader), None),
            Some(Err(why)) => (None, Some(blocked(&layout.leader(), &why))),
            None => (None, (!(0..EPOCH_MAX).contains(&version)).then(exhausted)),
        };
        let priority = link.get(&layout.priority()).await?;
        let terms = link.get(&layout.terms()).await?;
        let record: EpochRecord =
            epoch.as_ref().map(|node| decode_or_default(&layout.epoch(), &node.data)).unwrap_or_default();
        let priorities: PriorityRecord =
            priority.map(|node| decode_or_default(&layout.priority(), &node.data)).unwrap_or_default();
        Ok(Survey {
            epoch: version,
            target: record.handover_to,
            leader,
            obstacle,
            candidates: self.candidates().await?,
            priorities: priorities.nodes,
            terms: terms.map(|node| decode_or_default(&layout.terms(), &node.data)).unwrap_or_default(),
        })
    }

    async fn candidates(&self) -> Result<Vec<Candidate>, CallError> {
        let dir = self.layout.candidates();
        let mut candidates = Vec::new();
        let names = self.link.children(&dir).await?;
        for name in &names {
            if parse_candidate(name).is_none() {
                continue;
            }
            let Some(node) = self.link.get(&format!("{dir}/{name}")).await? else { continue };
            if node.stat.ephemeral_owner.is_none() {
                // A backup tool restored this znode. No session owns it, so it would neither claim leadership nor disappear.
                tracing::warn!(%name, "ignoring a candidate that is not ephemeral; delete it");
                continue;
            }
            let report = report_name(name);
            let report =
                if names.contains(&report) { self.link.get(&format!("{dir}/{report}")).await? } else { None };
            match serde_json::from_slice::<CandidateRecord>(&node.data) {
                Ok(record) => candidates.push(Candidate {
                    node: record.node,
                    incarnation: record.incarnation,
                    sequence: record.sequence,
                    mine: node.stat.ephemeral_owner == Some(self.link.session_id()),
                    clock_off: record.clock_off,
                    reach: report.and_then(|report| serde_json::from_slice(&report.data).ok()),
                }),
                Err(error) => tracing::warn!(%name, %error, "ignoring an unreadable candidate record"),
            }
        }
        Ok(candidates)
    }

    /// Makes this node a candidate for leadership, unless the maximum number of candidates is reached.
    pub(crate) async fn register(&self, clock_off: bool) -> Seen {
        match self.try_register(clock_off).await {
            Ok(seen) => seen,
            Err(error) => {
                tracing::debug!(%error, "cannot register as a candidate");
                Seen::RegisterFailed
            }
        }
    }

    async fn try_register(&self, clock_off: bool) -> Result<Seen, CallError> {
        let max = self.options.eligible_max;
        let others = self.candidates().await?.into_iter().filter(|candidate| !candidate.mine).count();
        if others >= max {
            return Ok(Seen::RegisterRejected);
        }
        let path = self.candidate_path();
        let record = CandidateRecord {
            node: self.options.node.clone(),
            incarnation: self.options.incarnation,
            sequence: self.member.sequence,
            clock_off,
        };
        let create = Op::Create { path: path.clone(), data: encode(&record), mode: Mode::Ephemeral };
        let read_back = ReadBack::OwnEphemeral { path: path.clone() };
        match self.write(vec![create], read_back, Undo::Keep).await {
            Ok(_) => {}
            // The znode may still be created. The next survey finds it, and so does a withdrawal.
            Err(WriteError::Unknown) => return Ok(Seen::Registered),
            Err(WriteError::Rejected { reason: Rejection::NodeExists, .. }) => {
                match self.link.exists(&path).await.map(|stat| stat.and_then(|stat| stat.ephemeral_owner)) {
                    Ok(owner) if owner != Some(self.link.session_id()) => return Ok(Seen::RegisterFailed),
                    // If the owner is unknown, assume that the znode was created: a candidate znode that is assumed absent would
                    // never be withdrawn.
                    Ok(_) | Err(_) => {}
                }
            }
            Err(_) => return Ok(Seen::RegisterFailed),
        }
        // Several nodes may have registered concurrently: those with the highest sequences withdraw again. If the read fails, the
        // node counts as registered. An extra candidate is harmless, but an untracked one would remain a candidate when it is no
        // longer ready.
        let Ok(mut all) = self.candidates().await else { return Ok(Seen::Registered) };
        all.order_by_key(|candidate| candidate.sequence);
        if all.iter().position(|candidate| candidate.mine).is_some_and(|rank| rank >= max) {
            return Ok(match self.withdraw().await {
                Seen::Withdrawn => Seen::RegisterRejected,
                _ => Seen::Registered,
            });
        }
        tracing::info!(%path, "registered as a candidate");
        Ok(Seen::Registered)
    }

    pub(crate) async fn withdraw(&self) -> Seen {
        let path = self.candidate_path();
        match join::delete(&self.options, &self.link, &path, Vec::new()).await {
            Ok(()) => {
                tracing::info!(%path, "withdrew as a candidate");
                Seen::Withdrawn
            }
            Err(error) => {
                tracing::debug!(%error, "cannot withdraw as a candidate");
                Seen::WithdrawFailed
            }
        }
    }

    /// Claims leadership. Fails unless the current epoch is `expect`; the new term has the next one. Also returns the time at
    /// which the claim was sent, which is the start of the lease.
    ///
    /// The claim also fails if the cluster's record has changed, for example to a level that this node does not support.
    pub(crate) async fn claim(&self, expect: i32) -> (Seen, Instant) {
        let next = expect.wrapping_add(1);
        let record = LeaderRecord {
            node: self.options.node.clone(),
            address: self.options.address.clone(),
            incarnation: self.options.incarnation,
            sequence: self.member.sequence,
            epoch: epoch_of(next),
            uuid: self.member.uuid,
        };
        let by = EpochRecord { handover_to: None, by: Some(self.options.node.clone()) };
        let path = self.layout.leader();
        let ops = vec![
            Op::Check { path: self.candidate_path(), version: 0 },
            Op::Check { path: self.layout.cluster(), version: self.member.cluster.version },
            Op::Create { path: path.clone(), data: encode(&record), mode: Mode::Ephemeral },
            Op::Set { path: self.layout.epoch(), data: encode(&by), version: Some(expect) },
        ];
        let sent = self.options.clock.now();
        let seen = match self.write(ops, ReadBack::OwnEphemeral { path }, Undo::DeleteOwn).await {
            Ok(results) => match results.last() {
                Some(OpResult::Set { version }) => Seen::Claimed { epoch: epoch_of(*version) },
                _ => Seen::ClaimFailed { unknown: true },
            },
            Err(WriteError::Rejected { op, reason }) => {
                tracing::debug!(op, %reason, "leadership claim rejected");
                Seen::ClaimFailed { unknown: false }
            }
            Err(WriteError::Unknown | WriteError::Ended(_)) => Seen::ClaimFailed { unknown: true },
        };
        (seen, sent)
    }

    pub(crate) async fn check_resume(&self, epoch: Epoch) -> Seen {
        let look = async {
            self.link.sync(&self.layout.leader()).await?;
            let leader = self.link.exists(&self.layout.leader()).await?;
            let version = self.link.exists(&self.layout.epoch()).await?.map(|stat| epoch_of(stat.version));
            let ours = leader.is_some_and(|stat| stat.ephemeral_owner == Some(self.link.session_id()));
            Ok::<_, CallError>(ours && version == Some(epoch))
        };
        Seen::ResumeChecked { epoch, unchanged: look.await.ok() }
    }

    /// Releases leadership by deleting the `leader` znode, if it belongs to this session. Call this only after all of the term's
    /// work has stopped, or its lease was dropped.
    pub(crate) async fn release(&self, epoch: Epoch, how: Release) -> Seen {
        match self.try_release(epoch, how).await {
            Ok(true) => Seen::Released { epoch },
            Ok(false) => Seen::ReleaseFailed { epoch },
            Err(error) => {
                tracing::debug!(%error, "cannot release leadership");
                Seen::ReleaseFailed { epoch }
            }
        }
    }

    async fn try_release(&self, epoch: Epoch, how: Release) -> Result<bool, CallError> {
        let path = self.layout.leader();
        // Sent together and executed in this order, so that a leader with a slow link can still release within the deadline.
        let (synced, stat) = tokio::join!(biased; self.link.sync(&path), self.link.exists(&path));
        let owner = synced.and(stat)?.and_then(|stat| stat.ephemeral_owner);
        if owner != Some(self.link.session_id()) {
            return Ok(true);
        }
        let delete = Op::Delete { path: path.clone(), version: Some(0) };
        let gone = ReadBack::Gone { path: path.clone() };
        let ops = match how {
            Release::Plain => vec![delete.clone()],
            Release::Failed { reason } => {
                let terms_path = self.layout.terms();
                let node = self.link.get(&terms_path).await?;
                let version = node.as_ref().map_or(0, |node| node.stat.version);
                let mut terms: Terms =
                    node.map(|node| decode_or_default(&terms_path, &node.data)).unwrap_or_default();
                let Options { node, incarnation, hold_down, .. } = &*self.options;
                terms.fail(node, *incarnation, epoch, &reason, *hold_down);
                vec![
                    Op::Set { path: terms_path, data: encode(&terms), version: Some(version) },
                    delete.clone(),
                ]
            }
            Release::Handover { to } => {
                let dir = self.layout.candidates();
                let names = self.link.children(&dir).await?;
                let target =
                    names.into_iter().find(|name| parse_candidate(name).is_some_and(|(_, node)| node == to));
                let Some(target) = target else { return Ok(false) };
                let record = EpochRecord { handover_to: Some(to), by: Some(self.options.node.clone()) };
                let Ok(version) = i32::try_from(epoch.0) else { return Ok(false) };
                vec![
                    Op::Check { path: format!("{dir}/{target}"), version: 0 },
                    Op::Set { path: self.layout.epoch(), data: encode(&record), version: Some(version) },
                    delete.clone(),
                    Op::Delete { path: self.candidate_path(), version: Some(0) },
                ]
            }
        };
        let written = match self.write(ops, gone.clone(), Undo::Keep).await {
            // A failure to record the finished term must not delay the next one, so delete `leader` without the record.
            Err(WriteError::Rejected { reason, .. }) if Limit::behind(&reason).is_some() => {
                self.write(vec![delete], gone, Undo::Keep).await
            }
            written => written,
        };
        match written {
            Ok(_) => Ok(true),
            Err(error) => {
                tracing::debug!(%error, "cannot release leadership");
                Ok(false)
            }
        }
    }

    /// Changes the record of recent terms. Fails if a term after `epoch` has begun.
    pub(crate) async fn write_terms(&self, epoch: Epoch, change: TermsChange) -> Seen {
        let path = self.layout.terms();
        let rewrite = async {
            let node = self.link.get(&path).await?;
            let version = node.as_ref().map_or(0, |node| node.stat.version);
            let mut terms: Terms = node.map(|node| decode_or_default(&path, &node.data)).unwrap_or_default();
            match change {
                TermsChange::Serving => terms.served(&self.options.node, epoch),
                TermsChange::Forgive { nodes } => terms.failed.retain(|node, _| !nodes.contains(node)),
            }
            let data = encode(&terms);
            let ops = vec![
                Op::Check { path: self.layout.epoch(), version: i32::try_from(epoch.0).unwrap_or(i32::MAX) },
                Op::Set { path: path.clone(), data: data.clone(), version: Some(version) },
            ];
            let written = self.write(ops, ReadBack::Data { path: path.clone(), data }, Undo::Keep).await;
            Ok::<_, CallError>(written.is_ok())
        };
        Seen::TermsWritten { ok: rewrite.await.unwrap_or(false) }
    }

    /// Returns the members of the cluster by znode name. Those in `known` are not read again, because member znodes never change.
    pub(crate) async fn members(
        &self,
        known: Arc<BTreeMap<String, Member>>,
    ) -> Result<BTreeMap<String, Member>, CallError> {
        list_members(&self.link, &self.layout, known).await
    }

    /// Returns the paths of the ephemeral znodes that belong to this session.
    pub(crate) async fn own(&self) -> Result<Vec<String>, CallError> {
        self.link.sync(self.layout.root()).await?;
        self.link.own_ephemerals(self.layout.root()).await
    }

    pub(crate) async fn write(
        &self,
        ops: Vec<Op>,
        read_back: ReadBack,
        undo: Undo,
    ) -> Result<Vec<OpResult>, WriteError> {
        let written = self.link.write(Write { ops, read_back, undo }, self.options.coord.call_deadline).await;
        let limit = match &written {
            Err(WriteError::Rejected { reason, .. }) => Limit::behind(reason),
            _ => None,
        };
        self.limit.send_replace(limit);
        written
    }
}

/// Converts the version of the `epoch` znode to an epoch, which is the same number.
pub(crate) fn epoch_of(version: i32) -> Epoch {
    Epoch(u64::try_from(version).unwrap_or_default())
}

/// Decodes the `leader` znode. `ours` is this node's session.
///
/// # Errors
///
/// Fails if the data cannot be decoded, or the znode is not ephemeral. The latter happens if ZooKeeper's data is restored from a
/// backup: the znode then belongs to no session and never disappears.
pub(crate) fn leader_seen(node: &coord::Node, ours: SessionId) -> Result<LeaderSeen, String> {
    let Some(owner) = node.stat.ephemeral_owner else { return Err("is not ephemeral".into()) };
    let record: LeaderRecord =
        serde_json::from_slice(&node.data).map_err(|error| format!("is unreadable ({error})"))?;
    Ok(LeaderSeen { record, mine: owner == ours, session: owner.to_string() })
}

/// Describes an invalid `leader` znode that prevents every node from leading, with a hint.
fn blocked(path: &str, why: &str) -> Advice {
    Advice::new(
        &format!("{path} {why}, so no node can claim leadership"),
        format!("delete it, for example with `deleteall {path}` in zkCli.sh"),
    )
}

/// Describes the exhaustion of epochs, with a hint.
fn exhausted() -> Advice {
    Advice::new(
        &format!("the cluster has used its last epoch ({EPOCH_MAX})"),
        "create a new cluster under another root",
    )
}

/// Describes the loss of the `epoch` znode at `path`, with a hint.
fn wiped(path: &str) -> Advice {
    Advice::with_semicolon(
        &format!("{path} no longer exists: the ensemble was wiped"),
        "restore its latest data, or, to continue without that data, stop taskd on every node, \
         move its data directory aside and restart it",
    )
}

/// Reads the members of the cluster by znode name, reusing the entries in `known`.
pub(crate) async fn list_members(
    link: &Link,
    layout: &Layout,
    known: Arc<BTreeMap<String, Member>>,
) -> Result<BTreeMap<String, Member>, CallError> {
    let dir = layout.members();
    let mut members = BTreeMap::new();
    for name in link.children(&dir).await? {
        let Some((_, sequence)) = parse_member(&name) else { continue };
        if let Some(member) = known.get(&name) {
            members.insert(name, member.clone());
            continue;
        }
        let path = format!("{dir}/{name}");
        let Some(node) = link.get(&path).await? else { continue };
        match serde_json::from_slice::<MemberRecord>(&node.data) {
            Ok(record) => {
                members.insert(name, member(&record, path, member_sequence(sequence, node.stat.czxid)));
            }
            Err(error) => tracing::warn!(%path, %error, "ignoring an unreadable member record"),
        }
    }
    Ok(members)
}

fn member(record: &MemberRecord, path: String, sequence: u64) -> Member {
    Member {
        sequence,
        path,
        node: record.node.clone(),
        incarnation: record.incarnation,
        address: record.address.clone(),
        labels: record.labels.clone(),
        version: record.version.clone(),
        level: record.level,
        credentials: record.credentials.clone(),
        tls: record.tls.clone().map(Arc::new),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_ephemeral_record_names_a_leader() {
        let record = LeaderRecord {
            node: "n1".parse().unwrap(),
            address: "n1:1".into(),
            incarnation: proto::Incarnation::from_u128(1),
            sequence: 1,
            epoch: Epoch(7),
            uuid: election::MemberUuid(1),
        };
        let node = |data: &[u8], owner: Option<i64>| coord::Node {
            data: data.to_vec(),
            stat: coord::Stat { ephemeral_owner: owner.map(SessionId), ..coord::Stat::default() },
        };
        let good = encode(&record);
        let seen = leader_seen(&node(&good, Some(5)), SessionId(5)).unwrap();
        assert!(seen.mine && seen.record == record);
        assert!(leader_seen(&node(&good, None), SessionId(5)).unwrap_err().contains("not ephemeral"));
        assert!(leader_seen(&node(b"{}", Some(5)), SessionId(5)).unwrap_err().contains("is unreadable"));
    }
}
