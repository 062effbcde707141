//! The outboxes that the cluster knows, and the reasons why they are stalled.
//!
//! The sessions of relays have the current state of each outbox. The log only records that an outbox exists, so that the absence
//! of its relays is noticed. A relay has to read the table once, or a misspelled URL would be recorded too.
//!
//! An ID has the form `TABLE.SERVER`. Copies of a database share the first part, and a restart, a failover or a move changes the
//! second. Only the name, which is the database's address, distinguishes these events from a new copy. A new server therefore
//! takes over a record with its table and name that has lost its relay, and otherwise gets a record of its own. A name such
//! as `localhost` is not an address by itself, so its relay also reports a *scope*, which has to match.

use std::collections::BTreeMap;
use std::time::Duration;

use attempts::{Worker, millis};
use clock::Instant;
use instruments::Table;
use ordered::OrderByKey as _;
use proto::NodeId;
use proto::api::{ApiError, ApiErrorKind};
use proto::finding::{Finding, finding};
use proto::level::Feature;
use proto::worker::{OutboxView, RelayReport};
use serde::{Deserialize, Serialize};
use task_engine::{Control, Engine, Now, span};
use task_store::Owner;

/// Time without a relay, or without progress, after which an outbox is stalled. It exceeds the gap of an ordinary deployment.
const STALLED_AFTER: Duration = Duration::from_secs(60);

/// Time for which two servers must have working relays to count as copies. It exceeds the time limit of a relay's statement.
const COPY_AFTER: Duration = Duration::from_secs(15);

/// Time between two comparisons of the records with the sessions.
const REVIEW_INTERVAL: Duration = Duration::from_millis(500);

/// Upper bounds on the recorded outboxes, in total and of one authenticated caller.
const RECORDS_MAX: usize = 1_000;
const RECORDS_PER_CALLER_MAX: usize = 50;

/// Upper bound on the other names in a record.
const ALIASES_MAX: usize = 4;

/// Upper bound on the values in the scope of a record.
const SCOPE_MAX: usize = 12;

/// Number of stalled outboxes that the status describes.
const DESCRIBED_MAX: usize = 8;

/// The stored part of an outbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    /// The identity of the table and its server. The relays of release 0.4 report none.
    id: Option<String>,
    name: String,
    /// The names under which earlier relays have read the table, such as that of a pooler. The latest is first.
    #[serde(default)]
    aliases: Vec<String>,
    /// The values in the scopes of its relays. The latest are first.
    #[serde(default)]
    scope: Vec<String>,
    principal: Option<Box<str>>,
    /// True if the outbox is stalled for lack of a relay. A new leader then does not wait again before it reports that.
    is_abandoned: bool,
}

#[derive(Debug)]
struct Outbox {
    record: Record,
    is_stored: bool,
    /// The latest contact with a relay, or the start of the term.
    seen: Instant,
}

/// A connected relay.
#[derive(Clone, Copy, Debug)]
struct Relay<'a> {
    session: &'a Worker,
    report: &'a RelayReport,
}

/// The recorded outboxes, by the names of their entries.
#[derive(Debug, Default)]
pub(super) struct Outboxes {
    recorded: BTreeMap<String, Outbox>,
    /// The IDs that have a working relay but no record, each with the time at which that was first seen.
    candidates: BTreeMap<String, Instant>,
    next_review: Instant,
}

/// The caller of a relay, and the name of its outbox.
type Name<'a> = (Option<&'a str>, &'a str);

/// The first relay of each outbox that has one. A relay that can read the outbox takes precedence.
#[derive(Debug, Default)]
struct Relays<'a> {
    /// By the name of the outbox's entry.
    recorded: BTreeMap<String, Relay<'a>>,
    /// By the name and the ID of the outbox.
    unrecorded: BTreeMap<(Name<'a>, Option<&'a str>), Relay<'a>>,
}

/// Returns the part of an ID that the copies of a database share.
fn table_of(id: Option<&str>) -> Option<&str> {
    id?.split_once('.').map(|(table, _)| table)
}

