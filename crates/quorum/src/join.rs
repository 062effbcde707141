//! Joining the cluster: opens a session, checks the cluster's record, removes the znodes of this node's earlier memberships, and
//! creates the member znode.

use std::sync::Arc;
use std::time::Duration;

use clock::{Backoff, Jitter};
use coord::{
    CallError, CallFailure, Hosts, Layout, Link, Mode, Op, OpResult, ReadBack, Rejection, Session, SessionId,
};
use coord::{Undo, Write, WriteError};
use election::{LeaderRecord, MemberUuid};
use proto::ClusterId;
use tokio::sync::Mutex;
use tokio::time::{Instant as Deadline, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::config::Options;
use crate::error::{ConnectFailure, JoinError, JoinFailure};
use crate::identity::{Identity, MembershipId};
use crate::offset::{Compared, between, setting_of};
use crate::protection::{fingerprint, is_opened};
use crate::record::{
    ClusterRecord, ClusterSeen, FEATURE_LEVEL, FORMAT, FORMAT_WITHOUT_LEVELS, MemberRecord, encode,
    member_prefix, member_sequence, parse_member,
};
use crate::rollback::{Verifier, VerifyError};

/// Delays between attempts to connect or to join.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));

/// This node's membership in the cluster, with the ZooKeeper session that it depends on.
#[derive(Debug)]
pub(crate) struct Membership {
    pub(crate) session: Session,
    pub(crate) member: OwnMember,
}

/// This node's membership, without its session.
#[derive(Clone, Debug)]
pub(crate) struct OwnMember {
    pub(crate) cluster: ClusterSeen,
    pub(crate) uuid: MemberUuid,
    pub(crate) path: String,
    pub(crate) sequence: u64,
    /// Comparison of this node's clock with the ZooKeeper server's when the node joined. `None` if that was not possible.
    pub(crate) clocks: Option<Compared>,
}

/// Opens a ZooKeeper session. Repeats failed attempts until the join deadline has passed.
pub(crate) async fn connect(
    options: &Options,
    cancel: &CancellationToken,
) -> Result<Session, ConnectFailure> {
    let within = options.join_deadline;
    let deadline = Deadline::now() + within;
    let mut backoff = BACKOFF.jittered(Jitter::from_seed(options.rng_seed));
    loop {
        let attempt = Session::connect(&options.coord, options.runtime.clone(), options.clock.clone());
        let failure = tokio::select! {
            () = cancel.cancelled() => return Err(ConnectFailure::Cancelled),
            session = attempt => match session {
                Ok(session) => return Ok(session),
                Err(error) => error,
            },
        };
        let pause = backoff.next_delay();
        if !failure.is_transient() || Deadline::now() + pause >= deadline {
            return Err(ConnectFailure::Failed { within, source: failure });
        }
        tracing::warn!(error = %failure, "cannot open a ZooKeeper session; retrying");
        tokio::select! {
            () = cancel.cancelled() => return Err(ConnectFailure::Cancelled),
            () = sleep(pause) => {}
        }
    }
}

/// Joins the cluster, initially on `session`. Retries on new sessions until the join deadline has passed.
pub(crate) async fn join_first(
    options: &Options,
    session: Session,
    uuids: &mut Uuids,
    cancel: &CancellationToken,
) -> Result<Membership, JoinFailure> {
    let within = options.join_deadline;
    let deadline = Deadline::now() + within;
    let mut backoff = BACKOFF.jittered(Jitter::from_seed(options.rng_seed));
    let mut next = Some(session);
    loop {
        let inputs = JoinInputs { uuid: uuids.draw(), cluster: uuids.draw_cluster(), fenced: None };
        let failure = match attempt(options, next.take(), inputs, deadline, cancel).await {
            Ok(membership) => return Ok(membership),
            Err(JoinError::Cancelled) => return Err(JoinFailure::Cancelled),
            Err(error) => error,
        };
        let pause = backoff.next_delay();
        // A problem that requires an operator is reported immediately rather than at the deadline.
        if failure.barrier().is_some() || !failure.is_transient() || Deadline::now() + pause >= deadline {
            return Err(JoinFailure::Failed { within, source: failure });
        }
        tracing::warn!(error = %failure, "cannot join the cluster; retrying");
        tokio::select! {
            () = cancel.cancelled() => return Err(JoinFailure::Cancelled),
            () = sleep(pause) => {}
        }
    }
}

/// IDs that one attempt to join the cluster uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JoinInputs {
    /// Random ID of the new membership.
    pub(crate) uuid: MemberUuid,
    /// ID for the cluster if it does not exist yet, because this is its first node.
    pub(crate) cluster: ClusterId,
    /// Earlier session of this process, if its work as the leader may still be running. That session's ephemeral znodes are then
    /// left in place, so that no other node takes over.
    pub(crate) fenced: Option<SessionId>,
}

