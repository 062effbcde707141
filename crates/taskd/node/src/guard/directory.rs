//! Looks up the names and groups of local users, which may come from a remote directory service.
//!
//! **Invariant** a hung directory service occupies at most [`AT_ONCE`] threads, and delays a connection by at most the caller's
//! timeout.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use access::User;
use lifecycle::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

/// The maximum number of concurrent lookups.
const AT_ONCE: usize = 2;

/// The time for which a result is cached. A user who has left a group retains its rights for this long.
const FRESH: Duration = Duration::from_secs(10);

/// The maximum number of cached users.
const USERS_MAX: usize = 1_000;

/// Looks up users. Clones share the cache.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    known: Arc<Mutex<BTreeMap<u32, (Instant, User)>>>,
    permits: Arc<Semaphore>,
    look_up: fn(u32) -> User,
}

impl Directory {
    pub(super) fn new(look_up: fn(u32) -> User) -> Self {
        Self { known: Arc::default(), permits: Arc::new(Semaphore::new(AT_ONCE)), look_up }
    }

    /// Returns a user with its name and groups, or [`User::unnamed`] if the lookup takes longer than `within`. Either result is
    /// cached for [`FRESH`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(super) async fn user(&self, id: u32, within: Duration) -> User {
        if id == 0 {
            return User::root();
        }
        let known = self.known.lock().get(&id).cloned();
        if let Some((_, user)) = known.filter(|(at, _)| at.elapsed() < FRESH) {
            return user;
        }
        let lookup = async {
            let permit = Arc::clone(&self.permits).acquire_owned().await.ok()?;
            let (look_up, this) = (self.look_up, self.clone());
            let task = lifecycle::spawn_blocking(move || {
                let user = look_up(id);
                this.cache(user.clone());
                drop(permit);
                user
            });
            task.await.ok()
        };
        if let Ok(Some(user)) = tokio::time::timeout(within, lookup).await {
            return user;
        }
        tracing::debug!(user = id, "timed out looking up the user name; check getent passwd");
        let unnamed = User::unnamed(id);
        self.cache(unnamed.clone());
        unnamed
    }

    fn cache(&self, user: User) {
        let mut known = self.known.lock();
        if known.len() >= USERS_MAX {
            known.retain(|_, (at, _)| at.elapsed() < FRESH);
        }
        if known.len() < USERS_MAX {
            known.insert(user.id, (Instant::now(), user));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::FutureExt as _;

    use super::*;

    /// Set while the test's directory service hangs.
    static HANGS: AtomicBool = AtomicBool::new(true);

    #[tokio::test]
    async fn a_directory_that_hangs_delays_each_user_once_and_root_never() {
        let directory = Directory::new(|id| {
            while id == 7 && HANGS.load(Ordering::Relaxed) {
                std::thread::yield_now();
            }
            User { complete: true, ..User::unnamed(id) }
        });
        let within = Duration::from_millis(100);
        assert_eq!(directory.user(0, within).now_or_never(), Some(User::root()));
        assert_eq!(directory.user(7, within).await, User::unnamed(7));
        for _ in 0..100 {
            assert_eq!(directory.user(7, within).now_or_never(), Some(User::unnamed(7)), "no second wait");
        }
        assert!(directory.user(8, Duration::from_secs(30)).await.complete, "another thread is free");
        HANGS.store(false, Ordering::Relaxed);
        let late = async {
            while !directory.user(7, within).await.complete {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), late).await.expect("the late answer counts");
    }
}
