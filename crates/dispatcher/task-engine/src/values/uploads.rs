//! The uploads of this term that no task names yet. A finished one is an *offer*.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clock::Instant;
use proto::api::ApiError;
use proto::value::{self, Reference, ValueId};
use task_store::{Account, Shares, Volume};

use super::space::{Purpose, Space, full};
use crate::errors::invalid;

/// Time after its latest step at which an unfinished upload expires.
pub(super) const UPLOAD_TIMEOUT: Duration = Duration::from_secs(2 * 60);

/// Time for which the reference of a finished upload is accepted.
pub(super) const OFFER_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// [Shared](Shares) limit on the number of uploads, including offers.
pub(super) const UPLOADS_MAX: usize = 20_000;

#[derive(Debug)]
pub(super) struct Pending {
    pub(super) bytes: u64,
    /// The kind that the client has announced.
    pub(super) kind: Option<Account>,
    /// The latest inventory that need not list the finished value, or that has listed it.
    pub(super) serial: u64,
    caller: Account,
    deadline: Instant,
    offer: Option<Box<Reference>>,
}

impl Pending {
    pub(super) fn offers(&self, reference: &Reference) -> bool {
        self.offer.as_deref() == Some(reference)
    }
}

#[derive(Debug, Default)]
pub(super) struct Uploads {
    all: BTreeMap<ValueId, Pending>,
    deadlines: BTreeSet<(Instant, ValueId)>,
    counts_by_caller: Shares,
    bytes_by_caller: Shares,
    bytes_by_kind: Shares,
}

impl Uploads {
    pub(super) fn get(&self, id: ValueId) -> Option<&Pending> {
        self.all.get(&id)
    }

    pub(super) fn volume(&self) -> Volume {
        Volume { count: self.all.len() as u64, bytes: self.bytes_by_caller.total() as u64 }
    }

    pub(super) fn bytes_of_kind(&self, kind: Account) -> u64 {
        self.bytes_by_kind.used(kind) as u64
    }

    /// Checks that another upload leaves room for those of other callers.
    pub(super) fn check_caller(
        &self,
        space: &Space,
        purpose: Purpose,
        caller: Account,
        bytes: u64,
    ) -> Result<(), ApiError> {
        if !self.counts_by_caller.admits(caller, 1, UPLOADS_MAX) {
            return Err(full("too many uploaded values have not been submitted; submit them"));
        }
        let used = self.bytes_by_caller.used(caller) as u64;
        space.check_share(purpose, used, self.volume().bytes, bytes, "this caller's unsubmitted uploads")
    }

    pub(super) fn open(
        &mut self,
        now: Instant,
        id: ValueId,
        bytes: u64,
        caller: Account,
        kind: Option<Account>,
    ) {
        self.insert(
            id,
            Pending { bytes, kind, serial: 0, caller, deadline: now + UPLOAD_TIMEOUT, offer: None },
        );
    }

    /// Extends the deadline of an unfinished upload, and returns its size. A finished value never changes.
    pub(super) fn extend(&mut self, now: Instant, id: ValueId) -> Option<u64> {
        let bytes = self.get(id).filter(|upload| upload.offer.is_none())?.bytes;
        let upload = self.remove(id)?;
        self.insert(id, Pending { deadline: now + UPLOAD_TIMEOUT, ..upload });
        Some(bytes)
    }

    /// Turns an unfinished upload into an offer. `serial` is that of the latest inventory that has begun.
    pub(super) fn finish(&mut self, now: Instant, reference: Reference, serial: u64) -> Result<(), ApiError> {
        let id = reference.id;
        let bytes = self.get(id).filter(|upload| upload.offer.is_none()).ok_or_else(value::stale)?.bytes;
        if bytes != reference.bytes {
            return Err(invalid(format!(
                "the value has {} bytes, but its upload has {bytes}",
                reference.bytes
            )));
        }
        if let Some(upload) = self.remove(id) {
            let offer = Some(Box::new(reference));
            self.insert(id, Pending { serial, deadline: now + OFFER_TIMEOUT, offer, ..upload });
        }
        Ok(())
    }

    /// Records that an inventory has found `bytes` of a value. Returns false if that is not an upload.
    pub(super) fn listed(&mut self, id: ValueId, bytes: u64, serial: u64) -> bool {
        let Some(upload) = self.all.get_mut(&id) else { return false };
        if bytes >= upload.bytes {
            upload.serial = upload.serial.max(serial);
        }
        true
    }

    pub(super) fn take_expired(&mut self, now: Instant) -> Option<(ValueId, Pending)> {
        let (_, id) = *self.deadlines.first().filter(|(deadline, _)| *deadline <= now)?;
        Some((id, self.remove(id)?))
    }

    pub(super) fn remove(&mut self, id: ValueId) -> Option<Pending> {
        let upload = self.all.remove(&id)?;
        self.deadlines.remove(&(upload.deadline, id));
        self.counts_by_caller.remove(upload.caller, 1);
        self.bytes_by_caller.remove(upload.caller, upload.bytes as usize);
        upload.kind.into_iter().for_each(|kind| self.bytes_by_kind.remove(kind, upload.bytes as usize));
        Some(upload)
    }

    fn insert(&mut self, id: ValueId, upload: Pending) {
        self.deadlines.insert((upload.deadline, id));
        self.counts_by_caller.add(upload.caller, 1);
        self.bytes_by_caller.add(upload.caller, upload.bytes as usize);
        upload.kind.into_iter().for_each(|kind| self.bytes_by_kind.add(kind, upload.bytes as usize));
        self.all.insert(id, upload);
    }
}