impl Record {
    fn names(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.name).chain(&self.aliases)
    }

    /// Returns true if the name in the report refers to the address at which this outbox was read.
    fn has_address_of(&self, report: &RelayReport) -> bool {
        let mut known = self.scope.iter().chain(&self.id);
        self.names().any(|name| *name == report.outbox)
            && (report.scope.is_empty() || known.any(|value| report.scope.contains(value)))
    }

    fn is_duplicate_of(&self, other: &Self) -> bool {
        match (&self.id, &other.id) {
            (Some(id), Some(other_id)) => id == other_id,
            _ => self.name == other.name && self.principal == other.principal,
        }
    }
}

impl Relay<'_> {
    fn is_readable(self) -> bool {
        self.report.knows_lag(!self.session.problems.is_empty())
    }

    fn stall(self) -> Option<String> {
        if !self.is_readable() {
            return Some("its relay cannot use it".to_owned());
        }
        let idle = Duration::from_millis(self.report.stalled_ms);
        let reason = self.report.stalled_reason.as_ref().map_or_else(String::new, |it| format!(" ({it})"));
        (idle >= STALLED_AFTER).then(|| format!("due rows have not advanced for {}{reason}", span(idle)))
    }

    fn view(self, now: Now) -> OutboxView {
        OutboxView {
            name: self.report.outbox.clone(),
            lag_ms: self.is_readable().then_some(self.report.lag_ms),
            invalid: self.is_readable().then_some(self.report.invalid),
            last_seen_ms: millis(now.at.since(self.session.seen)),
            stalled: self.stall(),
        }
    }

    fn record(self) -> Record {
        Record {
            id: self.report.id.clone(),
            name: self.report.outbox.clone(),
            aliases: Vec::new(),
            scope: self.report.scope.clone(),
            principal: self.session.principal.clone(),
            is_abandoned: false,
        }
    }
}

/// Returns true if the session is a relay whose latest report shows that it can read its outbox.
pub(super) fn can_read(engine: &Engine, name: &NodeId) -> bool {
    let Some(session) = engine.workers().get(name) else { return false };
    session.relay.as_deref().is_some_and(|report| Relay { session, report }.is_readable())
}

impl Outbox {
    /// Returns the record that results from the outbox's relay, or from its absence.
    fn reviewed(&self, relay: Option<Relay<'_>>, now: Now) -> Record {
        let known = self.record.clone();
        match relay {
            Some(relay) if relay.is_readable() && relay.report.id.is_some() => {
                let aliases = known.names().filter(|name| **name != relay.report.outbox);
                let earlier = known.scope.iter().filter(|value| !relay.report.scope.contains(value));
                Record {
                    aliases: aliases.take(ALIASES_MAX).cloned().collect(),
                    scope: relay.report.scope.iter().chain(earlier).take(SCOPE_MAX).cloned().collect(),
                    ..relay.record()
                }
            }
            Some(_) => Record { is_abandoned: false, ..known },
            None => Record {
                is_abandoned: known.is_abandoned || now.at.since(self.seen) >= STALLED_AFTER,
                ..known
            },
        }
    }

    fn view_without_relay(&self, now: Now) -> OutboxView {
        OutboxView {
            name: self.record.name.clone(),
            lag_ms: None,
            invalid: None,
            last_seen_ms: millis(now.at.since(self.seen)),
            stalled: self.record.is_abandoned.then(|| "no relay is connected".to_owned()),
        }
    }
}

impl Outboxes {
    pub(super) fn recover(engine: &Engine, now: Now) -> Self {
        let outbox =
            |(key, record): (&str, _)| (key.to_owned(), Outbox { record, is_stored: true, seen: now.at });
        Self { recorded: engine.db().entries(Owner::Outboxes).map(outbox).collect(), ..Self::default() }
    }

    /// Returns the usage of all records, and of those of the authenticated caller that has the most.
    pub(super) fn tables(&self) -> [Table; 2] {
        let mut by_caller = BTreeMap::<&str, usize>::new();
        for caller in self.recorded.values().filter_map(|outbox| outbox.record.principal.as_deref()) {
            *by_caller.entry(caller).or_default() += 1;
        }
        let most = by_caller.into_values().max().unwrap_or(0);
        [
            Table { name: "outboxes", entries: self.recorded.len(), limit: RECORDS_MAX },
            Table { name: "outboxes_per_caller", entries: most, limit: RECORDS_PER_CALLER_MAX },
        ]
    }

