//! Submits many tasks at once.

use std::fmt;

use client::Task;

use super::{Client, Handle};
use crate::error::{Error, ErrorKind};
use crate::kind::Kind;

type Results<K> = Vec<Result<Handle<K>, Error>>;

impl Client {
    /// Submits tasks in batches, which is much faster than one at a time, and returns their handles in the
    /// order of `requests`. `options` is applied to each task after the options of the kind.
    ///
    /// # Errors
    /// At least one task is not confirmed. The others are queued nevertheless, and the error has the result
    /// of each. With an [idempotency key](Task::idempotency_key) for each task, the call can be repeated.
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the tasks may have been queued.
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct Mail { user: u64 }
    /// # impl taskd_worker::Kind for Mail { const NAME: &str = "app.mail"; type Output = (); }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = taskd_worker::Client::for_test();
    /// let mails = [1, 2, 3].map(|user| Mail { user });
    /// let key = |mail: &Mail| format!("digest/{}", mail.user);
    /// let handles = client.enqueue_batch(&mails, |mail, task| task.idempotency_key(key(mail))).await?;
    /// assert_eq!(handles.len(), 3);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn enqueue_batch<K: Kind>(
        &self,
        requests: &[K],
        mut options: impl FnMut(&K, Task) -> Task,
    ) -> Result<Vec<Handle<K>>, BatchError<K>> {
        let mut tasks = Vec::with_capacity(requests.len());
        let mut invalid = Vec::with_capacity(requests.len());
        for request in requests {
            let task = self.task_of(request);
            invalid.push(task.as_ref().err().cloned());
            tasks.extend(task.map(|task| options(request, task)));
        }
        let mut submitted = self.submit(tasks).await.into_iter();
        let results = invalid.into_iter().filter_map(|error| error.map(Err).or_else(|| submitted.next()));
        let results: Results<K> = results.collect();
        match summarize(&results) {
            Some(summary) => Err(BatchError { summary, results }),
            None => Ok(results.into_iter().flatten().collect()),
        }
    }

    /// Submits tasks in batches, and returns a result for each, in the order of `requests`. **`Ok` means only
    /// that at least one task is queued,** so check every result, or use
    /// [`enqueue_batch`](Self::enqueue_batch).
    ///
    /// # Errors
    /// A request has no JSON form, or none of the tasks is confirmed. No task was queued, unless the kind of
    /// the error is [`ErrorKind::Unconfirmed`].
    ///
    /// # Cancel safety
    /// If the future is dropped, some of the tasks may have been queued.
    pub async fn enqueue_all<K: Kind>(&self, requests: &[K]) -> Result<Vec<Result<Handle<K>, Error>>, Error> {
        let tasks = requests.iter().map(|request| self.task_of(request)).collect::<Result<_, _>>()?;
        let results = self.submit(tasks).await;
        match summarize(&results) {
            Some(summary) if results.iter().all(Result::is_err) => Err(summary),
            _ => Ok(results),
        }
    }
}

/// Returns one error for the failed tasks of a batch, if there are any. An unconfirmed task takes precedence,
/// because a caller must not conclude that it was rejected.
fn summarize<T>(results: &[Result<T, Error>]) -> Option<Error> {
    let errors = || results.iter().enumerate().filter_map(|(index, it)| Some((index, it.as_ref().err()?)));
    let unconfirmed = errors().find(|(_, error)| error.kind() == ErrorKind::Unconfirmed);
    let (index, error) = unconfirmed.or_else(|| errors().next())?;
    let state = if unconfirmed.is_some() { "confirmed" } else { "queued" };
    let message = format!(
        "{} of {} tasks were not {state}; at index {index}: {error}",
        errors().count(),
        results.len()
    );
    Some(Error::new(error.kind(), message))
}

/// The error returned by [`Client::enqueue_batch`] if at least one task is not confirmed.
pub struct BatchError<K> {
    summary: Error,
    results: Results<K>,
}

impl<K> BatchError<K> {
    /// Returns [`ErrorKind::Unconfirmed`] if that applies to any task, and otherwise the kind of the first
    /// error. In both cases, other tasks of the batch may be queued.
    pub fn kind(&self) -> ErrorKind {
        self.summary.kind()
    }

    /// Returns the handle or the error of each task, in the order of the requests.
    pub fn into_results(self) -> Vec<Result<Handle<K>, Error>> {
        self.results
    }
}

impl<K> fmt::Display for BatchError<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.summary.fmt(f)
    }
}

impl<K> fmt::Debug for BatchError<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchError").field("summary", &self.summary).finish_non_exhaustive()
    }
}

impl<K> std::error::Error for BatchError<K> {}

#[cfg(test)]
mod tests {
    use ErrorKind::{Forbidden, Invalid, Unavailable, Unconfirmed};

    use super::*;

    #[test]
    fn an_unconfirmed_task_determines_the_summary() {
        for (kinds, expected) in [
            (&[][..], None),
            (&[None], None),
            (&[None, Some(Forbidden), Some(Invalid)], Some((Forbidden, "2 of 3 tasks were not queued"))),
            (&[Some(Unavailable), Some(Unconfirmed)], Some((Unconfirmed, "2 of 2 tasks were not confirmed"))),
        ] {
            let results: Vec<_> =
                kinds.iter().map(|kind| kind.map_or(Ok(()), |kind| Err(Error::new(kind, "why")))).collect();
            let summary = summarize(&results).map(|error| (error.kind(), error.to_string()));
            assert_eq!(summary, expected.map(|(kind, text)| (kind, format!("{text}; at index 1: why"))));
        }
    }
}
