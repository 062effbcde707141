//! Checks random appends and faults against a model: no confirmed change is lost, and no rejected change appears.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::log::memory::Combined;

#[derive(Clone, Debug)]
enum Act {
    Append {
        keys: Vec<(u8, Option<u16>)>,
        urgent: bool,
    },
    /// Appends that fill several segments before the writer runs.
    Burst(Vec<(u8, Option<u16>)>),
    Process(usize),
    Cut {
        applied: usize,
        lost: usize,
        late: bool,
    },
    Reconnect,
    Arrive,
    Settle,
    /// The standby reads the log, or its new segments.
    ReadAhead,
    Reopen {
        expire: bool,
    },
}

fn act() -> impl Strategy<Value = Act> {
    let key = (0..12u8, prop_oneof![1 => Just(None), 4 => (0..300u16).prop_map(Some)]);
    prop_oneof![
        12 => (prop::collection::vec(key.clone(), 1..3), any::<bool>()).prop_map(|(keys, urgent)| Act::Append { keys, urgent }),
        3 => prop::collection::vec(key, 8..48).prop_map(Act::Burst),
        6 => (1..6usize).prop_map(Act::Process),
        3 => (0..3usize, 0..4usize, any::<bool>()).prop_map(|(applied, lost, late)| Act::Cut { applied, lost, late }),
        3 => Just(Act::Reconnect),
        1 => Just(Act::Arrive),
        6 => Just(Act::Settle),
        2 => Just(Act::ReadAhead),
        1 => any::<bool>().prop_map(|expire| Act::Reopen { expire }),
    ]
}

/// One submitted append and its outcome.
struct Asked {
    commit: Commit,
    changes: Vec<(u128, u64, Option<Bytes>)>,
    fate: Option<Result<(), CommitError>>,
}

#[derive(Default)]
struct Model {
    /// Factor for the size of each record.
    scale: usize,
    revision: u64,
    /// The appends of each term, in order.
    asked: Vec<Vec<Asked>>,
}

impl Model {
    fn append(&mut self, log: &TaskLog, keys: &[(u8, Option<u16>)], urgent: bool) {
        let mut changes = Vec::new();
        for (key, len) in keys {
            self.revision += 1;
            let body = len.map(|len| Bytes::from(vec![self.revision as u8; usize::from(len) * self.scale]));
            changes.push(Change { key: u128::from(*key), revision: self.revision, body, urgent });
        }
        let copy = changes.iter().map(|c| (c.key, c.revision, c.body.clone())).collect();
        // The log may be full or terminated, in which case the changes must never appear.
        // Most histories have segments of both formats.
        // Large ones are always compressed: otherwise they could be halved, which assumes no late requests.
        if self.scale > 1 || self.revision.is_multiple_of(7) {
            log.handle().enable_compression();
        }
        if let Ok(commit) = log.handle().append(changes) {
            self.asked.last_mut().unwrap().push(Asked { commit, changes: copy, fate: None });
        }
    }

    fn listen(&mut self) {
        for term in &mut self.asked {
            for asked in term.iter_mut().filter(|asked| asked.fate.is_none()) {
                asked.fate = told(&mut asked.commit);
            }
            let untold = term.iter().position(|asked| asked.fate.is_none()).unwrap_or(term.len());
            assert!(term[untold..].iter().all(|asked| asked.fate.is_none()), "commits resolve in order");
            let bad = term.iter().position(|asked| matches!(asked.fate, Some(Err(_)))).unwrap_or(term.len());
            assert!(
                !term[bad..].iter().any(|asked| asked.fate == Some(Ok(()))),
                "nothing is confirmed after a failure"
            );
        }
    }

    /// Checks that the replayed state is consistent with the outcomes of all appends.
    fn check(&self, live: &[Live]) {
        let live: BTreeMap<u128, &Live> = live.iter().map(|live| (live.key, live)).collect();
        let all =
            || self.asked.iter().flatten().flat_map(|asked| asked.changes.iter().map(|c| (asked.fate, c)));
        for key in 0..12u128 {
            let confirmed = all()
                .filter(|(fate, c)| c.0 == key && *fate == Some(Ok(())))
                .map(|(_, c)| c.1)
                .max()
                .unwrap_or(0);
            // The current state is either the newest confirmed one or a later one that may have been written.
            let possible: Vec<_> = all()
                .filter(|(fate, c)| {
                    let maybe = matches!(fate, Some(Ok(()) | Err(CommitError::Unknown)) | None);
                    c.0 == key && c.1 >= confirmed && maybe
                })
                .map(|(_, c)| c)
                .collect();
            match live.get(&key) {
                Some(live) => assert!(
                    possible.iter().any(|c| c.1 == live.revision && c.2.as_ref() == Some(&live.body)),
                    "key {key} has revision {} and may have {possible:?}",
                    live.revision
                ),
                None => assert!(
                    confirmed == 0 || possible.iter().any(|c| c.2.is_none()),
                    "key {key} is gone, with revision {confirmed} confirmed"
                ),
            }
        }
    }
}

/// A potential next leader and the state that it has prefetched.
struct Standby {
    session: Session,
    follower: LogFollower,
    known: BTreeMap<u128, (u64, Bytes)>,
}

impl Standby {
    async fn read(service: &MemoryService) -> Option<Self> {
        let session = Session::new(service);
        let mut follower = LogFollower::new("/tasks");
        follower.advance(&session).await.ok()?;
        follower.changed.clear();
        let known =
            follower.index.live().map(|(key, revision, body)| (key, (revision, body.clone()))).collect();
        Some(Self { session, follower, known })
    }