    /// Reviews the records if the interval has passed.
    pub(super) fn tick(&mut self, engine: &mut Control<'_>, now: Now) {
        if now.at >= self.next_review {
            self.review(engine, now);
        }
    }

    /// Records new outboxes, and the changes of known ones.
    pub(super) fn review(&mut self, engine: &mut Control<'_>, now: Now) {
        self.next_review = now.at + REVIEW_INTERVAL;
        let relays = self.relays(engine, now);
        for (key, outbox) in &mut self.recorded {
            let relay = relays.recorded.get(key).copied();
            let record = outbox.reviewed(relay, now);
            outbox.is_stored &= record == outbox.record;
            outbox.record = record;
            outbox.seen = relay.map_or(outbox.seen, |relay| relay.session.seen);
        }
        let candidates = std::mem::take(&mut self.candidates);
        for relay in relays.unrecorded.values().copied().filter(|relay| relay.is_readable()) {
            let id = relay.report.id.as_ref();
            let since = id.and_then(|id| candidates.get(id)).copied().unwrap_or(now.at);
            if self.is_separate(relay, since, &relays) {
                self.add(relay.record(), now);
            } else if let Some(id) = id {
                self.candidates.insert(id.clone(), since);
            }
        }
        if engine.has_feature(Feature::Outboxes) {
            for (key, outbox) in self.recorded.iter_mut().filter(|(_, outbox)| !outbox.is_stored) {
                engine.put_entry(Owner::Outboxes, key, &outbox.record);
                outbox.is_stored = true;
            }
        }
    }

    /// Returns the recorded outboxes that have the table and the address of the relay's report, on any server.
    fn at_address(&self, relay: Relay<'_>) -> Vec<(&String, &Outbox)> {
        let Some(table) = table_of(relay.report.id.as_deref()) else { return Vec::new() };
        let matches =
            |it: &Record| it.has_address_of(relay.report) && table_of(it.id.as_deref()) == Some(table);
        self.recorded.iter().filter(|(_, it)| matches(&it.record)).collect()
    }

    /// Returns true unless the relay of another server may be left over from a failover to the server that appeared at `since`.
    fn is_separate(&self, relay: Relay<'_>, since: Instant, relays: &Relays<'_>) -> bool {
        self.at_address(relay).into_iter().filter_map(|(key, _)| relays.recorded.get(key)).all(|other| {
            let end = since + if other.is_readable() { COPY_AFTER } else { STALLED_AFTER };
            relay.session.seen >= end && other.session.seen >= end
        })
    }

    /// Returns the entry that the relay of a new server takes over.
    fn predecessor(&self, relay: Relay<'_>, relays: &Relays<'_>) -> Option<&String> {
        self.at_address(relay)
            .into_iter()
            .filter(|&(key, _)| !relays.recorded.contains_key(key))
            .max_by_key(|&(_, it)| (!it.record.is_abandoned, it.seen))
            .map(|(key, _)| key)
    }

    fn add(&mut self, record: Record, now: Now) {
        let records = || self.recorded.values().map(|outbox| &outbox.record);
        let own = records().filter(|it| it.principal.is_some() && it.principal == record.principal);
        if own.count() >= RECORDS_PER_CALLER_MAX || records().any(|it| it.is_duplicate_of(&record)) {
            return;
        }
        let mut keys = (0..RECORDS_MAX).map(|number| number.to_string());
        if let Some(key) = keys.find(|key| !self.recorded.contains_key(key)) {
            self.recorded.insert(key, Outbox { record, is_stored: false, seen: now.at });
        }
    }

