//! Persistent conditions: an old backlog of a kind, a kind that mostly fails, and a degraded cluster.
//!
//! A reported condition is an entry in the log, so a new leader neither repeats it nor misses its recovery. To prevent flapping,
//! a change must last for some time, and the conditions of kinds clear at half the threshold at which they begin.

use std::collections::BTreeMap;
use std::time::Duration;

use clock::Instant;
use proto::notify::{Condition, Event, Notice, Route};
use proto::task::TaskState;
use task_engine::{Control, Engine, Now, span};
use task_store::{Owner, Tally};

use crate::Notices;
use crate::common_errors::CommonErrors;
use crate::routing::new_notice;

/// The name prefix of the condition entries.
pub(crate) const PREFIX: &str = "condition";

/// Maximum length of a reason, in bytes. It can list several problems of the cluster.
const REASON_BYTES_MAX: usize = 1_900;

/// Time between two checks of the kinds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Longest time for which a backlog must remain old. A task that was blocked or snoozed is old as soon as it is queued.
const BACKLOG_HOLD_MAX: Duration = Duration::from_secs(60);

/// Longest time for which a condition must be absent before its recovery is reported.
const RECOVERY_HOLD_MAX: Duration = Duration::from_secs(300);

/// Number of attempts from which the failure rate of a kind is evaluated.
const ATTEMPTS_MIN: u64 = 5;

/// Time after which a kind with too few attempts is no longer tracked.
const IDLE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// Upper bound on the tracked conditions of kinds, because submitters choose the kinds. Their entries occupy about 2 MiB.
pub const TRACKED_MAX: usize = 8_192;

/// Time for which the status reports that a condition could not be tracked.
const UNTRACKED_FOR: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    target: String,
    condition: Condition,
    /// Empty for the cluster.
    kind: String,
}

impl Key {
    fn entry_name(&self) -> String {
        format!("{PREFIX} {} {} {}", self.target, self.condition.as_str(), self.kind)
    }

    fn threshold(&self, routes: &BTreeMap<String, Route>) -> Option<Duration> {
        threshold(routes.get(&self.target)?, self.condition, &self.kind)
    }
}

/// Returns the threshold of a route that subscribes to this condition of this kind.
fn threshold(route: &Route, condition: Condition, kind: &str) -> Option<Duration> {
    let after = Duration::from_millis(condition.after_ms(route)?);
    let is_selected = condition == Condition::Degraded
        || route.kinds.is_empty()
        || route.kinds.iter().any(|pattern| text::matches_pattern(pattern, kind));
    is_selected.then_some(after)
}

/// The state of one condition for one target.
#[derive(Debug, Default)]
struct Tracker {
    /// The highest number of problems that was reported, or zero if the condition is not in effect.
    reported: usize,
    /// An unreported change: whether it is a recovery, and the time at which it was first observed.
    change: Option<(bool, Instant)>,
    /// The attempts of a kind since its last evaluation.
    window: Option<Window>,
}

#[derive(Debug, Default)]
struct Window {
    since: Option<Instant>,
    failed: u64,
    succeeded: u64,
    errors: CommonErrors,
}

impl Tracker {
    /// Records the current number of problems. Returns true if an increase has lasted for `hold`, or a recovery for `recovery_hold`.
    fn observe(&mut self, now: Instant, problems: usize, hold: Duration, recovery_hold: Duration) -> bool {
        let is_recovery = problems == 0 && self.reported > 0;
        let earlier = self.change.take().filter(|(was_recovery, _)| *was_recovery == is_recovery);
        if !is_recovery && problems <= self.reported {
            return false;
        }
        let since = earlier.map_or(now, |(_, since)| since);
        let is_due =
            now.since(since) >= if is_recovery { recovery_hold.min(RECOVERY_HOLD_MAX) } else { hold };
        if is_due {
            self.reported = problems;
        } else {
            self.change = Some((is_recovery, since));
        }
        is_due
    }

    /// Returns the reason of a notice if the backlog has become old or has recovered.
    fn check_backlog(&mut self, engine: &Engine, now: Now, kind: &str, after: Duration) -> Option<String> {
        let age = engine.db().oldest_queued_ms(kind).map_or(Duration::ZERO, |since_ms| age(now, since_ms));
        let is_old = age >= if self.reported > 0 { after / 2 } else { after };
        self.observe(now.at, is_old.into(), after.min(BACKLOG_HOLD_MAX), after).then(|| {
            if !is_old {
                return "the backlog has cleared".to_owned();
            }
            let paused = engine.db().settings().kind_pause(kind).map_or("", |_| "; the kind is paused");
            format!("the oldest task has been waiting for {}{paused}", span(age))
        })
    }

