//! Files that cannot be downloaded although the storage works, for example because of their permissions or storage class.
//!
//! They are indexed like corrupt files, so that they block no others. Unlike those, they are retried, and a record that they may
//! contain is never reported as absent.

use std::time::Duration;

use bytes::Bytes;
use ordered::OrderByKey as _;
use tokio::time::{Instant, sleep};

use super::load::Queue;
use super::{Error, Index};
use crate::layout::FileName;
use crate::store;

/// The number of unreadable files from which the storage counts as unavailable.
const FILES_MAX: usize = 10_000;
/// The number of files that are retried together.
const RETRIES_MAX: usize = 8;
/// The pause after retries of which none has succeeded.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Unreadable {
    pub(super) error: Error,
    size: u64,
    tried: Instant,
}

impl Index {
    /// Downloads a file. Returns the inner error if only this file is affected.
    pub(super) async fn download(
        &self,
        name: &FileName,
        size: u64,
    ) -> Result<Result<Bytes, String>, store::Error> {
        let store = &self.0.options.store;
        let mut result = store.get(name).await;
        if result.as_ref().is_err_and(store::Error::is_unreadable)
            && self.0.state.borrow().unreadable.len() < FILES_MAX
        {
            store.manifest(name.cluster).await?;
            // The storage may have recovered since the first attempt.
            result = store.get(name).await;
            if let Some(error) = result.as_ref().err().filter(|error| error.is_unreadable()) {
                let file = Unreadable { error: error.clone().into(), size, tried: Instant::now() };
                self.0.state.send_modify(|state| drop(state.unreadable.insert(name.clone(), file)));
                return Ok(Err(error.to_string()));
            }
        }
        match result {
            Err(error) if error.is_corrupt() => {
                self.clear_unreadable(std::slice::from_ref(name));
                Ok(Err(error.to_string()))
            }
            result => result.map(Ok),
        }
    }

    /// Returns the error of an unreadable file that `is_relevant`.
    pub(crate) fn check_readable(&self, is_relevant: impl Fn(&FileName) -> bool) -> Result<(), Error> {
        let state = self.0.state.borrow();
        let found = state.unreadable.iter().find(|(name, _)| is_relevant(name));
        found.map_or(Ok(()), |(_, file)| Err(file.error.clone()))
    }

    pub(super) fn clear_unreadable(&self, names: &[FileName]) {
        self.0.state.send_modify(|state| {
            for name in names {
                state.unreadable.remove(name);
            }
        });
    }

    /// Indexes the files when they become readable. Never returns.
    pub(super) async fn follow_unreadable(&self) {
        let mut changes = self.0.state.subscribe();
        while changes.wait_for(|state| !state.unreadable.is_empty()).await.is_ok() {
            sleep(RETRY_INTERVAL).await;
            while self.retry_unreadable().await == Ok(true) {}
        }
    }

    /// Retries the files whose last attempts are the oldest. Returns `true` if any has become readable or was deleted.
    async fn retry_unreadable(&self) -> Result<bool, Error> {
        let (mut due, mut before) = (Vec::new(), 0);
        self.0.state.send_modify(|state| {
            before = state.unreadable.len();
            let mut files: Vec<_> = state.unreadable.iter_mut().collect();
            files.order_by_key(|(_, file)| file.tried);
            for (name, file) in files.into_iter().take(RETRIES_MAX) {
                file.tried = Instant::now();
                due.push((name.clone(), file.size));
            }
        });
        let mut queue = Queue::default();
        for (name, size) in due {
            match self.0.options.store.get_range(&name, 0..1).await {
                Err(error) if error.is_not_found() => self.remove(vec![name]).await?,
                Err(error) if error.is_unreadable() => {}
                Err(error) if !error.is_corrupt() => return Err(error.into()),
                _ => queue.extend(vec![(name, size)]),
            }
        }
        while queue.len() > 0 {
            self.load(&mut queue).await?;
        }
        Ok(self.0.state.borrow().unreadable.len() < before)
    }
}
