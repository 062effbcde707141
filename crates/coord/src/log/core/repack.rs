//! Packs the records of unsent segments into smaller ones, for a service that rejects long requests.
//!
//! The core has already decided what these segments contain, so the same records are kept in their order. The records of one
//! append stay in one segment, and an old segment is deleted only once nothing in it is still to be written.
//!
//! The new segments reuse the sequence numbers of the old ones. This is safe only for segments that a lookup after a `sync` did
//! not find: a request on a closed connection is not applied later.

use std::ops::Range;

use super::{Core, Flight, REGROW, Sealed, Stage};
use crate::log::codec::{Encoder, HEADER_BYTES, Header, Length, Record, decode, record_bytes};

/// Upper bound on the bytes that the deletion of one old segment adds to a request.
pub(super) const DELETE_BYTES: usize = 256;

/// A segment that is being filled with records.
struct Part<T> {
    encoder: Encoder,
    records: Vec<(u128, u64)>,
    tickets: Vec<(T, usize)>,
}

impl<T> Part<T> {
    fn new() -> Self {
        Self { encoder: Encoder::new(0), records: Vec::new(), tickets: Vec::new() }
    }

    fn push(&mut self, records: &[Record]) {
        for Record { key, revision, body } in records {
            self.encoder.push(*key, *revision, body.as_deref());
            self.records.push((*key, *revision));
        }
    }
}

impl<T> Core<T> {
    /// Distributes the records of all unconfirmed segments over segments of half the size. Call this only while no response is
    /// outstanding. Returns `false` if the segments cannot be made smaller.
    pub(in crate::log) fn halve(&mut self) -> bool {
        if self.flight.iter().any(|flight| flight.stage != Stage::Waiting) {
            return false;
        }
        let Some(first) = self.flight.front().map(|flight| flight.sealed.clone()) else { return false };
        let decoded: Result<Vec<_>, _> =
            self.flight.iter().map(|flight| decode(&flight.sealed.bytes)).collect();
        // Decoding cannot fail, since this process encoded the segments.
        let Ok(decoded) = decoded else { return false };
        let appended =
            self.flight.front().and_then(|flight| flight.tickets.first()).map_or(1, |(_, count)| *count);
        if decoded.first().is_none_or(|(_, records)| records.len() <= appended) {
            return false;
        }
        let first_bytes = Length::of(&first.bytes).plain;
        self.segment_bytes = first_bytes.min(self.segment_bytes) / 2;
        self.regrow = (self.regrow.1, (self.regrow.1 * 2).min(REGROW.1));
        self.rebound();

        let maybe = self.flight.iter().any(|flight| flight.maybe);
        let mut packer = Packer::new(self, &first, maybe);
        for (flight, (_, records)) in std::mem::take(&mut packer.core.flight).into_iter().zip(decoded) {
            let mut rest = records.as_slice();
            for (ticket, count) in flight.tickets {
                let (own, others) = rest.split_at(count.min(rest.len()));
                packer.place(own, Some(ticket));
                rest = others;
            }
            for moved in rest {
                packer.place(std::slice::from_ref(moved), None);
            }
            packer.due.end = packer.due.end.max(flight.sealed.deletes.end);
        }
        packer.finish();
        self.flight.front().is_some_and(|flight| Length::of(&flight.sealed.bytes).plain < first_bytes)
    }
}

struct Packer<'a, T> {
    core: &'a mut Core<T>,
    part: Part<T>,
    /// Positions of the old segments that can be deleted, because their live records have been copied to newer segments.
    due: Range<u64>,
    maybe: bool,
}

impl<'a, T> Packer<'a, T> {
    fn new(core: &'a mut Core<T>, first: &Sealed, maybe: bool) -> Self {
        core.index.remove_from(first.sequence);
        let due = first.deletes.start..first.deletes.start;
        Self { core, part: Part::new(), due, maybe }
    }

    fn place(&mut self, records: &[Record], ticket: Option<T>) {
        let bytes: usize =
            records.iter().map(|r| record_bytes(r.revision, r.body.as_ref().map(|body| body.len()))).sum();
        let filled = HEADER_BYTES + self.part.encoder.payload_bytes();
        if filled + bytes > self.core.bounds.segment_bytes && filled > HEADER_BYTES {
            self.close();
        }
        self.part.push(records);
        self.part.tickets.extend(ticket.map(|ticket| (ticket, records.len())));
    }

    fn close(&mut self) {
        let Part { encoder, records, tickets } = std::mem::replace(&mut self.part, Part::new());
        let deletes_max = (self.core.bounds.segment_bytes / DELETE_BYTES).max(1) as u64;
        let until = self.due.end.min(self.due.start + deletes_max);
        let deletes = self.due.start..until;
        self.due.start = until;
        let sequence = self.core.index.next();
        let header = Header { epoch: self.core.epoch, writer: self.core.writer, sequence, oldest: until };
        let bytes = self.core.encode(encoder, header);
        self.core.index.put_again(Length::of(&bytes), records);
        let sealed = Sealed { sequence, bytes, deletes };
        self.core.flight.push_back(Flight { sealed, tickets, stage: Stage::Waiting, maybe: self.maybe });
    }

    fn finish(mut self) {
        while !self.part.records.is_empty() || !self.part.tickets.is_empty() || !self.due.is_empty() {
            self.close();
        }
    }
}
