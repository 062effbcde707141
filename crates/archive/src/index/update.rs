//! Adds files to the tables and removes them. The tables do not depend on the order in which files are added.

use std::ops::Range;

use ordered::OrderByKey as _;
use proto::TaskId;
use rusqlite::{Connection, Result, params};

use super::database::{blob, decoded, execute, exists, int, select, uint};
use super::names::Key;
use super::rows::{Rows, Span};
use super::tally::Tallies;
use super::{revisions, rollups};
use crate::layout::FileName;

/// The number of low bits in the ID of a span that distinguish spans with the same time.
pub(super) const SEQUENCE_BITS: u32 = 21;

/// The index data of a file.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) name: FileName,
    pub(super) size: u64,
    /// The readable blocks, with their positions in the file.
    pub(super) blocks: Vec<(Range<u64>, Rows)>,
    pub(super) is_corrupt: bool,
}

/// Adds files, and replaces those that the index already has.
pub(super) fn insert(db: &Connection, mut files: Vec<Contents>) -> Result<()> {
    // SQLite leaves its pages half empty if keys arrive in descending order.
    files.order_by_key(|file| file.name.at_ms);
    let (mut change, mut documents) = (Tallies::default(), Vec::new());
    for file in files {
        let key = Key::of(db, &file.name)?;
        remove_file(db, &key, &mut change)?;
        insert_file(db, &key, file, &mut change, &mut documents)?;
    }
    // FTS5 starts a new segment whenever a row ID is lower than the previous one.
    documents.sort_unstable_by_key(|(id, _)| *id);
    for (id, terms) in documents {
        execute(db, "INSERT INTO terms (rowid, body) VALUES (?1, ?2)", params![id, terms])?;
    }
    rollups::apply(db, &change)
}

/// Removes files. Ignores those that the index does not have.
pub(super) fn remove(db: &Connection, files: &[FileName]) -> Result<()> {
    let mut change = Tallies::default();
    for file in files {
        remove_file(db, &Key::of(db, file)?, &mut change)?;
    }
    rollups::apply(db, &change)
}

fn insert_file(
    db: &Connection,
    key: &Key,
    mut contents: Contents,
    change: &mut Tallies,
    documents: &mut Vec<(i64, String)>,
) -> Result<()> {
    let mut tallies = Tallies::default();
    for (_, rows) in &mut contents.blocks {
        tallies.add(std::mem::take(&mut rows.tallies));
    }
    let spans =
        || contents.blocks.iter().flat_map(|(_, rows)| &rows.spans).filter(|span| !span.tasks.is_empty());
    let records: i64 = spans().map(|span| span.tasks.len() as i64).sum();
    let oldest_ms = spans().map(|span| int(span.first_ms)).min();
    let size = int(contents.size);
    execute(
        db,
        "INSERT INTO files VALUES (NULL, ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10)",
        params![
            key.cluster,
            key.is_bulk,
            key.at_ms,
            key.stream,
            key.writer,
            size,
            contents.is_corrupt,
            records,
            oldest_ms,
            tallies.encode()
        ],
    )?;
    let file = db.last_insert_rowid();
    add_to_totals(db, key, records, size)?;
    change.add(tallies);

    for (range, rows) in contents.blocks {
        for (task, version) in rows.revisions {
            revisions::insert(db, task, version, file)?;
        }
        for span in rows.spans {
            documents.push((insert_span(db, file, &range, &span)?, span.terms));
        }
        for gap in rows.gaps {
            let values = params![
                file,
                int(gap.from_ms),
                int(gap.until_ms),
                int(gap.tasks),
                int(gap.outputs),
                int(gap.audit_entries)
            ];
            execute(db, "INSERT INTO gaps VALUES (?1, ?2, ?3, ?4, ?5, ?6)", values)?;
        }
    }
    Ok(())
}

fn insert_span(db: &Connection, file: i64, range: &Range<u64>, span: &Span) -> Result<i64> {
    let first = int(span.last_ms << SEQUENCE_BITS);
    let last = first | ((1 << SEQUENCE_BITS) - 1);
    let sql = "SELECT id FROM spans WHERE id BETWEEN ?1 AND ?2 ORDER BY id DESC LIMIT 1";
    let taken: Vec<i64> = select(db, sql, params![first, last], |row| row.get(0))?;
    let id = taken.first().map_or(first, |id| id.saturating_add(1));

    let submitted = || span.tasks.iter().map(|(_, ms)| int(*ms));
    let (submitted_min, submitted_max) = (submitted().min().unwrap_or(0), submitted().max().unwrap_or(0));
    execute(
        db,
        "INSERT INTO spans VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
        params![id, file, int(range.start), int(range.end), int(span.first_ms), submitted_min, submitted_max],
    )?;
    // Most spans have no revised task nearby, and need no lookup for each task.
    let sql = "SELECT 1 FROM revisions WHERE submitted_ms BETWEEN ?1 AND ?2";
    if exists(db, sql, params![submitted_min, submitted_max])? {
        mark_revised(db, &span.tasks)?;
    }
    for piece in &span.pieces {
        execute(
            db,
            "INSERT INTO pieces VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
            params![
                blob(piece.attempt.task),
                piece.attempt.number,
                piece.node.as_str(),
                int(piece.started_ms),
                int(piece.start),
                int(piece.stop),
                piece.is_last,
                id
            ],
        )?;
    }
    Ok(id)
}

fn mark_revised(db: &Connection, tasks: &[(TaskId, u64)]) -> Result<()> {
    let mut revised = db.prepare_cached("SELECT 1 FROM revisions WHERE submitted_ms = ?1 AND task = ?2")?;
    for (task, submitted_ms) in tasks {
        if revised.exists(params![int(*submitted_ms), blob(*task)])? {
            revisions::mark_unresolved(db, *task)?;
        }
    }
    Ok(())
}

fn remove_file(db: &Connection, key: &Key, change: &mut Tallies) -> Result<()> {
    let sql = "SELECT id, records, size, tallies FROM files
        WHERE cluster = ?1 AND is_bulk = ?2 AND at_ms = ?3 AND stream = ?4 AND writer = ?5";
    let found =
        select(db, sql, params![key.cluster, key.is_bulk, key.at_ms, key.stream, key.writer], |row| {
            Ok((row.get::<_, i64>(0)?, uint(row, 1)?, uint(row, 2)?, decoded(row, 3, Tallies::decode)?))
        })?;
    for (file, records, size, tallies) in found {
        revisions::release(db, file, change)?;
        change.subtract(tallies);
        for span in
            select(db, "SELECT id FROM spans WHERE file = ?1", params![file], |row| row.get::<_, i64>(0))?
        {
            execute(db, "DELETE FROM terms WHERE rowid = ?1", params![span])?;
        }
        execute(db, "DELETE FROM files WHERE id = ?1", params![file])?;
        add_to_totals(db, key, -int(records), -int(size))?;
    }
    Ok(())
}

fn add_to_totals(db: &Connection, key: &Key, records: i64, bytes: i64) -> Result<()> {
    let sql = "UPDATE clusters SET records = records + ?2, bytes = bytes + ?3, bulk_bytes = bulk_bytes + ?4
        WHERE id = ?1";
    execute(db, sql, params![key.cluster, records, bytes, if key.is_bulk { bytes } else { 0 }]).map(drop)
}
