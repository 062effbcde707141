//! The sessions of external workers. Sessions are not persisted: a new leader discovers each one from its next request.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use clock::Instant;
use proto::schedule::ScheduleName;
use proto::task::TaskSpec;
use proto::worker::{RelayReport, Session};
use proto::{AttemptId, Incarnation, NodeId};
use sha2::{Digest, Sha256};

/// Upper bound on the sessions, including those that ended within the last lease.
pub const SESSIONS_MAX: usize = 20_000;

/// Upper bound on the sessions of one caller and on the kinds in them, so that one application cannot lock out the others.
const PER_CALLER_MAX: Usage = Usage { sessions: SESSIONS_MAX / 2, kinds: 500_000 };

/// Upper bound on the declined functions that are retained for each worker.
const DECLINED_MAX: usize = 128;

/// Maximum length of the part of a worker's name that the worker chooses, in bytes.
const NAME_BYTES_MAX: usize = 40;

/// The identity of a session in attempts, in the fleet and in the fence.
///
/// Both parts derive from the caller, the session ID and the name. Every leader therefore recognizes a session's attempts without
/// a record of the session, and another caller cannot claim them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerId {
    /// The name that takes the place of a node ID.
    pub name: NodeId,
    /// The identity of the session.
    pub incarnation: Incarnation,
}

impl WorkerId {
    /// Derives the identity. The result is always `Some`, because the name is reduced to a DNS label.
    pub fn new(session: &Session, name: &str) -> Option<Self> {
        let principal = session.principal.as_deref().unwrap_or_default();
        let digest = Sha256::new()
            .chain_update(session.id.as_u128().to_be_bytes())
            .chain_update((principal.len() as u64).to_be_bytes())
            .chain_update(principal)
            .chain_update(name)
            .finalize();
        let bits = u128::from_be_bytes(*digest.first_chunk()?);
        let label = |c: char| if c.is_ascii_alphanumeric() { c.to_ascii_lowercase() } else { '-' };
        let label: String = name.chars().map(label).take(NAME_BYTES_MAX).collect();
        let label = Some(label.trim_matches('-')).filter(|label| !label.is_empty()).unwrap_or("worker");
        let name = format!("{label}-{:08x}", bits >> 96).parse().ok()?;
        Some(Self { name, incarnation: Incarnation::from_u128(bits) })
    }
}

/// Returns the name by which leaders identify a worker's session. `name` is the name that the worker has chosen.
pub fn worker_name(session: &Session, name: &str) -> Option<NodeId> {
    WorkerId::new(session, name).map(|id| id.name)
}

#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    sessions: usize,
    kinds: usize,
}

/// The session of one worker.
#[derive(Debug)]
pub struct Worker {
    /// The identity of the session.
    pub incarnation: Incarnation,
    /// The authenticated caller.
    pub principal: Option<Box<str>>,
    /// The number of kinds that the session runs.
    kinds: usize,
    /// The highest sequence number that this leader has seen.
    pub seq: u64,
    /// Time at which the latest request arrived.
    pub seen: Instant,
    /// True once the worker has announced its shutdown.
    pub is_leaving: bool,
    /// True once this leader has responded to the session.
    pub is_registered: bool,
    /// The cancellations in the latest response, which do not interrupt a long poll again.
    pub cancelling: BTreeSet<AttemptId>,
    /// The successful attempts whose results are waiting for room in the log, each with the time of its first report.
    pub deferred: BTreeMap<AttemptId, Instant>,
    /// The errors in the application's setup that the latest request has reported.
    pub problems: Vec<String>,
    /// The latest report, if the session is that of an outbox relay.
    pub relay: Option<Box<RelayReport>>,
    /// True if the latest request has declared that the worker can run decisions.
    pub runs_workflows: bool,
    /// True if the latest request has declared that the worker transfers large values.
    pub has_references: bool,
    /// True if the latest request has declared that all attempts run in the worker's own process.
    pub is_single_process: bool,
    /// The time until which the worker gets no task with large values, because it has declined one.
    pub references_paused_until: Instant,
    /// The attempts that only transfer values, according to the latest request.
    pub transferring: BTreeSet<AttemptId>,
    /// The schedules that the latest request has declared.
    pub schedules: Vec<ScheduleName>,
    /// The time at which the worker last declined each function, by the hash of its kind and name.
    declined: BTreeMap<u64, Instant>,
}