    /// Reads new segments. Returns `None` if the prefetched state is no longer usable.
    async fn follow(mut self) -> Option<Self> {
        self.follower.follow_on(&self.session).await.ok()?;
        let changed = self.follower.take_changed();
        self.learn(changed);
        Some(self)
    }

    fn learn(&mut self, changed: Vec<Changed>) {
        for Changed { key, state } in changed {
            match state {
                Some(state) => drop(self.known.insert(key, state)),
                None => drop(self.known.remove(&key)),
            }
        }
    }

    /// Starts a term from the prefetched state.
    async fn lead(mut self, service: &MemoryService, options: LogOptions) -> (Session, TaskLog, Vec<Live>) {
        let names = names(service.elect());
        let store = Arc::new(self.session.clone());
        let (log, replayed) = TaskLog::open_on(store, names, options, Some(self.follower)).await.unwrap();
        let live = match replayed {
            Replayed::Whole(live) => live,
            Replayed::Since(changed) => {
                self.follower = LogFollower::new("/tasks");
                self.learn(changed);
                let known = self.known.into_iter();
                known.map(|(key, (revision, body))| Live { key, revision, body }).collect()
            }
        };
        assert_eq!(live, log.handle().shared.core().live(), "what was read ahead, and since, is the whole");
        (self.session, log, live)
    }
}

async fn run(options: LogOptions, acts: Vec<Act>) -> BTreeSet<Combined> {
    let service = MemoryService::new();
    let scale = options.segment_bytes_max / 1024;
    let mut model = Model { scale, ..Model::default() };
    let (mut session, mut log, _) = term_with(&service, options.clone()).await;
    session.automatic(false);
    model.asked.push(Vec::new());
    let mut passed: Vec<(Session, TaskLog)> = Vec::new();
    let mut standby: Option<Standby> = None;
    for act in acts {
        match act {
            Act::Append { keys, urgent } => model.append(&log, &keys, urgent),
            Act::Burst(keys) => keys.chunks(1).for_each(|key| model.append(&log, key, false)),
            Act::Process(count) => session.process(count),
            Act::Cut { applied, lost, late } => session.cut(applied, lost, late),
            Act::Reconnect => session.reconnect(),
            Act::Arrive => session.arrive(),
            Act::Settle => settle().await,
            Act::ReadAhead => {
                standby = match standby.take() {
                    Some(standby) => standby.follow().await,
                    None => Standby::read(&service).await,
                };
            }
            Act::Reopen { expire } => {
                if expire {
                    session.expire();
                }
                // Collect the pending results before the next term starts.
                settle().await;
                model.listen();
                let (next_session, next, live) = match standby.take() {
                    Some(standby) => standby.lead(&service, options.clone()).await,
                    None => term_with(&service, options.clone()).await,
                };
                model.check(&live);
                passed
                    .push((std::mem::replace(&mut session, next_session), std::mem::replace(&mut log, next)));
                session.automatic(false);
                model.asked.push(Vec::new());
            }
        }
        tokio::task::yield_now().await;
        model.listen();
    }

    // Complete all pending requests on every session.
    for session in passed.iter().map(|(session, _)| session).chain([&session]) {
        session.reconnect();
        session.arrive();
        session.automatic(true);
    }
    settle().await;
    model.listen();
    assert!(model.asked.iter().flatten().all(|asked| asked.fate.is_some()), "every commit resolves");
    let failed = log.handle().failure().borrow().clone();
    assert_eq!(failed, None, "nothing deposed the last term");
    let current = model.asked.last().unwrap();
    assert!(current.iter().all(|asked| asked.fate == Some(Ok(()))), "the last term's were all written");

    let stats = log.handle().stats();
    let stored: usize = service.segments().iter().map(|(_, bytes)| bytes).sum();
    assert_eq!(log.handle().shared.core().stored_size().bytes, stored as u64);
    assert_eq!(stats.segments, service.segments().len() as u64);
    assert!(
        stats.bytes <= 2 * stats.live_bytes + options.budget_bytes / 8 + 2048 * scale as u64,
        "{stats:?}"
    );

    let kept: Vec<Live> = log.handle().shared.core().live();
    log.stop(Duration::from_secs(1)).await.unwrap();
    let (_, _log, live) = term(&service).await;
    assert_eq!(live, kept, "replay shows what the writer held");
    model.check(&live);
    service.combined()
}

#[test]
#[ignore = "long: slow scenario"]
fn nothing_confirmed_is_lost() {
    let config = ProptestConfig { cases: 512, max_shrink_iters: 2000, ..ProptestConfig::default() };
    let combined = RefCell::new(BTreeMap::<Combined, usize>::new());
    proptest!(config, |(
        in_flight in 1..=5usize,
        linger_ms in 0..=1u64,
        is_large in any::<bool>(),
        acts in prop::collection::vec(act(), 1..250),
    )| {
        let mut options = LogOptions { in_flight, linger: Duration::from_millis(linger_ms), ..options() };
        // A small segment with deletions leaves no room for another one in its transaction.
        if is_large {
            options.segment_bytes_max = 16 << 10;
            options.queue_bytes_max = 1 << 20;
            options.budget_bytes = 512 << 10;
        }
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        for case in runtime.block_on(run(options, acts)) {
            *combined.borrow_mut().entry(case).or_default() += 1;
        }
    });
    let combined = combined.into_inner();
    let deleting = || combined.keys().filter(|case| case.deletes);
    assert!(deleting().any(|case| case.is_interrupted && case.is_committed), "{combined:?}");
    assert!(deleting().any(|case| !case.is_committed), "{combined:?}");
}
