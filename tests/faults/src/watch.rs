//! Looks, beside everything else, at who leads ZooKeeper.

use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use harness::cluster::Probe;
use harness::zookeeper::Srvr;
use harness::{Interrupt, lock};

use crate::time::boot_ns;

const EVERY: Duration = Duration::from_millis(30);

/// Returns the epoch of each server that leads, and `None` for the others. A failed request sees no leader.
fn leaders(ensemble: &Probe) -> impl Iterator<Item = Option<u64>> {
    let answers = ensemble.srvr().unwrap_or_default().into_iter();
    answers.map(|answer| answer.filter(|answer| answer.leads).map(Srvr::epoch))
}

/// A thread that looks until it has seen enough. Dropping it ends it.
#[derive(Debug)]
struct Looks {
    stop: Interrupt,
    thread: Option<JoinHandle<()>>,
}

impl Looks {
    /// Calls `look` again and again, as long as it says so.
    fn start(mut look: impl FnMut() -> bool + Send + 'static) -> Self {
        let stop = Interrupt::default();
        let until = stop.clone();
        let thread = thread::spawn(move || {
            while !until.is_set() && look() {
                thread::sleep(EVERY);
            }
        });
        Self { stop, thread: Some(thread) }
    }
}

impl Drop for Looks {
    fn drop(&mut self) {
        self.stop.set();
        if let Some(thread) = self.thread.take() {
            // It does not panic, and has nothing to say.
            let _ = thread.join();
        }
    }
}

/// The elections of ZooKeeper's own, from each of which on all sessions begin again. A fault need not mean one to cause
/// it: a machine that stands still for a second may.
#[derive(Debug)]
pub(crate) struct Elections {
    seen: Arc<Mutex<Vec<u64>>>,
    _looks: Looks,
}

impl Elections {
    /// Looks from now on.
    pub(crate) fn start(ensemble: Probe) -> Self {
        let seen: Arc<Mutex<Vec<u64>>> = Arc::default();
        let note = Arc::clone(&seen);
        let mut known = None;
        let looks = Looks::start(move || {
            let now = leaders(&ensemble).flatten().max();
            if known.is_some() && now > known {
                lock(&note).push(boot_ns());
            }
            known = known.max(now);
            true
        });
        Self { seen, _looks: looks }
    }

    /// Returns the times at which new leaders were first seen, on the boot-time clock, oldest first.
    pub(crate) fn seen(&self) -> Vec<u64> {
        lock(&self.seen).clone()
    }
}

/// The first look at which a server led.
#[derive(Debug)]
pub(crate) struct Watch {
    seen: Arc<Mutex<Option<u64>>>,
    _looks: Looks,
}

impl Watch {
    /// Looks for a server other than `except` that leads.
    pub(crate) fn start(ensemble: Probe, except: Option<usize>) -> Self {
        let seen: Arc<Mutex<Option<u64>>> = Arc::default();
        let note = Arc::clone(&seen);
        let looks = Looks::start(move || {
            let found =
                leaders(&ensemble).enumerate().any(|(index, epoch)| epoch.is_some() && Some(index) != except);
            if found {
                *lock(&note) = Some(boot_ns());
            }
            !found
        });
        Self { seen, _looks: looks }
    }

    /// Returns the time at which the server was first seen to lead, on the boot-time clock.
    pub(crate) fn seen(&self) -> Option<u64> {
        *lock(&self.seen)
    }
}
