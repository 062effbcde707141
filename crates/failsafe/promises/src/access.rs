//! The interfaces through which a node's components use failsafe mode.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clock::Instant;
use proto::AttemptId;
use proto::failsafe::{Denial, Subject};

use crate::Ledger;

/// For each subject of a request, the time until which every node has promised.
pub type Promises = Vec<Result<Instant, Denial>>;

/// A source of promises from the nodes on the roster.
pub trait Promisers: Debug + Send + Sync {
    /// Requests promises from every node. `attempts` must list every attempt that the promises will extend. Returns within two
    /// seconds. Calls may overlap, and may be cancelled.
    fn request_promises(
        &self,
        subjects: Vec<Subject>,
        attempts: Vec<AttemptId>,
    ) -> Pin<Box<dyn Future<Output = Promises> + Send + '_>>;
}

/// The [`Ledger`] that a node's components share.
#[derive(Clone, Debug)]
pub struct SharedLedger(Arc<Mutex<Ledger>>);

impl SharedLedger {
    /// Shares `ledger`.
    pub fn new(ledger: Ledger) -> Self {
        Self(Arc::new(Mutex::new(ledger)))
    }

    /// Locks the ledger. Do not hold the lock across an `await` or a system call that can block.
    pub fn lock(&self) -> MutexGuard<'_, Ledger> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The handles through which a runner or the virtual IP manager takes part in failsafe mode.
#[derive(Clone, Debug)]
pub struct Access {
    /// The ledger of the promises that the local node has made.
    pub ledger: SharedLedger,
    /// The source of other nodes' promises.
    pub promisers: Arc<dyn Promisers>,
}
