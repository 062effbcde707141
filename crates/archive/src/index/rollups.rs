//! The hourly rollups from which trends are computed.

use std::collections::VecDeque;
use std::ops::Range;

use proto::archive::{Grouping, SERIES_MAX, Series};
use rusqlite::{Connection, Result, params};

use super::database::{execute, int, parsed, select, uint};
use super::tally::{HOUR_MS, Tallies, Tally};
use super::{Error, Index};

/// The number of names that one query examines, including those without tasks in its period.
const NAMES_MAX: usize = 20 * SERIES_MAX;

/// The series to compute.
#[derive(Debug)]
pub(crate) struct Selection {
    /// The groupings, each with its period in hours since 1970.
    pub(crate) periods: Vec<(Grouping, Range<u64>)>,
    /// The only name. Its series have points.
    pub(crate) name: Option<String>,
    /// The hour at which the first point starts.
    pub(crate) first_hour: u64,
    /// The number of hours that a point covers.
    pub(crate) step_hours: u64,
}

impl Index {
    /// Returns the series that have tasks, sorted by grouping and name, and whether others may have been omitted.
    pub(crate) async fn series(
        &self,
        selection: Selection,
    ) -> std::result::Result<(Vec<Series>, bool), Error> {
        self.read(move |db| all_series(db, &selection)).await
    }
}

/// Adds `change` to the rollups, and deletes those that become empty.
pub(super) fn apply(db: &Connection, change: &Tallies) -> Result<()> {
    for ((by, name, hour), change) in change.iter() {
        let (by, hour) = (*by as u8, int(*hour));
        let sql = "SELECT tally FROM rollups WHERE grouping = ?1 AND name = ?2 AND hour = ?3";
        let stored = select(db, sql, params![by, name, hour], |row| parsed(row, 0, Tally::decode))?;
        let mut tally = stored.into_iter().next().unwrap_or_default();
        tally.add(change);
        if tally.is_empty() {
            let sql = "DELETE FROM rollups WHERE grouping = ?1 AND name = ?2 AND hour = ?3";
            execute(db, sql, params![by, name, hour])?;
        } else {
            let sql = "INSERT OR REPLACE INTO rollups VALUES (?1, ?2, ?3, ?4)";
            execute(db, sql, params![by, name, hour, tally.encode()])?;
        }
    }
    Ok(())
}

fn all_series(db: &Connection, selection: &Selection) -> Result<(Vec<Series>, bool)> {
    let mut found = Vec::new();
    if let Some(name) = &selection.name {
        for (by, hours) in &selection.periods {
            found.extend(series(db, *by, name, hours, selection)?);
        }
        return Ok((found, false));
    }
    // The groupings take turns, so that one with many names cannot displace the others.
    let mut turns: VecDeque<_> = selection.periods.iter().map(|period| (period, String::new())).collect();
    let (mut names, mut is_cut) = (0, false);
    while let Some((period @ (by, hours), previous)) = turns.pop_front() {
        let sql = "SELECT name FROM rollups WHERE grouping = ?1 AND name > ?2 ORDER BY name LIMIT 1";
        let Some(name) = select(db, sql, params![*by as u8, previous], |row| row.get::<_, String>(0))?.pop()
        else {
            continue;
        };
        names += 1;
        let series = series(db, *by, &name, hours, selection)?;
        is_cut = names > NAMES_MAX || (series.is_some() && found.len() == SERIES_MAX);
        if is_cut {
            break;
        }
        found.extend(series);
        turns.push_back((period, name));
    }
    found.sort_by(|one, other| (one.by, &one.name).cmp(&(other.by, &other.name)));
    Ok((found, is_cut))
}

fn series(
    db: &Connection,
    by: Grouping,
    name: &str,
    hours: &Range<u64>,
    selection: &Selection,
) -> Result<Option<Series>> {
    let mut statement = db.prepare_cached(
        "SELECT hour, tally FROM rollups WHERE grouping = ?1 AND name = ?2 AND hour >= ?3 AND hour < ?4 ORDER BY hour",
    )?;
    let mut rows = statement.query(params![by as u8, name, int(hours.start), int(hours.end)])?;
    let (mut total, mut points) = (Tally::default(), Vec::<(u64, Tally)>::new());
    while let Some(row) = rows.next()? {
        let (hour, tally) = (uint(row, 0)?, parsed(row, 1, Tally::decode)?);
        total.add(&tally);
        if selection.name.is_some() {
            let start = hour - hour.saturating_sub(selection.first_hour) % selection.step_hours;
            match points.last_mut().filter(|(at, _)| *at == start) {
                Some((_, point)) => point.add(&tally),
                None => points.push((start, tally)),
            }
        }
    }
    Ok((!total.is_empty()).then(|| Series {
        by,
        name: name.to_owned(),
        total: total.figures(hours.start * HOUR_MS),
        points: points.iter().map(|(hour, tally)| tally.figures(hour * HOUR_MS)).collect(),
    }))
}
