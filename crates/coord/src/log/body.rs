//! Bodies: write-once payloads that are too large for a log segment, stored in parts of one znode each.
//!
//! A body is named `<key>-<opening>-<n>-<bytes>`. `opening` is the sequence of its term's opening segment, which no other term
//! has; `n` counts the bodies of the term; `bytes` is the body's length. As a result, names are never reused, the total size can
//! be computed from a list of names, and the collector can distinguish the orphans of earlier terms from bodies that are still
//! being written. Creating or deleting a part checks the epoch, and so does the append that refers to a body.
//!
//! The cost of a body is proportional to its size: concurrent parts share transactions (`groups`), recent bodies are kept in
//! memory (`cache`), and the others are read concurrently.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::error::{BodyError, LogFailure};
use super::handle::Shared;
use super::names::FENCE;
use super::store::{ReadError, Step, Store, SubmitError, Why};
use super::{LogHandle, cache};
use crate::limit::ClosedConnections;

/// Upper bound on the size in bytes of one part of a large payload, stored as one ZooKeeper node. The same as for a
/// segment of the log.
pub(super) const PART_BYTES_MAX: u64 = 64 * 1024;

/// Upper bound on the size of a payload, in bytes.
pub const BODY_BYTES_MAX: u64 = 1024 * 1024;

/// Upper bound on the time for storing, reading or deleting one payload, including retries.
const WITHIN: Duration = Duration::from_secs(30);

/// Number of unreferenced parts that are deleted concurrently.
const COLLECTED_PARTS_MAX: usize = 256;

/// Pause before a failed read is repeated.
const RETRY: Duration = Duration::from_millis(50);

/// Reference to a payload that is stored outside the log because it is too large for a log record. The record contains this
/// reference instead.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct BodyRef {
    /// Name of the payload, never used twice.
    name: String,
    /// Size of the payload in bytes.
    bytes: u64,
    /// CRC-32 of the payload.
    crc: u32,
}

impl BodyRef {
    /// Size of the payload in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// CRC-32 of the payload.
    pub fn crc(&self) -> u32 {
        self.crc
    }

    fn cache_key(&self) -> Option<cache::Key> {
        let mut numbers = self.name.split('-').skip(1).map(|field| field.parse::<u64>().ok());
        numbers.next()?.zip(numbers.next()?)
    }

    pub(super) fn part_names(&self) -> impl Iterator<Item = String> {
        (0..self.bytes.div_ceil(PART_BYTES_MAX).max(1)).map(|part| format!("{}-{part:02}", self.name))
    }
}

/// Parsed name of the ZooKeeper node that stores one part of a large payload.
struct PartName<'a> {
    body: &'a str,
    opening: u64,
    bytes: u64,
}

fn parse_part(name: &str) -> Option<PartName<'_>> {
    let (body, part) = name.rsplit_once('-')?;
    let mut fields = body.split('-');
    let (_key, opening, _n, total) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
    let (opening, total, part) =
        (opening.parse().ok()?, total.parse::<u64>().ok()?, part.parse::<u64>().ok()?);
    let bytes = total.saturating_sub(part.saturating_mul(PART_BYTES_MAX)).min(PART_BYTES_MAX);
    fields.next().is_none().then_some(PartName { body, opening, bytes })
}

/// Returns the total size in bytes of payload parts, whose names contain the sizes.
pub(super) fn bytes_of(parts: &[String]) -> u64 {
    parts.iter().filter_map(|name| parse_part(name)).map(|part| part.bytes).sum()
}

impl LogHandle {
    /// Stores `data` outside the log, as a payload of the record for `key`. It is durable when this returns. If no log record
    /// ever refers to it, [`collect_bodies`](Self::collect_bodies) deletes it in a later term.
    ///
    /// # Errors
    /// See [`BodyError`].
    ///
    /// # Cancel safety
    /// Safe: parts that were written occupy space until [`collect_bodies`](Self::collect_bodies) deletes them.
    pub async fn put_body(&self, key: u128, data: Bytes) -> Result<BodyRef, BodyError> {
        self.store_body(key, data, false).await
    }

    /// Like [`put_body`](Self::put_body), but may exceed the budget, so that a full log can still be drained.
    ///
    /// # Errors
    /// See [`BodyError`].
    pub async fn put_urgent_body(&self, key: u128, data: Bytes) -> Result<BodyRef, BodyError> {
        self.store_body(key, data, true).await
    }

