//! The authority to have a service's addresses, which lasts until both the lease and the promise have expired.

use std::time::Duration;

use clock::Instant;
use failpoints::Bug;

use super::{CONFLICT_SHOWN, InKernel, Tenure};
use crate::holder::core::Core;
use crate::holder::timing::{REFRESH_MIN, Remaining, VALID_MAX_S};
use crate::holder::{Effect, Note};

/// Time after which the lifetimes of addresses are renewed even if the lease was not confirmed again, provided that the lease is
/// long enough. Half of the longest lifetime.
const REFRESH_AFTER: Duration = Duration::from_secs(VALID_MAX_S as u64 / 2);

impl Tenure {
    pub(super) fn has_authority(&self) -> bool {
        self.lease_held || self.promised_until.is_some()
    }

    /// Records that the lease is valid.
    pub(super) fn proved(&mut self) {
        self.lease_held = true;
        self.lapsed_since = None;
    }

    /// Returns when to renew the lifetimes of the addresses: now if the authority was confirmed again, or later if the lease
    /// exceeds the longest lifetime. Returns `None` if they cannot be extended.
    pub(super) fn write_again(&mut self, in_kernel: InKernel, now: Instant) -> Option<Instant> {
        let proved = std::mem::take(&mut self.refresh) && self.outlives(in_kernel, now);
        let at = if proved { now } else { now.max(in_kernel.at + REFRESH_AFTER) };
        self.outlives(in_kernel, at).then_some(at)
    }

    /// Returns whether a write to the kernel at `at` would extend the addresses' lifetime by at least [`REFRESH_MIN`].
    fn outlives(&self, in_kernel: InKernel, at: Instant) -> bool {
        let remaining = Remaining {
            lease: if self.lease_held { self.lease_until.since(at) } else { Duration::ZERO },
            promise: self.promised_until.unwrap_or_default().since(at),
        };
        remaining.valid_s(self.grace).is_some_and(|valid_s| {
            at + Duration::from_secs(valid_s.into()) >= in_kernel.expires() + REFRESH_MIN
        })
    }
}

impl Core {
    /// Records that the lease is no longer valid.
    pub(super) fn lapsed(&mut self, now: Instant) {
        let keeps_on = self.injects(Bug::KeepOnWithoutSession);
        let Some(tenure) = self.tenure() else { return };
        if !(keeps_on && tenure.up) {
            tenure.lease_held = false;
            self.check_authority(now);
        }
    }

    /// Expires an authority whose deadline has passed. The guard removes the addresses at that deadline, and the kernel may
    /// report their removal before the lapse is reported.
    pub(super) fn check_deadline(&mut self, in_kernel: InKernel, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        // The expiry of the lease is unknown until its first renewal.
        let is_lease_over = in_kernel.at < tenure.lease_until && tenure.lease_until <= now;
        if is_lease_over && tenure.promised_until.is_none_or(|until| until <= now) {
            self.lapsed(now);
        } else {
            self.check_authority(now);
        }
    }

    /// Marks the addresses for removal if the tenure has neither a lease nor a promise.
    pub(super) fn check_authority(&mut self, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        tenure.promised_until.take_if(|until| *until <= now);
        if tenure.has_authority() || tenure.lapsed_since.is_some() {
            return;
        }
        tenure.lapsed_since = Some(now);
        let was_up = tenure.up;
        tenure.down(now);
        if was_up {
            let what = Note::Lapsed.to_string();
            self.note = Some(what.clone());
            self.effects.extend([Effect::StopAnnouncing, Effect::Note(what)]);
        }
    }

    /// Processes a renewal of the lease that was requested at `sent`.
    pub(super) fn proved(&mut self, sent: Instant, remaining: Duration, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        if remaining.is_zero() {
            return;
        }
        tenure.proved();
        tenure.lease_until = tenure.lease_until.max(now + remaining);
        tenure.renewed_at = tenure.renewed_at.max(sent);
        let term_version = tenure.term_version;
        // A holder from before the service was removed and created again can have a higher version.
        self.claimed(term_version);
        self.confirmed(sent, now);
    }

    /// Renews the addresses and defends them against another machine, after a request that was sent at `sent` has extended the
    /// authority.
    pub(super) fn confirmed(&mut self, sent: Instant, now: Instant) {
        let Some(tenure) = self.tenure() else { return };
        tenure.confirmed_at = tenure.confirmed_at.max(sent);
        if !tenure.may_have_addresses() {
            return;
        }
        tenure.refresh = true;
        if let Some((foreign, at)) = tenure.contested
            && sent >= at
        {
            tenure.contested = None;
            tenure.defended = Some(now);
            let basis = if tenure.lease_held { "a valid lease" } else { "the promises of all nodes" };
            let message = format!(
                "address conflict: {} also claims {}; this node has {basis} and is announcing \
                 the address again; find the conflicting machine",
                foreign.mac, foreign.address
            );
            self.note = Some(message.clone());
            self.conflict = Some((foreign, now + CONFLICT_SHOWN));
            self.effects.extend([Effect::Announce, Effect::Note(message)]);
        }
    }
}
