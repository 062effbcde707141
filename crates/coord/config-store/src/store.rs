//! Reads and applies revisions of the cluster configuration.

use coord::{Layout, Link, Mode, Op, ReadBack, Undo, Write};
use proto::NodeId;
use proto::vip::{ConfigEntry, ConfigText};

use crate::error::{CONTENDED_MAX, ReadError, StoreError, stale};
use crate::format::{OwnedConfig, decode, encode, never_applied};

/// The target of this module's log events, as it appears in users' log filters.
const LOG_TARGET: &str = "vip::store::config_text";

/// Upper bound on the configuration's text, in bytes. One write contains both the new text and the old one.
pub const TEXT_BYTES_MAX: usize = 256 * 1024;

/// Number of earlier revisions of the configuration that are kept.
pub const HISTORY_MAX: usize = 32;

/// Result of applying a cluster's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Apply {
    /// The previous configuration. Its text is empty if it could not be read.
    pub before: ConfigText,
    /// The current configuration; the same as `before` if the text did not change.
    pub now: ConfigText,
}

/// Error of applying a configuration. Unless stated otherwise, it may have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The text is longer than [`TEXT_BYTES_MAX`]. Nothing was written.
    #[error("the configuration is {bytes} bytes; the limit is {TEXT_BYTES_MAX}")]
    TooLarge {
        /// Length of the text that is too long.
        bytes: usize,
    },
    /// The current configuration has another revision than the caller expected. Nothing was written.
    #[error("expected revision {expected}, but the current revision is {found}: review it and apply again")]
    Conflict {
        /// Revision that the caller expected to be the current one.
        expected: u64,
        /// Revision of the current configuration.
        found: u64,
    },
    /// A document could not be read or written in the coordination service.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Reads and writes the cluster configuration on one session. Clones are cheap. After the session has expired or was closed, all
/// calls fail.
#[derive(Clone, Debug)]
pub struct ConfigStore {
    link: Link,
    layout: Layout,
}

impl ConfigStore {
    /// Creates a store for the paths of `layout`, on the session of `link`.
    pub fn new(link: Link, layout: Layout) -> Self {
        Self { link, layout }
    }