    async fn store_body(&self, key: u128, data: Bytes, urgent: bool) -> Result<BodyRef, BodyError> {
        let shared = &*self.shared;
        let bytes = data.len() as u64;
        if bytes > BODY_BYTES_MAX {
            return Err(BodyError::TooLarge { bytes, bytes_max: BODY_BYTES_MAX });
        }
        let reserved = shared.core().reserve_body(bytes, urgent);
        reserved.map_err(|(used_bytes, budget_bytes)| BodyError::Full { bytes, used_bytes, budget_bytes })?;
        let n = shared.bodies.fetch_add(1, Ordering::Relaxed);
        let name = format!("{key:032x}-{:010}-{n}-{bytes}", shared.opening);
        let body = BodyRef { name, bytes, crc: crc32fast::hash(&data) };
        let mut rest = data.clone();
        let parts = body.part_names().map(|part| {
            let chunk = rest.split_to(rest.len().min(PART_BYTES_MAX as usize));
            async move { create_part(shared, &format!("{}/{part}", shared.names.bodies), chunk).await }
        });
        let created = try_join_all(parts);
        bounded(created).await?;
        shared.cache().insert((shared.opening, n), data);
        Ok(body)
    }

    /// Reads a stored payload, and verifies its length and checksum.
    ///
    /// # Errors
    /// See [`BodyError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn get_body(&self, body: &BodyRef) -> Result<Bytes, BodyError> {
        let shared = &*self.shared;
        if let Some(data) = body.cache_key().and_then(|key| shared.cache().get(key)) {
            return Ok(data);
        }
        let reads = try_join_all(body.part_names().map(|part| read_part(shared, part)));
        let parts: Option<Vec<Bytes>> = bounded(reads).await?.into_iter().collect();
        let data = match parts.as_deref() {
            None => return Err(BodyError::Missing(body.name.clone())),
            Some([only]) => only.clone(),
            Some(parts) => parts.concat().into(),
        };
        if !body.is_of(&data) {
            return Err(BodyError::Corrupt(body.name.clone()));
        }
        if let Some(key) = body.cache_key() {
            shared.cache().insert(key, data.clone());
        }
        Ok(data)
    }

    /// Deletes a stored payload that no log record refers to anymore. Succeeds if it is already deleted.
    ///
    /// # Errors
    /// See [`BodyError`].
    ///
    /// # Cancel safety
    /// Safe: [`collect_bodies`](Self::collect_bodies) deletes the remaining parts in a later term.
    pub async fn delete_body(&self, body: &BodyRef) -> Result<(), BodyError> {
        if let Some(key) = body.cache_key() {
            self.shared.cache().remove(key);
        }
        let parts: Vec<String> = body.part_names().collect();
        bounded(delete_parts(&self.shared, &parts)).await
    }

    /// Deletes the payloads that earlier leaders have stored and that are not in `referenced`. Returns their number.
    /// Call this once after opening the log, with the references in all live records.
    ///
    /// # Errors
    /// See [`BodyError`].
    ///
    /// # Cancel safety
    /// Safe: a later call deletes the remaining parts.
    pub async fn collect_bodies(&self, referenced: &[BodyRef]) -> Result<usize, BodyError> {
        let shared = &*self.shared;
        let referenced: BTreeSet<&str> = referenced.iter().map(|body| body.name.as_str()).collect();
        let listed = bounded(retrying(shared, || shared.store.children(&shared.names.bodies))).await?;
        let (mut orphans, mut parts) = (BTreeSet::new(), Vec::new());
        for name in &listed {
            match parse_part(name) {
                Some(part) if part.opening < shared.opening && !referenced.contains(part.body) => {
                    orphans.insert(part.body);
                    parts.push(name.clone());
                }
                _ => {}
            }
        }
        for parts in parts.chunks(COLLECTED_PARTS_MAX) {
            bounded(delete_parts(shared, parts)).await?;
        }
        Ok(orphans.len())
    }
}

async fn bounded<T>(work: impl Future<Output = Result<T, BodyError>>) -> Result<T, BodyError> {
    timeout(WITHIN, work).await.unwrap_or(Err(BodyError::Timeout(WITHIN)))
}

async fn create_part(shared: &Shared, path: &str, data: Bytes) -> Result<(), BodyError> {
    let mut closed = ClosedConnections::default();
    let mut route = Route::Grouped;
    loop {
        let create = Step::Create { path: path.to_owned(), data: data.clone() };
        let written = write(shared, create, &mut route).await?;
        match &written {
            Written::Done => return Ok(()),
            // The response was lost or the part exists. No other writer uses this name, so the stored data shows whether the part
            // was written.
            Written::Lost { .. } | Written::Rejected(Why::NodeExists) => match read(shared, path).await? {
                Some(found) if found == data => return Ok(()),
                Some(_) => return Err(BodyError::Corrupt(path.to_owned())),
                None if matches!(written, Written::Lost { silence: true }) => {}
                None => {
                    if let Some(limit) = closed.count(data.len()) {
                        return Err(BodyError::Limit(limit));
                    }
                }
            },
            Written::Rejected(Why::Limit(limit)) => return Err(BodyError::Limit(*limit)),
            Written::Rejected(why) => return Err(BodyError::Rejected(format!("{why:?} for {path}"))),
        }
    }
}

async fn delete_parts(shared: &Shared, parts: &[String]) -> Result<(), BodyError> {
    try_join_all(parts.iter().map(|part| delete_part(shared, part))).await.map(drop)
}

