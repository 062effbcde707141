use std::sync::{MutexGuard, PoisonError};

/// A mutex without poisoning, for data that is consistent between any two statements. A panic is reported by the owner of the task
/// that panicked, and must not spread to other tasks. Never hold the lock across an await.
#[derive(Debug, Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    /// Blocks until the lock is acquired.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