impl Worker {
    /// Records that the worker has declined a task.
    pub fn decline(&mut self, spec: &TaskSpec, now: Instant) {
        if self.declined.len() >= DECLINED_MAX {
            self.declined.pop_first();
        }
        self.declined.insert(function_key(spec), now);
    }

    /// Returns when the worker last declined a task with the same kind and name.
    pub fn declined_at(&self, spec: &TaskSpec) -> Option<Instant> {
        self.declined.get(&function_key(spec)).copied()
    }
}

fn function_key(spec: &TaskSpec) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one((&spec.kind, &spec.name))
}

/// A request that awaits its response.
#[derive(Debug, Default)]
pub struct OpenSync {
    /// The attempts that the worker holds, including those with a deferred result.
    pub holding: BTreeSet<AttemptId>,
    /// The attempts whose outcomes the response confirms.
    pub acknowledged: Vec<AttemptId>,
    /// The attempts whose outcomes are accepted only after the worker has uploaded their values.
    pub upload: Vec<AttemptId>,
    /// The latest time for the response.
    pub until: Instant,
}

/// All sessions and their open requests.
#[derive(Debug, Default)]
pub struct Sessions {
    workers: BTreeMap<NodeId, Worker>,
    /// The usage of each caller that has a session. Unidentified callers share the empty name.
    usage: BTreeMap<Box<str>, Usage>,
    open: BTreeMap<NodeId, OpenSync>,
    deadlines: BTreeSet<(Instant, NodeId)>,
    /// Workers whose open request gets its response before the deadline.
    woken: BTreeSet<NodeId>,
}

impl Sessions {
    /// Returns true if the limits allow the worker's session, new or existing, to run this number of kinds.
    pub fn has_room(&self, name: &NodeId, principal: Option<&str>, kinds: usize) -> bool {
        let usage = self.usage.get(principal.unwrap_or_default()).copied().unwrap_or_default();
        let fits = |more: usize| more == 0 || usage.kinds + more <= PER_CALLER_MAX.kinds;
        match self.workers.get(name) {
            Some(worker) => fits(kinds.saturating_sub(worker.kinds)),
            None => {
                self.workers.len() < SESSIONS_MAX && usage.sessions < PER_CALLER_MAX.sessions && fits(kinds)
            }
        }
    }

    /// Records the number of kinds that a session runs.
    pub fn set_kinds(&mut self, name: &NodeId, kinds: usize) {
        if let Some(worker) = self.workers.get_mut(name)
            && let Some(usage) = self.usage.get_mut(worker.principal.as_deref().unwrap_or_default())
        {
            usage.kinds = (usage.kinds + kinds).saturating_sub(std::mem::replace(&mut worker.kinds, kinds));
        }
    }

    /// Returns a session.
    #[inline]
    pub fn get(&self, name: &NodeId) -> Option<&Worker> {
        self.workers.get(name)
    }

    /// Returns a session for modification.
    pub fn get_mut(&mut self, name: &NodeId) -> Option<&mut Worker> {
        self.workers.get_mut(name)
    }

