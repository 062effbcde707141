//! The change feed: a ring buffer of compact events, which are formatted only when a client reads them.
//!
//! Events wait in [`Journal::pending`] until all earlier decisions have committed. They are then numbered and published, which
//! wakes the followers. Under load, this happens at most every [`PUBLISH_INTERVAL`], so that similar events can be merged.

mod entry;

use std::collections::VecDeque;
use std::time::Duration;

use clock::Instant;
use proto::Epoch;
use proto::api::{ApiError, ApiErrorKind};
use proto::change::CHANGES_MAX;

pub(crate) use self::entry::{Entry, FeedEvent};

/// Minimum interval between two publications of events.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum interval between publications while many tasks change, so that more events are merged.
const BUSY_PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Number of the newest changes that are searched for one into which a new event can be merged.
const MERGE_WINDOW: u64 = 16;

/// Number of events that may wait for their commit. Beyond it, similar events are merged early.
const PENDING_MAX: usize = 2 * CHANGES_MAX;

/// Number of calls that may wait for changes at the same time.
const FOLLOWERS_MAX: usize = 1_000;

/// A reader's position in the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// Sequence number of the first change that the reader receives.
    pub(crate) from: u64,
    /// True if earlier changes may be missing.
    pub(crate) reset: bool,
}

#[derive(Debug)]
struct Follower<R> {
    until: Instant,
    reply: R,
}

/// The newest changes, and the calls that wait for the next one. `R` is the reply handle of a call.
#[derive(Debug)]
pub(crate) struct Journal<R> {
    epoch: Epoch,
    ring: VecDeque<Entry>,
    /// Sequence number of the next change to be published. The newest entry of the ring has the preceding number.
    next: u64,
    /// Unpublished events, oldest first, each with the number of its turn.
    pending: Vec<(u64, Entry)>,
    turn: u64,
    committed: u64,
    shown_at: Option<Instant>,
    /// Sequence number of the newest change that a client has read. Later changes can still absorb similar events.
    read: u64,
    followers: Vec<Follower<R>>,
}

impl<R> Journal<R> {
    /// Creates the feed of a term, with initial events that need no commit.
    pub(crate) fn new(epoch: Epoch, first: impl IntoIterator<Item = Entry>) -> Self {
        let ring: VecDeque<_> = first.into_iter().collect();
        Self {
            epoch,
            next: ring.len() as u64 + 1,
            ring,
            pending: Vec::new(),
            turn: 0,
            committed: 0,
            shown_at: None,
            read: 0,
            followers: Vec::new(),
        }
    }

    /// Adds the events of one turn of the owner loop.
    pub(crate) fn add(&mut self, entries: impl IntoIterator<Item = Entry>) {
        let before = self.pending.len();
        let turn = self.turn + 1;
        let mut repeats = 0;
        for entry in entries {
            // A long series of similar state changes will be merged anyway, so its remainder is merged now to save memory.
            match (self.pending[before..].last_mut(), &entry.event) {
                (Some((_, Entry { event: FeedEvent::Moved(last), .. })), FeedEvent::Moved(moved))
                    if last.merge_key() == moved.merge_key() =>
                {
                    repeats += 1;
                    if repeats > entry::ALONE_MAX {
                        last.merge(moved);
                        continue;
                    }
                }
                _ => repeats = 0,
            }
            self.pending.push((turn, entry));
        }
        if self.pending.len() > before {
            self.turn = turn;
        }
        if self.pending.len() > PENDING_MAX {
            self.pending = entry::merge(std::mem::take(&mut self.pending));
            let surplus = self.pending.len().saturating_sub(CHANGES_MAX);
            if surplus > 0 {
                // The gap in the sequence numbers signals to readers that changes are missing.
                self.pending.drain(..surplus);
                self.ring.clear();
                self.next += 1;
            }
        }
    }

    /// Returns the newest turn whose events wait for their commit, for [`committed`](Self::committed), or `None` if there is
    /// none.
    pub(crate) fn uncommitted(&self) -> Option<u64> {
        (self.committed < self.turn).then_some(self.turn)
    }

    /// Allows the events up to this turn to be published.
    pub(crate) fn committed(&mut self, turn: u64) {
        self.committed = self.committed.max(turn);
    }