/// Makes one attempt to join the cluster by `deadline`. Opens a session if none is given, and closes it on failure.
///
/// Not cancel safe: dropping the future leaves the session open until this process exits. Use `cancel` instead.
pub(crate) async fn attempt(
    options: &Options,
    session: Option<Session>,
    inputs: JoinInputs,
    deadline: Deadline,
    cancel: &CancellationToken,
) -> Result<Membership, JoinError> {
    let started = Deadline::now();
    let late = || JoinError::Deadline(deadline.saturating_duration_since(started));
    let session = match session {
        Some(session) => session,
        None => {
            let connect = Session::connect(&options.coord, options.runtime.clone(), options.clock.clone());
            tokio::select! {
                () = cancel.cancelled() => return Err(JoinError::Cancelled),
                session = timeout_at(deadline, connect) => session.map_err(|_| late())??,
            }
        }
    };
    let (link, disk) = (session.link(), Disk::default());
    let joined = tokio::select! {
        () = cancel.cancelled() => Err(JoinError::Cancelled),
        joined = timeout_at(deadline, join(options, &link, &disk, inputs)) => {
            joined.unwrap_or_else(|_| Err(late()))
        }
    };
    match joined {
        Ok(member) => Ok(Membership { session, member }),
        Err(error) => {
            // Closing also deletes the member znode, if it was created. The session fences nothing yet.
            if let Err(error) = session.close(options.coord.call_deadline).await {
                tracing::warn!(%error, "cannot close the session after a failed join");
            }
            // Wait for a write of the identity that is still running, so that it cannot replace what the next attempt
            // writes.
            if timeout(options.coord.call_deadline, disk.lock()).await.is_err() {
                tracing::warn!("the disk is not responding after a failed join");
            }
            Err(error)
        }
    }
}

async fn join(
    options: &Options,
    link: &Link,
    disk: &Disk,
    inputs: JoinInputs,
) -> Result<OwnMember, JoinError> {
    let JoinInputs { uuid, fenced, .. } = inputs;
    let (negotiated, margin) = (link.session_timeout(), options.coord.margin);
    if negotiated <= margin {
        return Err(JoinError::TimeoutTooShort { negotiated, margin });
    }
    let layout = Layout::of(&options.coord);
    let known = load(options, disk).await?;
    let expected = options.expected_cluster.or(known.as_ref().map(|identity| identity.cluster));
    let cluster = cluster(options, link, &layout, expected, inputs.cluster).await?;
    layout.ensure(link).await?;
    // Nothing uses the session before this, so no component acts on a state that this node knows to be rolled back.
    match (Verifier { options, layout: &layout, link, cluster: cluster.uuid }).checkpoint().await {
        // A node that cannot record its evidence still joins, so that its status can report it.
        Ok(()) | Err(VerifyError::Write(WriteError::Rejected { .. })) => {}
        Err(VerifyError::Call(error)) => return Err(error.into()),
        Err(error) => {
            let failure = CallFailure::Other(error.to_string());
            return Err(JoinError::Call(CallError { operation: "verify", path: layout.history(), failure }));
        }
    }

    let before = known.as_ref().map(Identity::memberships).unwrap_or_default();
    let (kept, ended): (Vec<MembershipId>, Vec<MembershipId>) =
        before.iter().partition(|id| Some(id.session) == fenced || id.session == link.session_id());
    for id in ended {
        end_predecessor(options, link, &layout, id).await?;
    }
    // Stored before the znode is created: a crash in between leaves a stored name without a znode, but never an untracked znode.
    let id = MembershipId { session: link.session_id(), member_uuid: uuid };
    store(options, disk, Identity::beginning(cluster.uuid, id, before)).await?;

    let Created { path, sequence, clocks } = create_member(options, link, uuid).await?;
    store(options, disk, Identity::beginning(cluster.uuid, id, kept)).await?;
    Ok(OwnMember { cluster, uuid, path, sequence, clocks })
}