    /// Returns the current configuration; revision 0 with an empty text if none was ever applied.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn config(&self) -> Result<ConfigText, ReadError> {
        Ok(self.owned_config().await?.config)
    }

    /// Returns the current configuration with the caller who has applied it.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn owned_config(&self) -> Result<OwnedConfig, ReadError> {
        let path = self.layout.config();
        let node = self.link.get(&path).await?;
        Ok(decode(&path, &node.map(|node| node.data).unwrap_or_default())?)
    }

    /// Returns the configuration of this revision, if it is in force or still kept.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn config_at(&self, revision: u64) -> Result<Option<ConfigText>, ReadError> {
        // Reads the history first: an apply writes the old revision there when it replaces the current one.
        for _ in 0..2 {
            let path = self.layout.config_history(revision);
            if let Some(node) = self.link.get(&path).await? {
                return Ok(Some(decode(&path, &node.data)?.config));
            }
            let now = self.config().await?;
            if now.revision == revision {
                return Ok(Some(now));
            }
        }
        Ok(None)
    }

    /// Returns the current revision and the earlier ones that are kept, newest first. Unreadable ones are skipped and logged.
    ///
    /// # Errors
    /// See [`ReadError`].
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn config_history(&self) -> Result<Vec<ConfigEntry>, ReadError> {
        let mut entries = Vec::new();
        let dir = self.layout.config();
        let mut paths = vec![dir.clone()];
        paths.extend(
            self.revisions().await?.into_iter().rev().map(|revision| self.layout.config_history(revision)),
        );
        for path in paths {
            let Some(node) = self.link.get(&path).await? else { continue };
            match decode(&path, &node.data) {
                Ok(OwnedConfig { config, .. }) if config.revision > 0 => entries.push(ConfigEntry {
                    revision: config.revision,
                    applied_ms: config.applied_ms,
                    by: config.by,
                    bytes: u64::try_from(config.text.len()).unwrap_or(u64::MAX),
                }),
                Ok(_) => {}
                Err(garbage) => {
                    tracing::warn!(target: LOG_TARGET, %garbage, "skipping an unreadable configuration revision");
                }
            }
        }
        // An apply that runs at the same time can make a revision appear both as present and as earlier.
        entries.dedup_by_key(|entry| entry.revision);
        Ok(entries)
    }

    /// Applies `text` as the new configuration, unless it is in force already. Works without a leader. The caller has to validate
    /// the text. `expected` is the revision that has to be in force, or `None` to accept any. `by` and `at_ms` (milliseconds
    /// since 1970) are shown to operators. `owner` is recorded as the caller that applied the text.
    ///
    /// An unreadable configuration is replaced only if `expected` is `None`.
    ///
    /// # Errors
    /// See [`ApplyError`].
    ///
    /// # Cancel safety
    /// The configuration is applied or not.
    pub async fn apply(
        &self,
        owner: Option<&str>,
        text: &str,
        expected: Option<u64>,
        by: &NodeId,
        at_ms: u64,
    ) -> Result<Apply, ApplyError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(ApplyError::TooLarge { bytes: text.len() });
        }
        let path = self.layout.config();
        for _ in 0..CONTENDED_MAX {
            let Some(node) = self.link.get(&path).await.map_err(StoreError::from)? else {
                self.link.ensure(&path).await.map_err(StoreError::from)?;
                continue;
            };
            let kept = self.revisions().await.map_err(StoreError::from)?;
            let before = match decode(&path, &node.data) {
                Ok(owned) => owned.config,
                Err(garbage) if expected.is_some() => return Err(StoreError::from(garbage).into()),
                Err(garbage) => {
                    tracing::warn!(target: LOG_TARGET, %garbage, "replacing an unreadable configuration");
                    // The next revision after the last one that was kept.
                    let revision = kept.last().map_or(1, |last| last + 1);
                    ConfigText { revision, ..never_applied() }
                }
            };
            if let Some(expected) = expected.filter(|expected| *expected != before.revision) {
                return Err(ApplyError::Conflict { expected, found: before.revision });
            }
            if before.text == text && before.revision > 0 {
                return Ok(Apply { now: before.clone(), before });
            }
            let revision = before.revision + 1;
            let now = ConfigText { revision, applied_ms: at_ms, by: Some(by.clone()), text: text.to_owned() };
            let data = encode(&now, owner);
            let mut ops =
                vec![Op::Set { path: path.clone(), data: data.clone(), version: Some(node.stat.version) }];
            ops.extend(self.keep(&before, node.data, kept));
            let read_back = ReadBack::Data { path: path.clone(), data };
            let write = Write { ops, read_back, undo: Undo::Keep };
            match self.link.write(write, self.link.call_deadline()).await {
                Ok(_) => return Ok(Apply { before, now }),
                Err(error) if stale(&error) => {}
                Err(source) => {
                    let what = format!("apply the configuration as revision {revision} in {path}");
                    return Err(StoreError::Write { what, source }.into());
                }
            }
        }
        Err(StoreError::Contended { path }.into())
    }

    /// Returns the operations that add `before` to the history and delete the oldest revisions beyond [`HISTORY_MAX`].
    fn keep(&self, before: &ConfigText, data: Vec<u8>, mut kept: Vec<u64>) -> Vec<Op> {
        if before.revision == 0 {
            return Vec::new();
        }
        let path = self.layout.config_history(before.revision);
        let mut ops = vec![match kept.binary_search(&before.revision) {
            // The revision counter was reset manually.
            Ok(_) => Op::Set { path, data, version: None },
            Err(at) => {
                kept.insert(at, before.revision);
                Op::Create { path, data, mode: Mode::Persistent }
            }
        }];
        let surplus = kept.len().saturating_sub(HISTORY_MAX);
        let old = kept.iter().take(surplus).filter(|revision| **revision != before.revision);
        ops.extend(old.map(|old| Op::Delete { path: self.layout.config_history(*old), version: None }));
        ops
    }

    /// Returns the earlier revisions that are kept, oldest first.
    async fn revisions(&self) -> Result<Vec<u64>, coord::CallError> {
        let names = match self.link.children(&self.layout.config()).await {
            Ok(names) => names,
            Err(error) if error.failure == coord::CallFailure::NoNode => Vec::new(),
            Err(error) => return Err(error),
        };
        let mut revisions: Vec<u64> = names.iter().filter_map(|name| name.parse().ok()).collect();
        revisions.sort_unstable();
        Ok(revisions)
    }
}