    /// Publishes the events whose changes have committed, unless the last publication was too recent. Returns the position of the
    /// new events, and the calls that were waiting for them.
    pub(crate) fn show(&mut self, now: Instant) -> Option<(Place, Vec<R>)> {
        let pace = if self.pending.len() > entry::ALONE_MAX as usize {
            BUSY_PUBLISH_INTERVAL
        } else {
            PUBLISH_INTERVAL
        };
        if self.pending.is_empty() || self.shown_at.is_some_and(|at| now.since(at) < pace) {
            return None;
        }
        let ready = self.pending.iter().take_while(|(turn, _)| *turn <= self.committed).count();
        if ready == 0 {
            return None;
        }
        self.shown_at = Some(now);
        let place = Place { from: self.next, reset: false };
        for (_, entry) in entry::merge(self.pending.drain(..ready).collect()) {
            let unread = (self.next - 1).saturating_sub(self.read).min(MERGE_WINDOW) as usize;
            if self.ring.iter_mut().rev().take(unread).any(|known| known.take_up(&entry)) {
                continue;
            }
            if self.ring.len() == CHANGES_MAX {
                self.ring.pop_front();
            }
            self.ring.push_back(entry);
            self.next += 1;
        }
        let woken = std::mem::take(&mut self.followers);
        Some((place, woken.into_iter().map(|follower| follower.reply).collect()))
    }

    /// Returns the position that follows the change `after`, or the beginning of the ring.
    ///
    /// # Errors
    /// `after` is not a valid change ID.
    pub(crate) fn place(&self, after: Option<&str>) -> Result<Place, ApiError> {
        let oldest = self.next - self.ring.len() as u64;
        let Some(text) = after else { return Ok(Place { from: oldest, reset: false }) };
        let id = text.split_once('.').and_then(|(epoch, number)| {
            Some((epoch.parse::<u64>().ok()?, number.parse::<u64>().ok()?.checked_add(1)?))
        });
        let (epoch, from) = id.ok_or_else(|| {
            let shown = text::shorten_chars(text, 40);
            ApiError::new(
                ApiErrorKind::Invalid,
                format!("invalid change ID {shown:?}: use the value of `next` from the previous response"),
            )
        })?;
        let known = epoch == self.epoch.0 && (oldest..=self.next).contains(&from);
        Ok(if known { Place { from, reset: false } } else { Place { from: oldest, reset: true } })
    }

    /// Returns true if there are changes at or after this position.
    pub(crate) const fn has(&self, place: Place) -> bool {
        place.from < self.next
    }

    /// Returns the changes from a position onward, each with its sequence number.
    pub(crate) fn from(&self, place: Place) -> impl Iterator<Item = (u64, &Entry)> {
        let oldest = self.next - self.ring.len() as u64;
        let skipped = usize::try_from(place.from.saturating_sub(oldest)).unwrap_or(usize::MAX);
        (oldest..self.next).zip(&self.ring).skip(skipped)
    }

    /// Records that a client has read the changes up to this sequence number.
    pub(crate) fn was_read(&mut self, number: u64) {
        self.read = self.read.max(number);
    }

    /// Returns the ID of the change with this sequence number.
    pub(crate) fn id(&self, number: u64) -> String {
        format!("{}.{number}", self.epoch)
    }

    /// Registers a call that waits for the next change. Returns `reply` as the error if too many calls are already waiting.
    pub(crate) fn follow(
        &mut self,
        until: Instant,
        reply: R,
        is_closed: impl Fn(&R) -> bool,
    ) -> Result<(), R> {
        if self.followers.len() >= FOLLOWERS_MAX {
            self.followers.retain(|follower| !is_closed(&follower.reply));
        }
        if self.followers.len() >= FOLLOWERS_MAX {
            return Err(reply);
        }
        self.was_read(self.next - 1);
        self.followers.push(Follower { until, reply });
        Ok(())
    }

    /// Removes and returns the calls whose timeouts have expired, with the position from which they continue.
    pub(crate) fn expire(&mut self, now: Instant) -> (Place, Vec<R>) {
        let (over, left) = std::mem::take(&mut self.followers).into_iter().partition(|it| it.until <= now);
        self.followers = left;
        let over: Vec<Follower<R>> = over;
        (Place { from: self.next, reset: false }, over.into_iter().map(|follower| follower.reply).collect())
    }

    /// Removes and returns all waiting calls, because this term has ended.
    pub(crate) fn close(&mut self) -> Vec<R> {
        std::mem::take(&mut self.followers).into_iter().map(|follower| follower.reply).collect()
    }
}

#[cfg(test)]
mod tests {
    use proto::TaskId;
    use proto::task::{TaskSpec, TaskState};
    use task_store::{Moved, Task};

    use super::*;

    fn moved(id: u128, to: TaskState) -> Entry {
        named(id, format!("scrub-{id}"), to)
    }

