//! Tasks that have several records, because they were retried, acknowledged or restored.
//!
//! The index has no row for an ordinary record, so it cannot determine what a revised record replaces. It marks the task as
//! unresolved. [`Index::resolve`] then reads the task's records from their files, and subtracts all but the newest from the
//! rollups.

use proto::TaskId;
use rusqlite::{Connection, Result, Row, params};

use super::database::{blob, decoded, execute, exists, int, select};
use super::tally::Tallies;
use super::{Error, Index, Record, Version, rollups};

/// The number of tasks that one transaction resolves.
const BATCH_TASKS: i64 = 128;

impl Index {
    /// Returns for each record whether the task has a newer one. A record is given by its task, its version and the ID of its file.
    pub(crate) async fn are_replaced(
        &self,
        records: Vec<(TaskId, Version, i64)>,
    ) -> std::result::Result<Vec<bool>, Error> {
        let sql = "
            SELECT 1 FROM revisions WHERE submitted_ms = ?2 AND task = ?1 AND (finished_ms, revision) > (?3, ?4)
            UNION ALL
            SELECT 1 FROM replaced INDEXED BY replaced_by_task
            WHERE task = ?1 AND finished_ms = ?3 AND revision = ?4 AND file = ?5";
        self.read(move |db| {
            let mut newer = db.prepare_cached(sql)?;
            let is_replaced = |(task, Version { submitted_ms, finished_ms, revision }, file)| {
                newer.exists(params![blob(task), int(submitted_ms), int(finished_ms), int(revision), file])
            };
            records.into_iter().map(is_replaced).collect()
        })
        .await
    }

    /// Returns `true` if the rollups may count some tasks more than once.
    pub(crate) fn has_unresolved(&self) -> bool {
        self.0.state.borrow().summary.has_unresolved
    }

    /// Corrects the rollups for a bounded number of tasks.
    pub(crate) async fn resolve(&self) -> std::result::Result<(), Error> {
        let sql = "SELECT ticket, task FROM unresolved ORDER BY ticket LIMIT ?1";
        let tickets = self
            .read(move |db| {
                select(db, sql, params![BATCH_TASKS], |row| Ok((row.get::<_, i64>(0)?, task(row, 1)?)))
            })
            .await?;
        let records = self.records(tickets.iter().map(|(_, task)| *task).collect()).await?;
        self.write(move |db| {
            let mut change = Tallies::default();
            for (ticket, task) in tickets {
                settle(db, ticket, task, records.get(&task).map_or(&[], Vec::as_slice), &mut change)?;
            }
            rollups::apply(db, &change)
        })
        .await
    }
}

pub(super) fn insert(db: &Connection, task: TaskId, version: Version, file: i64) -> Result<()> {
    let Version { submitted_ms, finished_ms, revision } = version;
    let values = params![int(submitted_ms), blob(task), int(finished_ms), int(revision), file];
    execute(db, "INSERT INTO revisions VALUES (?1, ?2, ?3, ?4, ?5)", values).map(drop)
}

pub(super) fn mark_unresolved(db: &Connection, task: TaskId) -> Result<()> {
    execute(db, "INSERT OR REPLACE INTO unresolved (task) VALUES (?1)", params![blob(task)]).map(drop)
}

/// Undoes the subtractions that depend on a file, which is being removed.
pub(super) fn release(db: &Connection, file: i64, change: &mut Tallies) -> Result<()> {
    let sql = "DELETE FROM replaced WHERE file = ?1 OR winner = ?1 RETURNING task, tallies, winner = ?1";
    let released = select(db, sql, params![file], |row| {
        Ok((task(row, 0)?, decoded(row, 1, Tallies::decode)?, row.get::<_, bool>(2)?))
    })?;
    for (task, tallies, was_winner) in released {
        change.add(tallies);
        if was_winner {
            mark_unresolved(db, task)?;
        }
    }
    Ok(())
}

/// Subtracts the outdated ones among a task's `records`, which are sorted by version. Does nothing if the index has changed since
/// they were read, so that the task is resolved again.
fn settle(
    db: &Connection,
    ticket: i64,
    task: TaskId,
    records: &[Record],
    change: &mut Tallies,
) -> Result<()> {
    for record in records {
        if !exists(db, "SELECT 1 FROM files WHERE id = ?1", params![record.file])? {
            return Ok(());
        }
    }
    if execute(db, "DELETE FROM unresolved WHERE ticket = ?1", params![ticket])? == 0 {
        return Ok(());
    }
    let sql = "DELETE FROM replaced WHERE task = ?1 RETURNING tallies";
    for tallies in select(db, sql, params![blob(task)], |row| decoded(row, 0, Tallies::decode))? {
        change.add(tallies);
    }
    // Records with different submission times belong to different tasks that have used the same ID.
    for records in records.chunk_by(|one, next| one.task.task.submitted_ms == next.task.task.submitted_ms) {
        let Some((winner, outdated)) = records.split_last() else { continue };
        for record in outdated {
            let (mut tallies, version) = (Tallies::default(), Version::of(&record.task.task));
            tallies.count(&record.task.task);
            let (finished_ms, revision) = (int(version.finished_ms), int(version.revision));
            let values =
                params![blob(task), finished_ms, revision, record.file, winner.file, tallies.encode()];
            execute(db, "INSERT INTO replaced VALUES (?1, ?2, ?3, ?4, ?5, ?6)", values)?;
            change.subtract(tallies);
        }
    }
    Ok(())
}

fn task(row: &Row<'_>, column: usize) -> Result<TaskId> {
    row.get(column).map(|bytes| TaskId::from_u128(u128::from_be_bytes(bytes)))
}
