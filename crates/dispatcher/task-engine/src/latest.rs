//! Read access to values that another component publishes.

use std::sync::Arc;

use tokio::sync::watch;

/// The latest value of a watch channel. It exposes no guard, because a thread that borrows a channel twice
/// deadlocks if the sender writes in between.
#[derive(Clone, Debug)]
pub struct Latest<T>(watch::Receiver<Arc<T>>);

impl<T> Latest<T> {
    /// Returns a value that never changes.
    pub fn constant(value: T) -> Self {
        Self(watch::channel(Arc::new(value)).1)
    }

    /// Returns the current value.
    pub fn get(&self) -> Arc<T> {
        Arc::clone(&self.0.borrow())
    }
}

impl<T> From<watch::Receiver<Arc<T>>> for Latest<T> {
    fn from(receiver: watch::Receiver<Arc<T>>) -> Self {
        Self(receiver)
    }
}