/// Lock that is held while the identity is written to disk. A write continues even if its caller is cancelled, so the next one
/// must wait for this lock.
type Disk = Arc<Mutex<()>>;

async fn load(options: &Options, disk: &Disk) -> Result<Option<Identity>, JoinError> {
    let store = options.identity.clone();
    blocking(disk, move || store.load()).await
}

async fn store(options: &Options, disk: &Disk, identity: Identity) -> Result<(), JoinError> {
    let store = options.identity.clone();
    blocking(disk, move || store.store(&identity)).await
}

/// Runs `work` on a thread for blocking operations, because a disk may be slow.
async fn blocking<T: Send + 'static>(
    disk: &Disk,
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, JoinError> {
    let held = Arc::clone(disk).lock_owned().await;
    let done = lifecycle::spawn_blocking(move || {
        let _held = held;
        work()
    })
    .await;
    done.map_err(std::io::Error::other).and_then(|done| done).map_err(JoinError::Identity)
}

/// Reads the record that names the cluster. Creates a new cluster only if this node does not belong to one yet.
/// Otherwise, ZooKeeper servers that have lost their data would silently become another cluster.
async fn cluster(
    options: &Options,
    link: &Link,
    layout: &Layout,
    expected: Option<ClusterId>,
    new: ClusterId,
) -> Result<ClusterSeen, JoinError> {
    let path = layout.cluster();
    link.sync("/").await?;
    let node = match expected {
        None => {
            if link.get(&path).await?.is_none() {
                reject_standalone_servers(options, link).await?;
            }
            link.ensure(layout.root()).await?;
            Some(link.create_or_get(&path, &encode(&ClusterRecord::new(new))).await?)
        }
        Some(_) => link.get(&path).await?,
    };
    check_cluster(node.as_ref(), expected, path)
}

/// Fails if this session's server may be standalone although the connect string names several. The next attempt may reach another
/// server. Servers that do not report their mode pass the check.
async fn reject_standalone_servers(options: &Options, link: &Link) -> Result<(), JoinError> {
    let Ok(Hosts { servers: named, .. }) = options.coord.hosts.parse() else { return Ok(()) };
    if named.len() < 2 || !link.may_be_standalone().await? {
        return Ok(());
    }
    let lone = options.runtime.standalone_servers(&named, options.coord.call_deadline).await;
    if lone.is_empty() { Ok(()) } else { Err(JoinError::Alone { lone, named }) }
}

/// Checks that the record at `path` names the `expected` cluster, and that this release supports its data format and
/// features.
pub(crate) fn check_cluster(
    node: Option<&coord::Node>,
    expected: Option<ClusterId>,
    path: String,
) -> Result<ClusterSeen, JoinError> {
    let Some(node) = node else {
        return Err(expected.map_or_else(
            || JoinError::Garbage { path: path.clone(), reason: "the znode does not exist".into() },
            |expected| JoinError::Wiped { expected, path: path.clone() },
        ));
    };
    let record: ClusterRecord = serde_json::from_slice(&node.data)
        .map_err(|error| JoinError::Garbage { path: path.clone(), reason: error.to_string() })?;
    let ClusterRecord { uuid, format, feature_level: level } = record;
    match expected {
        _ if !(FORMAT_WITHOUT_LEVELS..=FORMAT).contains(&format) => {
            Err(JoinError::Format { found: format, path })
        }
        Some(expected) if expected != uuid => Err(JoinError::Foreign { expected, found: uuid, path }),
        _ if level > FEATURE_LEVEL => Err(JoinError::Level { found: level, path }),
        _ => {
            let opened = is_opened(&node.data);
            let fields = serde_json::from_slice::<serde_json::Value>(&node.data);
            let is_restored = fields.is_ok_and(|fields| fields.get("restored_from").is_some());
            Ok(ClusterSeen { uuid, format, level, opened, is_restored, version: node.stat.version })
        }
    }
}

