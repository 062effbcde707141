//! Serves queries from the index and the files that it points to.
//!
//! **Invariant:** a result never omits records silently. If the index or the storage cannot provide them, the query fails, or the
//! result is marked as incomplete.

mod audit;
mod find;
mod list;
mod output;
mod period;
mod runs;
#[cfg(test)]
mod tests;
mod trends;
mod walk;

use std::sync::Arc;

use tokio::sync::Semaphore;

pub(crate) use self::list::GAP_WARNING;
pub use self::list::Selector;
pub use self::runs::run_view;
use crate::index::Index;

/// The queries of the archive. They have no deadline of their own.
#[derive(Clone, Debug)]
pub(crate) struct Queries {
    index: Index,
    /// Lets concurrent searches take turns, so that together they use as many threads as one.
    searching: Arc<Semaphore>,
}

impl Queries {
    pub(crate) fn new(index: Index) -> Self {
        Self { index, searching: Arc::new(Semaphore::new(1)) }
    }
}
