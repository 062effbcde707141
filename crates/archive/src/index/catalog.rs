//! Queries about the indexed files: their totals, their names and their gaps.

use std::collections::HashMap;
use std::ops::Range;

use ordered::OrderByKey as _;
use proto::ClusterId;
use proto::archive::Gap;
use rusqlite::{Connection, Row, params};

use super::database::{exists, int, select, uint};
use super::names::{self, NAME};
use super::{Error, Index};
use crate::layout::{CLOCK_SKEW_MS, DAY_MS, FileName, Stream};

/// The number of corrupt files and of gaps that the status lists.
const LISTED_MAX: i64 = 20;

/// The figures that the status reports. They are read after each change.
#[derive(Debug, Default)]
pub(super) struct Summary {
    pub(super) records: u64,
    pub(super) bytes: u64,
    pub(super) oldest_ms: Option<u64>,
    pub(super) corrupt_files: Vec<String>,
    pub(super) gaps: Vec<Gap>,
    pub(super) has_unresolved: bool,
}

impl Summary {
    pub(super) fn read(db: &Connection) -> rusqlite::Result<Self> {
        let totals =
            select(db, "SELECT records, bytes FROM clusters", &[], |row| Ok((uint(row, 0)?, uint(row, 1)?)))?;
        let oldest = "SELECT oldest_ms FROM files WHERE oldest_ms IS NOT NULL ORDER BY oldest_ms LIMIT 1";
        let corrupt = format!(
            "SELECT {NAME} FROM files INDEXED BY corrupt_files WHERE is_corrupt ORDER BY at_ms DESC LIMIT ?1"
        );
        let gaps = "SELECT tasks, outputs, from_ms, until_ms, audit_entries FROM distinct_gaps ORDER BY until_ms DESC LIMIT ?1";
        Ok(Self {
            records: totals.iter().map(|(records, _)| records).sum(),
            bytes: totals.iter().map(|(_, bytes)| bytes).sum(),
            oldest_ms: select(db, oldest, &[], |row| uint(row, 0))?.pop(),
            corrupt_files: select(db, &corrupt, params![LISTED_MAX], |row| {
                Ok(names::read(row, 0)?.to_string())
            })?,
            gaps: select(db, gaps, params![LISTED_MAX], gap)?.into_iter().rev().collect(),
            has_unresolved: exists(db, "SELECT 1 FROM unresolved", &[])?,
        })
    }
}

/// The state in which a file was indexed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Known {
    pub(super) size: u64,
    pub(super) is_corrupt: bool,
}

/// The total sizes of files.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sizes {
    pub(crate) bytes: u64,
    /// The part of `bytes` that is in bulk files.
    pub(crate) bulk_bytes: u64,
}

impl Index {
    /// Returns the total sizes of the files of `clusters`.
    pub(crate) async fn sizes(&self, clusters: Vec<ClusterId>) -> Result<Sizes, Error> {
        let sql = "SELECT bytes, bulk_bytes FROM clusters WHERE name = ?1";
        self.read(move |db| {
            let mut sizes = Sizes::default();
            for cluster in clusters {
                let read = |row: &Row<'_>| Ok((uint(row, 0)?, uint(row, 1)?));
                for (bytes, bulk_bytes) in select(db, sql, params![cluster.to_string()], read)? {
                    sizes.bytes += bytes;
                    sizes.bulk_bytes += bulk_bytes;
                }
            }
            Ok(sizes)
        })
        .await
    }