async fn delete_part(shared: &Shared, part: &str) -> Result<(), BodyError> {
    let path = format!("{}/{part}", shared.names.bodies);
    let mut route = Route::Grouped;
    loop {
        match write(shared, Step::Delete { path: path.clone() }, &mut route).await? {
            Written::Done => break,
            Written::Rejected(Why::NoNode) => return Ok(()),
            Written::Lost { .. } => {
                if read(shared, &path).await?.is_none() {
                    break;
                }
            }
            Written::Rejected(why) => return Err(BodyError::Rejected(format!("{why:?} for {path}"))),
        }
    }
    shared.core().release_body(parse_part(part).map_or(0, |part| part.bytes));
    Ok(())
}

/// Whether a step shares its transaction. Only the first attempt does, so that a step cannot make others fail repeatedly.
enum Route {
    Grouped,
    Alone,
}

enum Written {
    Done,
    /// The response was lost. With `silence`, the connection timed out and was not closed by the server.
    Lost {
        silence: bool,
    },
    /// ZooKeeper rejected the write for a reason other than a new leadership term.
    Rejected(Why),
}

async fn write(shared: &Shared, step: Step, route: &mut Route) -> Result<Written, BodyError> {
    up(shared).await?;
    let grouped = match std::mem::replace(route, Route::Alone) {
        Route::Grouped => Some(shared.groups.submit(step.clone()).await),
        Route::Alone => None,
    };
    let outcome = match grouped {
        // A rejected group has changed nothing, and another step may be the cause.
        None | Some(Err(SubmitError::Rejected { .. })) => {
            shared.store.submit(vec![shared.names.fence(), step]).await
        }
        Some(outcome) => outcome,
    };
    match outcome {
        Ok(()) => Ok(Written::Done),
        Err(SubmitError::Lost) => Ok(Written::Lost { silence: false }),
        Err(SubmitError::Unanswered) => Ok(Written::Lost { silence: true }),
        Err(SubmitError::Ended) => Err(BodyError::SessionEnded),
        Err(SubmitError::Rejected { step: FENCE, why: Why::BadVersion | Why::NoNode }) => {
            shared.fail(LogFailure::Deposed);
            Err(BodyError::Deposed)
        }
        Err(SubmitError::Rejected { why, .. }) => Ok(Written::Rejected(why)),
    }
}

async fn up(shared: &Shared) -> Result<(), BodyError> {
    shared.store.up().await.then_some(()).ok_or(BodyError::SessionEnded)
}

/// Reads a part. Parts never change, so only the absence of one has to be confirmed after a `sync`.
async fn read_part(shared: &Shared, part: String) -> Result<Option<Bytes>, BodyError> {
    let path = format!("{}/{part}", shared.names.bodies);
    // The semaphore is never closed.
    let _permit = shared.reads.acquire().await;
    match retrying(shared, || shared.store.get(&path)).await? {
        Some(node) => Ok(Some(node.data.into())),
        None => read(shared, &path).await,
    }
}

/// Reads the node at `path` after a `sync`, so that all committed writes are visible.
async fn read(shared: &Shared, path: &str) -> Result<Option<Bytes>, BodyError> {
    let node = retrying(shared, || async move {
        shared.store.sync(path).await?;
        shared.store.get(path).await
    })
    .await?;
    Ok(node.map(|node| node.data.into()))
}

async fn retrying<T, F>(shared: &Shared, read: impl Fn() -> F) -> Result<T, BodyError>
where
    F: Future<Output = Result<T, ReadError>>,
{
    loop {
        up(shared).await?;
        match read().await {
            Ok(value) => return Ok(value),
            Err(ReadError::Lost) => sleep(RETRY).await,
            Err(ReadError::Ended) => return Err(BodyError::SessionEnded),
            Err(ReadError::Rejected(why)) => return Err(BodyError::Rejected(why)),
        }
    }
}

/// Returns the total size of the stored payloads, in bytes.
pub(super) async fn stored_bytes(store: &dyn Store, directory: &str) -> Result<u64, ReadError> {
    Ok(bytes_of(&store.children(directory).await?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_names_say_what_they_weigh() {
        for (bytes, weights) in
            [(0, vec![0]), (1, vec![1]), (65_536, vec![65_536]), (65_537, vec![65_536, 1])]
        {
            let body = BodyRef { name: format!("{:032x}-{:010}-0-{bytes}", 7, 42), bytes, crc: 0 };
            let names: Vec<String> = body.part_names().collect();
            let parsed: Vec<u64> = names.iter().map(|name| parse_part(name).unwrap().bytes).collect();
            assert_eq!(parsed, weights, "{bytes} bytes");
            assert!(
                names
                    .iter()
                    .all(|name| parse_part(name).is_some_and(|p| p.opening == 42 && p.body == body.name))
            );
        }
        for other in ["", "a", "a-b-c-d-e", "7-1-0-5", "7-1-0-5-0-0-0"] {
            assert!(parse_part(other).is_none(), "{other}");
        }
    }
}