    /// Returns the reason of a notice if the kind has begun to fail or has recovered. A kind without attempts does neither.
    /// If `is_crowded`, a kind with few attempts is not tracked beyond its period, so that it cannot displace a busy one.
    fn check_attempts(&mut self, now: Now, after: Duration, is_crowded: bool) -> Option<String> {
        let idle_max = if is_crowded && self.reported == 0 { after } else { IDLE_MAX };
        let window = self.window.get_or_insert_default();
        let period = now.at.since(*window.since.get_or_insert(now.at));
        let (failed, all) = (window.failed, window.failed + window.succeeded);
        if period < if all < ATTEMPTS_MIN { idle_max } else { after } {
            return None;
        }
        let errors = self.window.take()?.errors;
        let is_failing = all >= ATTEMPTS_MIN && failed > all / if self.reported > 0 { 4 } else { 2 };
        self.observe(now.at, is_failing.into(), Duration::ZERO, Duration::ZERO).then(|| {
            let rate = format!("{failed} of {all} attempts failed in {}", span(period));
            match errors.most_common().filter(|_| is_failing) {
                Some(error) => format!("{rate}; most common error: {error}"),
                None => rate,
            }
        })
    }
}

const fn age(now: Now, since_ms: u64) -> Duration {
    Duration::from_millis(now.wall_ms.saturating_sub(since_ms))
}

#[derive(Debug, Default)]
pub(crate) struct Conditions {
    trackers: BTreeMap<Key, Tracker>,
    next_check: Instant,
    /// The latest kind of each target that could not be tracked, and the time until which that is reported.
    untracked: BTreeMap<String, (String, Instant)>,
}

impl Conditions {
    pub(crate) fn recover(engine: &Engine) -> Self {
        let trackers = engine.db().entries(Owner::Failing).map(|(_, (target, condition, kind, reported))| {
            (Key { target, condition, kind }, Tracker { reported, ..Tracker::default() })
        });
        Self { trackers: trackers.collect(), ..Self::default() }
    }

    /// Deletes the conditions that the `routes` do not subscribe to.
    pub(crate) fn retain(&mut self, engine: &mut Control<'_>, routes: &BTreeMap<String, Route>) {
        for (key, _) in self.trackers.extract_if(.., |key, _| key.threshold(routes).is_none()) {
            engine.remove_entry(Owner::Failing, &key.entry_name());
        }
        self.untracked.retain(|target, (kind, _)| {
            let is_subscribed = |route| {
                [Condition::Backlog, Condition::Failing]
                    .iter()
                    .any(|it| threshold(route, *it, kind).is_some())
            };
            routes.get(target).is_some_and(is_subscribed)
        });
    }

    /// Describes the targets that have recently missed conditions because of [`TRACKED_MAX`].
    pub(crate) fn untracked(&self) -> impl Iterator<Item = String> {
        self.untracked.iter().map(|(target, (kind, _))| {
            format!(
                "notification target {target} can miss the backlogs and failures of some kinds, such as {kind:?}, \
                 because the limit of {} tracked conditions was reached",
                text::count(TRACKED_MAX as u64)
            )
        })
    }

    fn track(&mut self, target: &str, condition: Condition, kind: &str) -> Option<&mut Tracker> {
        let key = Key { target: target.to_owned(), condition, kind: kind.to_owned() };
        if self.trackers.len() < TRACKED_MAX || self.trackers.contains_key(&key) {
            return Some(self.trackers.entry(key).or_default());
        }
        self.untracked.insert(key.target, (key.kind, self.next_check + UNTRACKED_FOR));
        None
    }
}

impl Notices {
    /// Returns the number of conditions that count against [`TRACKED_MAX`].
    pub fn tracked_conditions(&self) -> usize {
        self.conditions.trackers.len()
    }