    /// Returns the oldest files of `clusters` with their sizes, oldest first.
    pub(crate) async fn oldest(
        &self,
        clusters: Vec<ClusterId>,
        bulk_only: bool,
        limit: usize,
    ) -> Result<Vec<(FileName, u64)>, Error> {
        let sql = format!(
            "SELECT size, {NAME} FROM files
            WHERE cluster = (SELECT id FROM clusters WHERE name = ?1) AND is_bulk = ?2
            ORDER BY at_ms LIMIT ?3"
        );
        self.read(move |db| {
            let mut files = Vec::new();
            for cluster in clusters {
                for is_bulk in [true, false].into_iter().filter(|is_bulk| *is_bulk || !bulk_only) {
                    let values = params![cluster.to_string(), is_bulk, int(limit as u64)];
                    files.extend(select(db, &sql, values, |row| Ok((names::read(row, 1)?, uint(row, 0)?)))?);
                }
            }
            files.order_by_key(|(name, _)| name.at_ms);
            files.truncate(limit);
            Ok(files)
        })
        .await
    }

    /// Returns the number of tasks in the gaps that overlap `period`.
    pub(crate) async fn missing_tasks(&self, period: Range<u64>) -> Result<u64, Error> {
        let sql = "SELECT total(tasks) FROM distinct_gaps WHERE until_ms >= ?1 AND from_ms < ?2";
        let values = (int(period.start), int(period.end));
        self.read(move |db| db.query_row(sql, values, |row| row.get::<_, f64>(0)).map(|sum| sum as u64)).await
    }

    /// Returns the files that report gaps in the audit log within `period`.
    pub(crate) async fn audit_gaps(&self, period: Range<u64>) -> Result<Vec<FileName>, Error> {
        let sql = format!(
            "SELECT {NAME} FROM gaps JOIN files ON files.id = gaps.file
            WHERE audit_entries > 0 AND until_ms >= ?1 AND from_ms < ?2 ORDER BY until_ms DESC LIMIT ?3"
        );
        self.read(move |db| {
            select(db, &sql, params![int(period.start), int(period.end), LISTED_MAX], |row| {
                names::read(row, 0)
            })
        })
        .await
    }

    /// Returns the newest corrupt or unreadable files of `stream` that may contain records from `since_ms` on.
    pub(crate) async fn skipped_files(&self, stream: Stream, since_ms: u64) -> Result<Vec<FileName>, Error> {
        let sql = format!(
            "SELECT {NAME} FROM files INDEXED BY corrupt_files
            WHERE is_corrupt AND at_ms >= ?1 AND stream = ?2 ORDER BY at_ms DESC LIMIT ?3"
        );
        let since_ms = int(since_ms.saturating_sub(CLOCK_SKEW_MS));
        self.read(move |db| {
            select(db, &sql, params![since_ms, stream.as_str(), LISTED_MAX], |row| names::read(row, 0))
        })
        .await
    }

    /// Returns the indexed files whose names have a time in `period`.
    pub(super) async fn known(&self, period: Range<u64>) -> Result<HashMap<FileName, Known>, Error> {
        let sql = format!("SELECT size, is_corrupt, {NAME} FROM files WHERE at_ms >= ?1 AND at_ms < ?2");
        self.read(move |db| {
            let files = select(db, &sql, params![int(period.start), int(period.end)], |row| {
                Ok((names::read(row, 2)?, Known { size: uint(row, 0)?, is_corrupt: row.get(1)? }))
            })?;
            Ok(files.into_iter().collect())
        })
        .await
    }

    /// Returns the start of each day that has indexed files.
    pub(super) async fn known_days(&self) -> Result<Vec<u64>, Error> {
        let sql = "SELECT at_ms FROM files WHERE at_ms >= ?1 ORDER BY at_ms LIMIT 1";
        self.read(move |db| {
            let (mut days, mut from_ms) = (Vec::new(), 0);
            while let Some(at_ms) = select(db, sql, params![int(from_ms)], |row| uint(row, 0))?.pop() {
                let day = at_ms - at_ms % DAY_MS;
                days.push(day);
                from_ms = day + DAY_MS;
            }
            Ok(days)
        })
        .await
    }
}

fn gap(row: &Row<'_>) -> rusqlite::Result<Gap> {
    let mut gap = proto::archive::gap(uint(row, 0)?, uint(row, 1)?, uint(row, 2)?..=uint(row, 3)?);
    gap.audit_entries = uint(row, 4)?;
    Ok(gap)
}
