//! Writes addresses inside a lease or a promise. The caller executes each [`Step`] and reads the clock and the lease before and
//! after it.
//!
//! Residual risk: a process that is stopped exactly between reading the clock and the system call, and continues after its lease
//! and the grace, has the address for the microseconds until its very next call removes it. It announces nothing in between, and
//! neither does the kernel. Linux creates an address that a renewal does not find, regardless of the flags, so a late renewal
//! cannot be made harmless.

use std::time::Duration;

use clock::Instant;
use failpoints::{Bug, Failpoints};

use super::timing::{Remaining, WriteCheck, check_write};
use super::{PutDone, PutEnd};

/// Number of times that an address may be written too late before the attempt is abandoned.
const TRIES_MAX: u32 = 3;

/// The next action for the caller of [`AddressWriter`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Write the address at `index` with a lifetime of `valid_s` seconds.
    Write { index: usize, valid_s: u32 },
    /// Stop, because all addresses were processed or one failed; this is the result.
    Done(PutDone),
}

/// The action for the address that was just written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AfterWrite {
    /// Keep the address, and request the next step.
    Continue,
    /// Remove the address immediately, because the lease expired during the write.
    Remove,
}

/// Progress of writing one service's addresses to the kernel.
#[derive(Debug)]
pub(crate) struct AddressWriter {
    count: usize,
    grace: Duration,
    /// Duration of a lease that was just confirmed; only used by a bug that tests inject.
    fresh: Duration,
    failpoints: Failpoints,
    index: usize,
    tries: u32,
    before: Instant,
    written: Option<(Instant, u32)>,
    end: Option<PutEnd>,
}

impl AddressWriter {
    /// Starts to write `count` addresses. `grace` is the time that the service's next holder waits before it adds them.
    pub(crate) fn new(count: usize, grace: Duration, fresh: Duration, failpoints: Failpoints) -> Self {
        let (index, tries, before) = (0, 0, Instant::default());
        Self { count, grace, fresh, failpoints, index, tries, before, written: None, end: None }
    }

    /// Returns the next step. `now` and `remaining` have to be read just before the call.
    pub(crate) fn next(&mut self, now: Instant, remaining: Remaining) -> Step {
        if let Some(end) = self.end.take() {
            return Step::Done(PutDone { written: self.written, end });
        }
        if self.index == self.count {
            return Step::Done(PutDone { written: self.written, end: PutEnd::Done });
        }
        let unproved = self.failpoints.injects(Bug::RefreshUnproved) && !remaining.lease.is_zero();
        let counted = if unproved { Remaining { lease: self.fresh, ..remaining } } else { remaining };
        match counted.valid_s(self.grace) {
            Some(valid_s) if self.tries < TRIES_MAX => {
                self.before = now;
                self.tries += 1;
                // The address counts as written from here on, regardless of the kernel's response.
                let known = self.written.map_or(0, |(_, known)| known);
                self.written = Some((now, known.max(valid_s)));
                Step::Write { index: self.index, valid_s }
            }
            _ => Step::Done(PutDone { written: self.written, end: PutEnd::OutsideLease }),
        }
    }

    /// Processes the kernel's response to the write of an address. `now` and `remaining` have to be read just after the response.
    pub(crate) fn after_write(
        &mut self,
        result: Result<(), String>,
        now: Instant,
        remaining: Remaining,
    ) -> AfterWrite {
        if let Some((at, _)) = &mut self.written {
            *at = now;
        }
        if let Err(why) = result {
            self.end = Some(PutEnd::Rejected(why));
            return AfterWrite::Continue;
        }
        match check_write(now.since(self.before), remaining.longest()) {
            WriteCheck::InTime => {
                self.index += 1;
                self.tries = 0;
                AfterWrite::Continue
            }
            WriteCheck::TooLate => AfterWrite::Continue,
            WriteCheck::LeaseOver => {
                self.end = Some(PutEnd::OutsideLease);
                AfterWrite::Remove
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE: Duration = Duration::from_secs(2);

    fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn writer(count: usize) -> AddressWriter {
        AddressWriter::new(count, GRACE, Duration::from_secs(2), Failpoints::none())
    }

    fn left(ms: u64) -> Remaining {
        Remaining { lease: Duration::from_millis(ms), promise: Duration::ZERO }
    }

    #[test]
    fn a_pause_between_the_clock_and_the_kernel_is_made_good() {
        let mut writer = writer(1);
        assert_eq!(writer.next(at(0), left(1900)), Step::Write { index: 0, valid_s: 2 });
        // The lease is still valid, but 2 s from now is too long, so the address is rewritten with a shorter lifetime.
        assert_eq!(writer.after_write(Ok(()), at(1500), left(400)), AfterWrite::Continue);
        assert_eq!(writer.next(at(1500), left(400)), Step::Write { index: 0, valid_s: 1 });
        assert_eq!(writer.after_write(Ok(()), at(1501), left(399)), AfterWrite::Continue);
        let written = Some((at(1501), 2));
        assert_eq!(writer.next(at(1501), left(399)), Step::Done(PutDone { written, end: PutEnd::Done }));
    }

    #[test]
    fn a_lease_that_ran_out_meanwhile_takes_the_address_along() {
        let mut writer = writer(2);
        assert_eq!(writer.next(at(0), left(1900)), Step::Write { index: 0, valid_s: 2 });
        assert_eq!(writer.after_write(Ok(()), at(2000), left(0)), AfterWrite::Remove);
        let written = Some((at(2000), 2));
        assert_eq!(
            writer.next(at(2000), left(0)),
            Step::Done(PutDone { written, end: PutEnd::OutsideLease })
        );
    }

    #[test]
    fn outside_of_the_lease_nothing_is_written() {
        let done = PutDone { written: None, end: PutEnd::OutsideLease };
        assert_eq!(writer(1).next(at(0), left(0)), Step::Done(done));
    }
}