    fn named(id: u128, name: String, to: TaskState) -> Entry {
        let spec = TaskSpec { name: Some(name), ..TaskSpec::new("noop", vec![]) };
        let mut task = Task::new(TaskId::from_u128(id), spec, None, 1);
        match to {
            TaskState::Queued => {}
            TaskState::Running => task.transition(task_store::Transition::Start),
            _ => task.finish(to, 1),
        }
        Entry { at_ms: 1, event: FeedEvent::Moved(Moved::of(&task, None)) }
    }

    fn at(ms: u64) -> Instant {
        Instant::default() + Duration::from_millis(ms)
    }

    fn numbers(journal: &Journal<&'static str>, place: Place) -> Vec<u64> {
        journal.from(place).map(|(number, _)| number).collect()
    }

    #[test]
    fn nothing_is_shown_before_its_commit_and_ids_of_elsewhere_begin_anew() {
        let mut journal = Journal::new(Epoch(7), [Entry { at_ms: 0, event: FeedEvent::Leads }]);
        let start = journal.place(None).unwrap();
        assert_eq!((start, numbers(&journal, start)), (Place { from: 1, reset: false }, vec![1]));
        let end = journal.place(Some("7.1")).unwrap();
        assert!(!journal.has(end));
        assert!(journal.follow(at(500), "a", |_| false).is_ok());
        journal.add([moved(1, TaskState::Queued)]);
        let turn = journal.uncommitted().expect("it waits for a commit");
        assert_eq!(journal.show(at(0)), None);
        journal.committed(turn);
        let (place, woken) = journal.show(at(0)).expect("committed");
        assert_eq!((place, woken, numbers(&journal, place)), (end, vec!["a"], vec![2]));

        // Events that follow immediately are merged and published later.
        journal.add((0..2_880).map(|id| moved(id, TaskState::Queued)));
        journal.committed(journal.turn);
        assert_eq!(journal.show(at(999)), None);
        let (place, _) = journal.show(at(1_000)).expect("later");
        let shown: Vec<_> = journal.from(place).map(|(_, entry)| entry.clone()).collect();
        assert!(
            matches!(&shown[..], [Entry { event: FeedEvent::Moved(moved), .. }] if moved.count == 2_880 && moved.last == TaskId::from_u128(2_879)),
            "{shown:?}"
        );
        // An unread change absorbs further similar events.
        for (ms, number, count) in [(2_000, 3, 2_900), (3_000, 4, 20)] {
            journal.add((0..20).map(|id| moved(id, TaskState::Queued)));
            journal.committed(journal.turn);
            journal.show(at(ms)).expect("later");
            let last = journal.from(start).last().expect("there is one");
            assert!(
                matches!(&last.1.event, FeedEvent::Moved(moved) if (last.0, moved.count) == (number, count)),
                "{last:?}"
            );
            journal.was_read(number);
        }
        for other in ["6.2", "8.2", "7.5", "7.0x", "", "7"] {
            match journal.place(Some(other)) {
                Ok(place) => assert_eq!(place, Place { from: 1, reset: true }, "{other}"),
                Err(error) => assert!(error.message.contains("invalid change ID"), "{other}"),
            }
        }
        assert!(journal.place(Some("7.0x")).is_err() && journal.place(Some("7.0")).is_ok_and(|it| !it.reset));
    }

    #[test]
    fn what_has_left_the_ring_is_a_reset_and_a_flood_is_bounded() {
        let mut journal: Journal<&'static str> = Journal::new(Epoch(1), []);
        let unlike = |number: usize| {
            let name = format!("{}-", char::from_u32(0x4e00 + number as u32).unwrap());
            named(number as u128, name, TaskState::Queued)
        };
        journal.add((0..CHANGES_MAX).map(unlike));
        journal.committed(journal.turn);
        assert!(journal.show(at(0)).is_some());
        assert_eq!(journal.place(Some("1.0")), Ok(Place { from: 1, reset: false }));
        journal.add([unlike(0)]);
        journal.committed(journal.turn);
        assert!(journal.show(at(2_000)).is_some());
        assert_eq!(journal.place(Some("1.0")), Ok(Place { from: 2, reset: true }));
        assert_eq!(journal.place(Some("1.1")), Ok(Place { from: 2, reset: false }));

        // Nothing commits, so the oldest events are dropped and every reader receives a reset.
        for _ in 0..4 {
            journal.add((0..PENDING_MAX).map(unlike));
        }
        assert!(journal.pending.len() <= PENDING_MAX, "{}", journal.pending.len());
        journal.committed(u64::MAX);
        assert!(journal.show(at(4_000)).is_some());
        assert!(journal.place(Some(&format!("1.{}", CHANGES_MAX + 1))).is_ok_and(|place| place.reset));
    }
}