/// Deletes the ephemeral znodes of an earlier membership of this node. They are identified by session and random ID rather than
/// by node name, which a cloned machine shares. All work of the earlier membership must already have stopped.
async fn end_predecessor(
    options: &Options,
    link: &Link,
    layout: &Layout,
    id: MembershipId,
) -> Result<(), JoinError> {
    let prefix = format!("_c_{}-", id.member_uuid);
    for dir in [layout.candidates(), layout.members()] {
        for name in link.children(&dir).await?.into_iter().filter(|name| name.starts_with(&prefix)) {
            let path = format!("{dir}/{name}");
            let owner = link.exists(&path).await?.and_then(|stat| stat.ephemeral_owner);
            if owner == Some(id.session) {
                delete(options, link, &path, Vec::new()).await?;
                tracing::info!(%path, session = %id.session, "removed a stale znode left by this node's previous process");
            }
        }
    }
    if delete_leader_of(options, link, layout, id.session, Some(id.member_uuid)).await? {
        tracing::info!(session = %id.session, "removed the leader znode left by this node's previous process");
    }
    end_vips(options, link, layout, id.session).await
}

/// Deletes the virtual IP znodes of an earlier `session` of this node.
///
/// If an address may remain on this machine, its holder znode stays until that session expires. Until then, no other node takes
/// the address.
async fn end_vips(
    options: &Options,
    link: &Link,
    layout: &Layout,
    session: SessionId,
) -> Result<(), JoinError> {
    let owned = async |path: &str| {
        let stat = link.exists(path).await?;
        Ok::<_, CallError>(stat.filter(|stat| stat.ephemeral_owner == Some(session)))
    };
    for name in link.children(&layout.vips()).await? {
        let Ok(service) = name.parse() else { continue };
        let path = layout.vip_holder(&service);
        if owned(&path).await?.is_none() {
            continue;
        }
        if !*options.vips_gone.borrow() {
            tracing::info!(%path, %session, "keeping a stale holder znode until its session expires, because its addresses may still \
                 be on this machine");
            continue;
        }
        // The term is read before the second check of the owner: a node that takes the service writes the term, so that
        // the delete fails if that happens in between.
        let Some(term) = link.exists(&layout.vip_term(&service)).await? else { continue };
        if owned(&path).await?.is_some() {
            let guard = Op::Check { path: layout.vip_term(&service), version: term.version };
            delete(options, link, &path, vec![guard]).await?;
            tracing::info!(%path, %session, "removed the holder znode left by this node's previous process");
        }
    }
    let path = layout.vip_node(&options.node);
    if let Some(stat) = owned(&path).await? {
        let delete = Op::Delete { path: path.clone(), version: Some(stat.version) };
        let read_back = ReadBack::Gone { path: path.clone() };
        let write = Write { ops: vec![delete], read_back, undo: Undo::Keep };
        match link.write(write, options.coord.call_deadline).await {
            Ok(_) | Err(WriteError::Rejected { reason: Rejection::NoNode | Rejection::BadVersion, .. }) => {}
            Err(source) => {
                return Err(JoinError::Write { what: format!("remove {path}"), source });
            }
        }
    }
    Ok(())
}

/// Deletes the `leader` znode if it belongs to `session`, and returns whether it did. Never deletes another leader's znode,
/// because the deletion fails if the epoch has changed.
pub(crate) async fn delete_leader_of(
    options: &Options,
    link: &Link,
    layout: &Layout,
    session: SessionId,
    uuid: Option<MemberUuid>,
) -> Result<bool, JoinError> {
    let Some(epoch) = link.exists(&layout.epoch()).await? else { return Ok(false) };
    let path = layout.leader();
    let Some(node) = link.get(&path).await? else { return Ok(false) };
    let record = serde_json::from_slice::<LeaderRecord>(&node.data).ok();
    let named = uuid.is_none_or(|uuid| record.is_some_and(|record| record.uuid == uuid));
    if node.stat.ephemeral_owner != Some(session) || !named {
        return Ok(false);
    }
    let guard = Op::Check { path: layout.epoch(), version: epoch.version };
    delete(options, link, &path, vec![guard]).await?;
    Ok(true)
}

