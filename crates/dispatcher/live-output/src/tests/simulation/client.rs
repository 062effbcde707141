//! A reader that checks every event against what was written.

use std::collections::{BTreeMap, BTreeSet};

use proto::output::{CURSOR_BYTES_MAX, EventKind, StreamEvent};
use proto::{AttemptId, TaskId};
use rand::RngExt as _;
use rand::rngs::StdRng;

use super::Truth;
use crate::tests::world::{Follower, World};

pub(super) struct Client {
    follower: Follower,
    /// The latest announced attempt of each task.
    current: BTreeMap<TaskId, u32>,
    /// The number of bytes that were received or announced as missing.
    offsets: BTreeMap<AttemptId, usize>,
    /// The attempts that have had their gap of unknown size.
    lost: BTreeSet<AttemptId>,
    has_purge_gap: bool,
    pub(super) gaps: usize,
    pub(super) has_ended: bool,
}

impl Client {
    pub(super) const fn new(id: TaskId) -> Self {
        Self {
            follower: Follower::of(id),
            current: BTreeMap::new(),
            offsets: BTreeMap::new(),
            lost: BTreeSet::new(),
            has_purge_gap: false,
            gaps: 0,
            has_ended: false,
        }
    }

    /// Reads a page of a random size. The connection may break after any event.
    pub(super) fn poll(&mut self, world: &mut World, truth: &Truth, rng: &mut StdRng) {
        let mut page = world.poll(&self.follower, rng.random_range(1..2_000)).unwrap();
        if rng.random_bool(0.5) {
            page.events.truncate(rng.random_range(0..=page.events.len()));
            page.cursor = None;
        }
        for event in self.follower.consume(page) {
            self.check(truth, &event);
        }
    }

    fn check(&mut self, truth: &Truth, event: &StreamEvent) {
        assert!(event.cursor.len() <= CURSOR_BYTES_MAX);
        assert!(!self.has_ended || event.kind == EventKind::End, "{event:?} follows the end");
        self.gaps += usize::from(event.kind == EventKind::Gap);
        let id = AttemptId { task: event.task, number: event.attempt };
        match event.kind {
            EventKind::End => {
                assert!(truth.is_finished);
                self.assert_complete(truth, |_| true);
                assert!(self.has_purge_gap || truth.attempts.keys().all(|id| self.is_complete(truth, *id)));
                self.has_ended = true;
            }
            EventKind::Gap if event.attempt == 0 => {
                assert!(!truth.purged.is_empty());
                self.has_purge_gap = true;
            }
            EventKind::Attempt => {
                assert!(self.current.insert(id.task, id.number).is_none_or(|earlier| earlier < id.number));
                let began_ms = truth.attempts[&id].began_ms;
                let has_preceded = |task| truth.finished_ms.get(&task).is_some_and(|ms| *ms < began_ms);
                self.assert_complete(truth, |it| has_preceded(it.task) || it.task == id.task && it < id);
            }
            _ => {
                assert_eq!(self.current.get(&id.task), Some(&id.number));
                assert!(!self.lost.contains(&id), "{event:?} follows the loss");
                let written = &truth.attempts[&id];
                let offset = self.offsets.entry(id).or_default();
                assert!(written.text[*offset..].starts_with(&event.text), "{event:?} at {offset}");
                *offset += event.text.len() + event.missing_bytes.unwrap_or(0) as usize;
                assert!(*offset <= written.text.len());
                if event.kind == EventKind::Gap && event.missing_bytes.is_none() {
                    assert!(written.is_lost);
                    self.lost.insert(id);
                }
            }
        }
    }

    fn is_complete(&self, truth: &Truth, id: AttemptId) -> bool {
        let written = &truth.attempts[&id];
        let offset = self.offsets.get(&id).copied().unwrap_or(0);
        if written.is_lost { self.lost.contains(&id) } else { offset == written.text.len() }
    }

    /// Asserts that the selected attempts have been read completely, unless they were purged.
    fn assert_complete(&self, truth: &Truth, selects: impl Fn(AttemptId) -> bool) {
        for id in truth.attempts.keys().filter(|id| selects(**id) && !truth.purged.contains(&id.task)) {
            assert!(self.is_complete(truth, *id), "{id} is incomplete");
        }
    }
}
