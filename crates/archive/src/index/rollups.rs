//! Maintains the rollups from which trends are computed: one for each hour, and one for each recent minute.

use std::collections::BTreeMap;

use rusqlite::{Connection, Result, params};

use super::database::{decoded, execute, int, select, uint};
use super::tally::{HOUR, MINUTE_MS, Tallies, Tally};

/// The time for which the rollups of minutes are retained, in minutes. It spans a weekend, and bounds the rows of a name to 4,400.
const MINUTES_RETAINED: u64 = 72 * HOUR;

/// Adds `change` to the rollups, and deletes those that become empty.
pub(super) fn apply(db: &Connection, change: &Tallies) -> Result<()> {
    let horizon = horizon(db)?;
    let mut rows: BTreeMap<_, Tally> = BTreeMap::new();
    for ((by, name, minute), tally) in change.iter() {
        let name = name.as_str();
        rows.entry((HOUR, *by, name, minute - minute % HOUR)).or_default().add(tally);
        if *minute >= horizon {
            rows.entry((1, *by, name, *minute)).or_default().add(tally);
        }
    }
    for ((width, by, name, start), change) in rows {
        let key = (int(width), by as u8, name, int(start));
        add(db, key, &change)?;
    }
    Ok(())
}

fn add(db: &Connection, (width, by, name, start): (i64, u8, &str, i64), change: &Tally) -> Result<()> {
    let sql = "SELECT tally FROM rollups WHERE width = ?1 AND grouping = ?2 AND name = ?3 AND start = ?4";
    let stored = select(db, sql, params![width, by, name, start], |row| decoded(row, 0, Tally::decode))?;
    let mut tally = stored.into_iter().next().unwrap_or_default();
    tally.add(change);
    if tally.is_empty() {
        let sql = "DELETE FROM rollups WHERE width = ?1 AND grouping = ?2 AND name = ?3 AND start = ?4";
        execute(db, sql, params![width, by, name, start]).map(drop)
    } else {
        let sql = "INSERT OR REPLACE INTO rollups VALUES (?1, ?2, ?3, ?4, ?5)";
        execute(db, sql, params![width, by, name, start, tally.encode()]).map(drop)
    }
}

/// Returns the minute from which on the rollups of minutes are complete.
pub(super) fn horizon(db: &Connection) -> Result<u64> {
    Ok(select(db, "SELECT minute FROM horizon", params![], |row| uint(row, 0))?.pop().unwrap_or(0))
}

/// Advances the horizon once per hour, and deletes the rollups of earlier minutes.
pub(super) fn expire(db: &Connection, now_ms: u64) -> Result<()> {
    let stored = horizon(db)?;
    let hour = now_ms / MINUTE_MS / HOUR * HOUR;
    // If the clock was far ahead, minutes become available again from the next hour on.
    let horizon = stored.clamp(hour.saturating_sub(MINUTES_RETAINED), hour + HOUR);
    if horizon != stored {
        execute(db, "UPDATE horizon SET minute = ?1", params![int(horizon)])?;
        execute(db, "DELETE FROM rollups WHERE width = 1 AND start < ?1", params![int(horizon)])?;
    }
    Ok(())
}
