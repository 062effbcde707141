//! The readers of one request, and the division of its response among them.

use std::collections::BTreeSet;
use std::time::Duration;

use live_output::{Absent, PAGE_BYTES_MAX, Reader, Status};
use proto::TaskId;
use proto::api::ApiError;
use proto::output::{OutputAccess, StreamPage, StreamPosition, StreamResponse};

use crate::output::Term;

/// Size from which no event is added to a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A reader, or the reason why it cannot continue.
type Slot = Result<Reader, ApiError>;

/// The conditions under which a poll without pages continues.
#[derive(Default)]
pub(super) struct Pause {
    /// The time after which awaited text becomes a gap.
    pub(super) at_most: Option<Duration>,
    /// Whether the facts about a task have yet to arrive.
    pub(super) is_loading: bool,
}

/// The readers of a request, in its order.
pub(super) struct Poll(Vec<Slot>);

impl Poll {
    pub(super) fn new(positions: Vec<StreamPosition>) -> Self {
        Self(positions.into_iter().map(|it| Reader::new(it.id, it.after.as_deref())).collect())
    }

    /// Returns the tasks that are read, each once.
    pub(super) fn tasks(&self) -> Vec<TaskId> {
        Vec::from_iter(BTreeSet::from_iter(self.0.iter().flatten().map(Reader::id)))
    }

    /// Finishes the readers of tasks that cannot be followed.
    pub(super) fn finish_absent(&mut self, absent: &[(TaskId, Absent)]) {
        for slot in &mut self.0 {
            let Ok(reader) = slot else { continue };
            match absent.iter().find(|(id, _)| *id == reader.id()) {
                Some((_, Absent::Purged(state))) => reader.read_purged(*state),
                Some((_, Absent::Rejected(error))) => *slot = Err(error.clone()),
                None => {}
            }
        }
    }

    /// Fills the pages. Every reader gets an equal share of the response, and then those that have more share
    /// the rest. Returns `None` if the term has ended.
    pub(super) fn read(&mut self, term: &Term, access: &OutputAccess) -> Option<Pause> {
        let mut pause = Pause::default();
        let mut unfinished: Vec<_> = self.0.iter_mut().collect();
        let mut left = RESPONSE_BYTES_MAX;
        for _ in 0..2 {
            let share = left / unfinished.len().max(1);
            let mut full = Vec::new();
            for slot in unfinished {
                let Ok(reader) = slot else { continue };
                let before = reader.bytes();
                let bytes_max = (before + share).min(PAGE_BYTES_MAX);
                // The lock is taken for each reader, so that writers wait for at most one page.
                let (read, now) =
                    term.with_hub(|hub, now| (hub.read(now, reader, access, bytes_max), now))?;
                left = left.saturating_sub(reader.bytes() - before);
                match read {
                    Ok(Status::Ended) => {}
                    Ok(Status::Full) => full.push(slot),
                    Ok(Status::Loading) => pause.is_loading = true,
                    Ok(Status::Waiting(due)) => {
                        pause.at_most = pause.at_most.into_iter().chain(due.map(|due| due.since(now))).min();
                    }
                    Err(error) => *slot = Err(error),
                }
            }
            unfinished = full;
        }
        Some(pause)
    }

    /// Returns true if a reader has an event or an error.
    pub(super) fn has_pages(&self) -> bool {
        self.0.iter().any(|slot| !slot.as_ref().is_ok_and(|reader| reader.bytes() == 0))
    }

    pub(super) fn into_response(self) -> StreamResponse {
        let pages = self.0.into_iter().zip(0..).filter_map(|(slot, index)| match slot {
            Ok(reader) => reader.into_page(index),
            Err(error) => Some(StreamPage { reader: index, error: Some(error), ..StreamPage::default() }),
        });
        StreamResponse { pages: pages.collect() }
    }
}