    /// Counts the attempts of one turn toward the failure rates of their kinds.
    pub fn count_attempts(&mut self, tally: &Tally) {
        for (target, route) in self.routes.iter().filter(|(_, route)| route.failing_after_ms.is_some()) {
            let failed = tally.failed_attempts.iter().map(|(kind, count)| (kind, *count, 0));
            let succeeded = tally
                .ended
                .iter()
                .filter_map(|(kind, states)| Some((kind, 0, *states.get(&TaskState::Succeeded)?)));
            for (kind, failed, succeeded) in failed.chain(succeeded) {
                let condition = Condition::Failing;
                // A kind is tracked from its first failure.
                let tracker = if failed > 0 && threshold(route, condition, kind).is_some() {
                    self.conditions.track(target, condition, kind)
                } else {
                    self.conditions.trackers.get_mut(&Key {
                        target: target.clone(),
                        condition,
                        kind: kind.clone(),
                    })
                };
                if let Some(window) = tracker.map(|tracker| tracker.window.get_or_insert_default()) {
                    window.failed += failed;
                    window.succeeded += succeeded;
                    for (error, count) in tally.errors.get(kind).filter(|_| failed > 0).into_iter().flatten()
                    {
                        window.errors.add(error, *count);
                    }
                }
            }
        }
    }

    /// Reports the conditions of kinds that have begun or cleared.
    pub(crate) fn check_kinds(&mut self, engine: &mut Control<'_>, now: Now) {
        if now.at < self.conditions.next_check {
            return;
        }
        self.conditions.next_check = now.at + CHECK_INTERVAL;
        self.check_suspensions(engine, now);
        for (target, route) in self.routes.iter().filter(|(_, route)| route.backlog_after_ms.is_some()) {
            for (kind, since_ms) in engine.db().backlogs() {
                if threshold(route, Condition::Backlog, kind).is_some_and(|after| age(now, since_ms) >= after)
                    && self.conditions.track(target, Condition::Backlog, kind).is_none()
                {
                    break;
                }
            }
        }
        self.conditions.untracked.retain(|_, (_, until)| now.at < *until);
        let is_crowded = self.conditions.trackers.len() >= TRACKED_MAX;
        let mut changes = Vec::new();
        self.conditions.trackers.retain(|key, tracker| {
            let reason = key.threshold(&self.routes).and_then(|after| match key.condition {
                Condition::Backlog => tracker.check_backlog(engine, now, &key.kind, after),
                Condition::Failing => tracker.check_attempts(now, after, is_crowded),
                Condition::Degraded => None,
            });
            changes.extend(reason.map(|reason| (key.clone(), tracker.reported, reason)));
            tracker.reported > 0 || tracker.change.is_some() || tracker.window.is_some()
        });
        for (key, reported, reason) in changes {
            self.report_condition(engine, &key, reported, &reason);
        }
    }

    /// Records the problems that degrade the cluster. An additional problem is reported again, so that an old one does not hide it.
    pub fn observe_health(&mut self, engine: &mut Control<'_>, now: Now, problems: &[String]) {
        let mut changes = Vec::new();
        for (target, route) in &self.routes {
            let Some(after) = route.degraded_after_ms.map(Duration::from_millis) else { continue };
            let key = Key { target: target.clone(), condition: Condition::Degraded, kind: String::new() };
            if self.conditions.trackers.entry(key.clone()).or_default().observe(
                now.at,
                problems.len(),
                after,
                after,
            ) {
                changes.push(key);
            }
        }
        let reason = if problems.is_empty() {
            "the reported problems are resolved".to_owned()
        } else {
            problems.join("; ")
        };
        for key in changes {
            self.report_condition(engine, &key, problems.len(), &reason);
        }
    }

    fn report_condition(&mut self, engine: &mut Control<'_>, key: &Key, problems: usize, reason: &str) {
        let Key { target, condition, kind } = key;
        let subject = match condition {
            Condition::Backlog => format!("queue of kind {kind}"),
            Condition::Failing => format!("kind {kind}"),
            Condition::Degraded => "cluster".to_owned(),
        };
        let reason = text::excerpt(reason, REASON_BYTES_MAX);
        let notice = Notice { reason, ..new_notice(engine, Event::Recovered, subject, "") };
        if problems == 0 {
            self.outbox.push(engine, target, notice);
            engine.remove_entry(Owner::Failing, &key.entry_name());
        } else {
            self.outbox.push(
                engine,
                target,
                Notice { event: Event::Failed, condition: Some(*condition), ..notice },
            );
            engine.put_entry(Owner::Failing, &key.entry_name(), &(target, condition, kind, problems));
        }
    }
}