/// Deletes an ephemeral znode. Succeeds if it no longer exists.
pub(crate) async fn delete(
    options: &Options,
    link: &Link,
    path: &str,
    mut ops: Vec<Op>,
) -> Result<(), JoinError> {
    ops.push(Op::Delete { path: path.to_owned(), version: Some(0) });
    let write = Write { ops, read_back: ReadBack::Gone { path: path.to_owned() }, undo: Undo::Keep };
    match link.write(write, options.coord.call_deadline).await {
        Ok(_) | Err(WriteError::Rejected { reason: Rejection::NoNode | Rejection::BadVersion, .. }) => Ok(()),
        Err(source) => Err(JoinError::Write { what: format!("remove {path}"), source }),
    }
}

/// Path and sequence of this node's member znode.
#[derive(Debug)]
pub(crate) struct Created {
    pub(crate) path: String,
    pub(crate) sequence: u64,
    /// See [`OwnMember::clocks`].
    clocks: Option<Compared>,
}

/// Creates this node's member znode. Its name contains `uuid`, so that it can be found if the connection breaks before the
/// response arrives.
pub(crate) async fn create_member(
    options: &Options,
    link: &Link,
    uuid: MemberUuid,
) -> Result<Created, JoinError> {
    let dir = Layout::of(&options.coord).members();
    let prefix = member_prefix(uuid);
    let record = MemberRecord {
        node: options.node.clone(),
        incarnation: options.incarnation,
        address: options.address.clone(),
        labels: options.labels.clone(),
        version: options.version.clone(),
        level: FEATURE_LEVEL,
        credentials: fingerprint(&options.coord),
        tls: Some(options.tls.borrow().as_ref().clone()),
    };
    let create = Op::Create {
        path: format!("{dir}/{prefix}"),
        data: encode(&record),
        mode: Mode::EphemeralSequential,
    };
    let read_back = ReadBack::OwnSequential { dir: dir.clone(), prefix };
    let write = Write { ops: vec![create], read_back, undo: Undo::DeleteOwn };
    let (setting, sent) = (setting_of(&options.clock), options.clock.wall());
    let results = link.write(write, options.coord.call_deadline).await.map_err(|source| {
        JoinError::Write { what: format!("create the member znode under {dir}"), source }
    })?;
    let received = options.clock.wall();
    let created = results.into_iter().find_map(|result| {
        let OpResult::Created { path, stat } = result else { return None };
        let (_, sequence) = parse_member(path.rsplit('/').next()?)?;
        let clocks = (stat.ctime_ms != 0)
            .then(|| Compared { ahead_ms: between(sent, stat.ctime_ms, received), setting });
        Some(Created { path, sequence: member_sequence(sequence, stat.czxid), clocks })
    });
    let created = created.ok_or_else(|| {
        let failure = CallFailure::Other("the response to a sequential create has no sequence number".into());
        JoinError::Call(CallError { operation: "create a member znode under", path: dir, failure })
    })?;
    tracing::info!("joined the cluster as {} with address {}", created.path, options.address);
    Ok(created)
}

/// Generator of random IDs and numbers. They depend only on the seed, so that simulations are reproducible.
#[derive(Debug)]
pub(crate) struct Uuids(rand::rngs::StdRng);

impl Uuids {
    pub(crate) fn new(seed: u64) -> Self {
        Self(rand::SeedableRng::seed_from_u64(seed))
    }

    pub(crate) fn draw(&mut self) -> MemberUuid {
        MemberUuid(self.bits())
    }

    pub(crate) fn draw_cluster(&mut self) -> ClusterId {
        ClusterId::from_u128(self.bits())
    }

    /// Returns a random number below `limit`, used to spread the actions of many nodes.
    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        (self.bits() as u64) % limit.max(1)
    }

    fn bits(&mut self) -> u128 {
        use rand::Rng;
        (u128::from(self.0.next_u64()) << 64) | u128::from(self.0.next_u64())
    }
}