    /// Returns all sessions.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &Worker)> {
        self.workers.iter()
    }

    /// Adds a session.
    pub fn insert(&mut self, id: &WorkerId, principal: Option<Box<str>>, now: Instant) {
        self.usage.entry(principal.clone().unwrap_or_default()).or_default().sessions += 1;
        let worker = Worker {
            kinds: 0,
            incarnation: id.incarnation,
            principal,
            seq: 0,
            seen: now,
            is_leaving: false,
            is_registered: false,
            cancelling: BTreeSet::new(),
            deferred: BTreeMap::new(),
            problems: Vec::new(),
            relay: None,
            runs_workflows: false,
            has_references: false,
            is_single_process: false,
            references_paused_until: Instant::default(),
            transferring: BTreeSet::new(),
            schedules: Vec::new(),
            declined: BTreeMap::new(),
        };
        self.workers.insert(id.name.clone(), worker);
    }

    /// Removes a session.
    pub fn remove(&mut self, name: &NodeId) {
        self.close(name);
        self.set_kinds(name, 0);
        let Some(principal) = self.workers.remove(name).map(|it| it.principal.unwrap_or_default()) else {
            return;
        };
        match self.usage.get_mut(&principal) {
            Some(usage) if usage.sessions > 1 => usage.sessions -= 1,
            _ => _ = self.usage.remove(&principal),
        }
    }

    /// Returns the workers that have sent no request for longer than `limit`, each with the duration of its silence.
    pub fn silent(&self, now: Instant, limit: Duration) -> Vec<(NodeId, Duration)> {
        let all = self.workers.iter().map(|(name, worker)| (name, now.since(worker.seen)));
        all.filter(|(_, silence)| *silence > limit).map(|(name, silence)| (name.clone(), silence)).collect()
    }

    /// Opens a request, which replaces the worker's earlier one.
    pub fn open(&mut self, name: &NodeId, sync: OpenSync) {
        self.close(name);
        self.deadlines.insert((sync.until, name.clone()));
        self.open.insert(name.clone(), sync);
    }

    /// Removes and returns a session's open request.
    pub fn close(&mut self, name: &NodeId) -> Option<OpenSync> {
        let sync = self.open.remove(name)?;
        self.deadlines.remove(&(sync.until, name.clone()));
        self.woken.remove(name);
        Some(sync)
    }

    /// Makes the worker's open request due, if there is one.
    pub fn wake(&mut self, name: &NodeId) {
        if self.open.contains_key(name) && !self.woken.contains(name) {
            self.woken.insert(name.clone());
        }
    }

    /// Returns the workers whose open requests are due.
    pub fn due(&self, now: Instant) -> BTreeSet<NodeId> {
        let expired = self.deadlines.iter().take_while(|(until, _)| *until <= now).map(|(_, name)| name);
        expired.chain(&self.woken).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_caller_cannot_take_all_sessions() {
        let (mut sessions, principal) = (Sessions::default(), Some("token:shop"));
        let id = |n: usize| WorkerId {
            name: format!("w{n}").parse().expect("valid"),
            incarnation: Incarnation::from_u128(1),
        };
        for (kinds, expected) in [(1_000, 500), (1, 10_000)] {
            let mut count = 0;
            while sessions.has_room(&id(count).name, principal, kinds) {
                sessions.insert(&id(count), principal.map(Box::from), Instant::default());
                sessions.set_kinds(&id(count).name, kinds);
                count += 1;
            }
            assert_eq!(count, expected);
            assert!(sessions.has_room(&id(0).name, principal, kinds), "an existing session continues");
            assert!(sessions.has_room(&id(count).name, Some("token:other"), kinds));
            (0..count).for_each(|n| sessions.remove(&id(n).name));
            assert!(sessions.usage.is_empty());
        }
    }

    #[test]
    fn an_identity_depends_on_the_caller_and_has_a_valid_name() {
        let id = |principal: &str, name: &str| {
            let session = Session { id: Incarnation::from_u128(7), principal: Some(principal.into()) };
            WorkerId::new(&session, name).expect("valid")
        };
        // Leaders of all releases must derive the same identity.
        assert_eq!(id("token:shop", "Web_1.example").name.as_str(), "web-1-example-498758ea");
        assert_ne!(id("token:shop", "a").incarnation, id("token:other", "a").incarnation);
        assert_ne!(id("token:shop", "a").incarnation, id("token:sho", "pa").incarnation);
        for name in ["", "---", "日本", &"x".repeat(256)] {
            assert!(id("", name).name.as_str().len() <= NAME_BYTES_MAX + 9);
        }
    }
}
