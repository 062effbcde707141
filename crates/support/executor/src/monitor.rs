//! The thread that enforces leases. It does not log, because a subscriber can block.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use clock::{Instant, SharedClock};

use crate::{Aborter, DROP_MARGIN, Lease, OnOverrun};

/// The interval between checks while any code is running.
const INTERVAL: Duration = Duration::from_millis(50);

/// The time before the expiry of its lease from which running code is reported.
const REPORT_MARGIN: Duration = Duration::from_millis(250);

/// The number of checks for which aborted code is not reported. After a suspend, the lease has already
/// expired at the first one, although the code may stop immediately.
const TOLERATED_CHECKS: u32 = 3;

/// The queue to the thread, which empties it at every check.
#[derive(Debug)]
pub(crate) struct Monitor(mpsc::Sender<Watched>);

struct Watched {
    lease: Arc<dyn Lease>,
    aborter: Aborter,
    /// The number of checks that have aborted the code.
    aborts: u32,
    is_reported: bool,
}

impl Monitor {
    pub(crate) fn start(clock: SharedClock, on_overrun: OnOverrun) -> io::Result<Self> {
        let (sender, added) = mpsc::channel();
        std::thread::Builder::new()
            .name("taskd-leases".to_owned())
            .spawn(move || run(&added, &clock, &on_overrun))?;
        Ok(Self(sender))
    }

    /// Retains `lease` until the code has stopped or the lease has expired.
    pub(crate) fn watch(&self, lease: Arc<dyn Lease>, aborter: Aborter) {
        // The thread outlives the sender.
        let _ = self.0.send(Watched { lease, aborter, aborts: 0, is_reported: false });
    }
}

impl Watched {
    fn is_over(&self, now: Instant) -> bool {
        self.aborter.scope.parts.is_empty() || self.is_reported && now >= self.lease.expiry(now)
    }

    /// Aborts the code if its lease is about to expire. Returns true, once, if it has to be reported.
    fn enforce(&mut self, now: Instant) -> bool {
        let left = self.lease.expiry(now).since(now);
        if self.is_reported || left > DROP_MARGIN {
            return false;
        }
        self.aborter.abort();
        self.aborts = self.aborts.saturating_add(1);
        self.is_reported = left <= REPORT_MARGIN && self.aborts > TOLERATED_CHECKS;
        self.is_reported
    }
}

fn run(added: &mpsc::Receiver<Watched>, clock: &SharedClock, on_overrun: &OnOverrun) {
    while let Ok(first) = added.recv() {
        let mut all = vec![first];
        while !all.is_empty() {
            std::thread::sleep(INTERVAL);
            all.extend(added.try_iter());
            let now = clock.now();
            all.retain(|watched| !watched.is_over(now));
            let mut overrun = Vec::new();
            for watched in &mut all {
                if watched.enforce(now) {
                    overrun.push(&watched.lease);
                }
            }
            let what = match overrun.as_slice() {
                [] => continue,
                [only] => only.to_string(),
                [first, others @ ..] => format!("{first} and {} more", others.len()),
            };
            // The remaining code must be monitored even if the application's policy panics.
            let _ = catch_unwind(AssertUnwindSafe(|| on_overrun(&what)));
        }
    }
}