    /// Removes the outboxes of this name that have no relay.
    ///
    /// # Errors
    /// There is no such outbox.
    pub(super) fn remove(&mut self, engine: &mut Control<'_>, now: Now, name: &str) -> Result<(), ApiError> {
        let Relays { recorded, unrecorded } = self.relays(engine, now);
        let has_relay = recorded.values().chain(unrecorded.values()).any(|it| it.report.outbox == name);
        let is_removed =
            |key: &String, it: &mut Outbox| it.record.name == name && !recorded.contains_key(key);
        let removed: Vec<_> = self.recorded.extract_if(.., is_removed).collect();
        for (key, _) in &removed {
            engine.remove_entry(Owner::Outboxes, key);
        }
        let name = text::excerpt(name, 128);
        match (removed.is_empty(), has_relay) {
            (false, _) => Ok(()),
            (true, true) => Err(ApiError::new(
                ApiErrorKind::Conflict,
                format!("outbox {name:?} has a relay; stop its relays first"),
            )),
            (true, false) => Err(ApiError::new(
                ApiErrorKind::NotFound,
                format!("outbox {name:?} not found; taskd worker list shows the outboxes"),
            )),
        }
    }

    /// Lists the outboxes that are recorded or have a relay, sorted by name.
    pub(super) fn views(&self, engine: &Engine, now: Now) -> Vec<OutboxView> {
        let relays = self.relays(engine, now);
        let recorded = self.recorded.iter().map(|(key, outbox)| match relays.recorded.get(key) {
            Some(relay) => relay.view(now),
            None => outbox.view_without_relay(now),
        });
        let unrecorded = relays.unrecorded.values().take(RECORDS_MAX).map(|relay| relay.view(now));
        let mut views: Vec<_> = recorded.chain(unrecorded).collect();
        views.sort_by(|a, b| a.name.cmp(&b.name));
        views
    }

    /// Describes the stalled outboxes for the status.
    pub(super) fn problems(&self, engine: &Engine, now: Now) -> impl Iterator<Item = Finding> {
        let describe = |OutboxView { name, stalled, .. }| {
            let hint = "check its workers and their logs; if this copy of the outbox is no longer in use, stop its relays \
                        and run taskd worker remove-outbox NAME";
            Some(finding(format!("outbox {name} is stalled: {}", stalled?), Some(hint.to_owned()), None))
        };
        self.views(engine, now).into_iter().filter_map(describe).take(DESCRIBED_MAX)
    }

    /// Matches the connected relays with the records. A relay or a record without an ID matches by its caller and name.
    fn relays<'a>(&self, engine: &'a Engine, now: Now) -> Relays<'a> {
        let mut by_id: BTreeMap<&str, &String> = BTreeMap::new();
        let mut by_name = BTreeMap::new();
        for (key, Outbox { record, .. }) in &self.recorded {
            by_id.extend(record.id.as_deref().map(|id| (id, key)));
            by_name.insert((record.principal.as_deref(), record.name.as_str()), (key, record.id.is_some()));
        }
        let mut connected = Vec::new();
        for (_, session) in engine.workers().iter() {
            let is_connected =
                !session.is_leaving && now.at.since(session.seen) <= engine.workers().silence_max();
            let Some(report) = session.relay.as_deref().filter(|_| is_connected) else { continue };
            connected.push(Relay { session, report });
        }
        // Known IDs come first, so that a new one only takes over a record without a relay.
        connected.order_by_key(|relay| {
            let id = relay.report.id.as_deref();
            (id.is_none(), id.is_some_and(|id| !by_id.contains_key(id)), !relay.is_readable())
        });
        let mut relays = Relays::default();
        for relay in connected {
            let id = relay.report.id.as_deref();
            let name = (relay.session.principal.as_deref(), relay.report.outbox.as_str());
            let namesake = by_name.get(&name).filter(|(_, has_id)| !has_id || id.is_none());
            let key = id
                .and_then(|id| by_id.get(id).copied())
                .or_else(|| self.predecessor(relay, &relays))
                .or_else(|| namesake.map(|(key, _)| *key));
            by_id.extend(id.zip(key));
            let best = match key {
                Some(key) => relays.recorded.entry(key.clone()).or_insert(relay),
                None => relays.unrecorded.entry((name, id)).or_insert(relay),
            };
            if relay.is_readable() && !best.is_readable() {
                *best = relay;
            }
        }
        relays
    }
}
