//! Finds the blocks that may contain the records that a query needs.

use std::ops::Range;

use proto::task::Attempt;
use proto::{AttemptId, NodeId};
use rusqlite::{Connection, Row, params};

use super::database::{blob, int, select, uint};
use super::names::{self, NAME};
use super::rows::{SPAN_MS_MAX, TIME_MS_MAX};
use super::update::SEQUENCE_BITS;
use super::{Block, Error, Expression, Index};

/// The difference between the clocks of a node and the leader up to which output is attributed to an attempt.
const SKEW_MS_MAX: u64 = 5_000;

/// The conditions on the spans of a search.
#[derive(Clone, Debug)]
pub(crate) struct Search {
    pub(crate) expression: Expression,
    /// The times of the records, in Unix milliseconds.
    pub(crate) period: Range<u64>,
    /// The times at which the tasks were submitted.
    pub(crate) submitted: Range<u64>,
}

impl Search {
    /// Creates a search without conditions on time.
    pub(crate) fn new(expression: Expression) -> Self {
        Self { expression, period: 0..u64::MAX, submitted: 0..u64::MAX }
    }
}

/// A span that matches a search.
#[derive(Clone, Debug)]
pub(crate) struct Candidate {
    pub(crate) span: i64,
    pub(crate) block: Block,
}

impl Candidate {
    /// Returns the time of the span's last record. No later candidate of the search has a newer one.
    pub(crate) fn last_ms(&self) -> u64 {
        self.span.cast_unsigned() >> SEQUENCE_BITS
    }
}

/// The properties that distinguish an attempt's output from that of another task with the same ID.
#[derive(Clone, Debug)]
pub(crate) struct Author {
    attempt: AttemptId,
    node: NodeId,
    started_ms: Option<u64>,
    earliest_ms: u64,
    latest_ms: u64,
}

impl Author {
    pub(crate) fn new(attempt: AttemptId, record: &Attempt) -> Self {
        Self {
            attempt,
            node: record.node.clone(),
            started_ms: record.started_ms,
            earliest_ms: record.assigned_ms.saturating_sub(SKEW_MS_MAX),
            latest_ms: record.ended_ms.map_or(u64::MAX, |ms| ms.saturating_add(SKEW_MS_MAX)),
        }
    }

    pub(crate) fn wrote(&self, row: &crate::format::OutputRow) -> bool {
        row.attempt == self.attempt
            && row.node == self.node
            && (self.started_ms == Some(row.started_ms)
                || (self.earliest_ms..=self.latest_ms).contains(&row.started_ms))
    }
}

/// The pieces of an output that was uploaded in several parts.
#[derive(Debug)]
pub(crate) struct Pieces {
    /// The first pieces that end after the requested offset, sorted by their positions in the output.
    pub(crate) next: Vec<(Range<u64>, Block)>,
    /// The end of the output that is archived, if there is any.
    pub(crate) end: Option<u64>,
    /// Whether the last piece is archived.
    pub(crate) has_last: bool,
}

impl Index {
    /// Returns up to `limit` spans that match `search`, newest first, starting after the span `after`.
    pub(crate) async fn candidates(
        &self,
        search: Search,
        after: Option<i64>,
        limit: usize,
    ) -> Result<Vec<Candidate>, Error> {
        self.read(move |db| candidates(db, &search, after, limit)).await
    }

    /// Returns up to `limit` pieces of an output, starting at `offset`.
    pub(crate) async fn pieces(&self, author: Author, offset: u64, limit: u32) -> Result<Pieces, Error> {
        const OWN: &str =
            "task = ?1 AND attempt = ?2 AND node = ?3 AND (started_ms = ?4 OR started_ms BETWEEN ?5 AND ?6)";
        self.read(move |db| {
            let Author { attempt, node, started_ms, earliest_ms, latest_ms } = author;
            let (task, node, started_ms) = (blob(attempt.task), node.as_str(), started_ms.map(int));
            let (earliest_ms, latest_ms, offset) = (int(earliest_ms), int(latest_ms), int(offset));
            let values = params![task, attempt.number, node, started_ms, earliest_ms, latest_ms, offset, limit];

            let sql = format!("SELECT max(stop), max(is_last) FROM pieces WHERE {OWN} GROUP BY task");
            let extent = select(db, &sql, &values[..6], |row| Ok((uint(row, 0)?, row.get::<_, bool>(1)?)))?.pop();
            let sql = format!(
                "SELECT pieces.start, pieces.stop, file, spans.start, spans.stop, {NAME}
                FROM pieces CROSS JOIN spans ON spans.id = span CROSS JOIN files ON files.id = file
                WHERE {OWN} AND pieces.stop > ?7 AND pieces.stop > pieces.start ORDER BY pieces.start LIMIT ?8"
            );
            let next = select(db, &sql, values, |row| Ok((uint(row, 0)?..uint(row, 1)?, block(row, 2)?)))?;
            Ok(Pieces { next, end: extent.map(|(end, _)| end), has_last: extent.is_some_and(|(_, has_last)| has_last) })
        })
        .await
    }
}

pub(super) fn candidates(
    db: &Connection,
    search: &Search,
    after: Option<i64>,
    limit: usize,
) -> rusqlite::Result<Vec<Candidate>> {
    let Search { expression, period, submitted } = search;
    let first_id = |ms: u64| if ms > TIME_MS_MAX { i64::MAX } else { int(ms << SEQUENCE_BITS) };
    // A span that ends after the period can begin within it.
    let end = first_id(period.end.saturating_add(SPAN_MS_MAX)).min(after.unwrap_or(i64::MAX));
    let sql = format!(
        "SELECT spans.id, file, start, stop, {NAME}
        FROM terms CROSS JOIN spans ON spans.id = terms.rowid CROSS JOIN files ON files.id = file
        WHERE terms MATCH ?1 AND terms.rowid >= ?2 AND terms.rowid < ?3
            AND first_ms < ?4 AND submitted_max_ms >= ?5 AND submitted_min_ms < ?6
        ORDER BY terms.rowid DESC LIMIT ?7"
    );
    let values = params![
        expression.as_str(),
        first_id(period.start),
        end,
        int(period.end),
        int(submitted.start),
        int(submitted.end),
        int(limit as u64)
    ];
    select(db, &sql, values, |row| Ok(Candidate { span: row.get(0)?, block: block(row, 1)? }))
}

/// Reads a block's file, start, stop and [`NAME`], beginning at the column `first`.
fn block(row: &Row<'_>, first: usize) -> rusqlite::Result<Block> {
    Ok(Block {
        file: row.get(first)?,
        range: uint(row, first + 1)?..uint(row, first + 2)?,
        name: names::read(row, first + 3)?,
    })
}
