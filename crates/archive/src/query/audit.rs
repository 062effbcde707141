//! Pages of archived audit entries.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use proto::api::ApiError;
use proto::audit::{AuditEntry, AuditFilter, AuditGap, AuditPage, ENTRIES_MAX};

use super::Queries;
use super::walk::{Key, Walk};
use crate::format;
use crate::index::{Expression, Search, TIME_MS_MAX};
use crate::layout::{Stream, Writer};

/// The default number of entries on a page.
const ENTRIES: u32 = 100;

/// The size of the lines of a page, in bytes, as for a node's own log.
const PAGE_BYTES_MAX: usize = 1 << 20;

impl Queries {
    /// Returns the entries of all nodes that match `filter`, newest first.
    pub(crate) async fn audit(&self, filter: AuditFilter) -> Result<AuditPage, ApiError> {
        let limit = filter.limit.unwrap_or(ENTRIES).min(ENTRIES_MAX) as usize;
        let period = filter.since_ms.unwrap_or(0)..filter.until_ms.unwrap_or(u64::MAX);
        let search = Search { period: period.clone(), ..Search::new(Expression::audit(&filter)) };
        // Other nodes upload their own entries.
        self.index.catch_up().await?;
        let mut walk = Walk::new(&self.index, search, None, limit.max(1)).await?;
        let filter = Arc::new(filter);
        while let Some(blocks) = walk.next_blocks().await? {
            let filter = Arc::clone(&filter);
            for (key, entry) in self.index.scan(blocks, move |_, text| matches_in(text, &filter)).await? {
                walk.add(key, entry);
            }
        }

        let (found, next) = walk.finish()?;
        let (mut page, mut bytes) = (AuditPage { more: next.is_some(), ..AuditPage::default() }, 0);
        for (_, (entry, length)) in found {
            bytes += length;
            if page.entries.len() == limit || (bytes > PAGE_BYTES_MAX && !page.entries.is_empty()) {
                page.more = true;
                break;
            }
            page.entries.push(entry);
        }
        let since_ms = page.entries.last().filter(|_| page.more).map_or(period.start, |entry| entry.at_ms);
        let incomplete = [
            (
                self.index.skipped_files(Stream::Audit, since_ms).await?,
                "has archived entries in a corrupt or unreadable file",
            ),
            (
                self.index.audit_gaps(since_ms..period.end).await?,
                "has entries that the archive's storage rejected, which only its own log contains",
            ),
        ];
        for (files, why) in incomplete {
            for file in files {
                let Writer::Node(node) = file.writer else { continue };
                let gap = AuditGap { node, why: why.to_owned() };
                if !page.missing.contains(&gap) {
                    page.missing.push(gap);
                }
            }
        }
        Ok(page)
    }
}

/// Returns the matching entries of a block with the lengths of their lines.
///
/// An entry that was uploaded again after a crash has the same key in both files. Equal entries in one block are separate requests.
fn matches_in(text: &str, filter: &AuditFilter) -> Vec<(Key, (AuditEntry, usize))> {
    let mut occurrences = HashMap::<&str, u64>::new();
    let entries = text.lines().filter_map(|line| Some((line, format::read_audit(line).ok()?)));
    entries
        .filter(|(_, entry)| ::audit::matches(filter, entry))
        .map(|(line, entry)| {
            let occurrence = *occurrences.entry(line).and_modify(|count| *count += 1).or_default();
            let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(line);
            (
                (entry.at_ms.min(TIME_MS_MAX), (u128::from(hash) << 64) | u128::from(occurrence)),
                (entry, line.len()),
            )
        })
        .collect()
}
