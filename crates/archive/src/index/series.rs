//! Computes the series of trends from the rollups. All times are in minutes since 1970.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use proto::archive::{AllKinds, Grouping, SERIES_MAX, Series};
use rusqlite::{Connection, Result, params};

use super::database::{decoded, int, select, uint};
use super::rollups;
use super::tally::{ALL_KINDS, HOUR, MINUTE_MS, Tally};
use super::{Error, Index};

/// The number of names that one query examines, including those without tasks in its period.
const NAMES_MAX: usize = 20 * SERIES_MAX;

/// The series to compute.
#[derive(Debug)]
pub(crate) struct Selection {
    /// The groupings, each with its period. It consists of whole hours unless the step is shorter than an hour.
    pub(crate) periods: Vec<(Grouping, Range<u64>)>,
    /// The only name. Its series have points.
    pub(crate) name: Option<String>,
    /// The start of the first point.
    pub(crate) start: u64,
    /// The time that a point covers: less than an hour, or whole hours.
    pub(crate) step: u64,
}

/// The result of a [`Selection`].
#[derive(Debug, Default)]
pub(crate) struct Found {
    /// The series that have tasks, sorted by grouping and name.
    pub(crate) series: Vec<Series>,
    /// Whether other series may have been omitted.
    pub(crate) is_cut: bool,
    pub(crate) all: Option<Box<AllKinds>>,
}

impl Index {
    /// Returns the earliest start of a selection whose step is shorter than an hour.
    pub(crate) async fn first_minute(&self) -> std::result::Result<u64, Error> {
        self.read(rollups::horizon).await
    }

    /// Computes the series. Returns `None` if the selection needs rollups of minutes that are no longer retained.
    pub(crate) async fn series(&self, selection: Selection) -> std::result::Result<Option<Found>, Error> {
        self.read(move |db| {
            if selection.step < HOUR && selection.start < rollups::horizon(db)? {
                return Ok(None);
            }
            match &selection.name {
                Some(name) => named(db, name, &selection).map(Some),
                None => overview(db, &selection).map(Some),
            }
        })
        .await
    }
}

fn named(db: &Connection, name: &str, selection: &Selection) -> Result<Found> {
    let mut found = Found::default();
    for (by, period) in selection.periods.iter().filter(|_| name != ALL_KINDS) {
        found.series.extend(with_points(db, *by, name, period, selection)?);
    }
    Ok(found)
}

fn overview(db: &Connection, selection: &Selection) -> Result<Found> {
    let mut found = Found::default();
    if let Some((by, period)) = selection.periods.iter().find(|(by, _)| *by == Grouping::Kind) {
        let sum = with_points(db, *by, ALL_KINDS, period, selection)?;
        found.all = sum.map(|Series { total, points, .. }| Box::new(AllKinds { total, points }));
    }
    // The groupings take turns, so that one with many names cannot displace the others.
    let mut turns: VecDeque<_> = selection.periods.iter().map(|it| (it, ALL_KINDS.to_owned())).collect();
    let mut names = 0;
    while let Some((turn @ (by, period), previous)) = turns.pop_front() {
        let sql =
            "SELECT name FROM rollups WHERE width = ?1 AND grouping = ?2 AND name > ?3 ORDER BY name LIMIT 1";
        let next =
            select(db, sql, params![int(HOUR), *by as u8, previous], |row| row.get::<_, String>(0))?.pop();
        let Some(name) = next else { continue };
        names += 1;
        let series = without_points(db, *by, &name, period)?;
        found.is_cut = names > NAMES_MAX || (series.is_some() && found.series.len() == SERIES_MAX);
        if found.is_cut {
            break;
        }
        found.series.extend(series);
        turns.push_back((turn, name));
    }
    found.series.sort_by(|one, other| (one.by, &one.name).cmp(&(other.by, &other.name)));
    Ok(found)
}

fn with_points(
    db: &Connection,
    by: Grouping,
    name: &str,
    period: &Range<u64>,
    selection: &Selection,
) -> Result<Option<Series>> {
    let width = if selection.step < HOUR { 1 } else { HOUR };
    let mut total = Tally::default();
    let mut points: BTreeMap<u64, Tally> = BTreeMap::new();
    scan(db, (width, by, name), period, |start, tally| {
        total.add(tally);
        points.entry(start - start.saturating_sub(selection.start) % selection.step).or_default().add(tally);
    })?;
    let points = points.iter().map(|(start, tally)| tally.figures(start * MINUTE_MS)).collect();
    Ok(series(by, name, period, &total).map(|series| Series { points, ..series }))
}

/// Reads the rollups of minutes only for the partial hours at both ends of the period.
fn without_points(db: &Connection, by: Grouping, name: &str, period: &Range<u64>) -> Result<Option<Series>> {
    let first_hour = period.start.next_multiple_of(HOUR).min(period.end);
    let last_hour = (period.end - period.end % HOUR).max(first_hour);
    let parts = [(1, period.start..first_hour), (HOUR, first_hour..last_hour), (1, last_hour..period.end)];
    let mut total = Tally::default();
    for (width, part) in parts.into_iter().filter(|(_, part)| !part.is_empty()) {
        scan(db, (width, by, name), &part, |_, tally| total.add(tally))?;
    }
    Ok(series(by, name, period, &total))
}

fn series(by: Grouping, name: &str, period: &Range<u64>, total: &Tally) -> Option<Series> {
    (!total.is_empty()).then(|| Series {
        by,
        name: name.to_owned(),
        total: total.figures(period.start * MINUTE_MS),
        points: Vec::new(),
    })
}

/// Calls `visit` with the start and the tally of each rollup in `period`.
fn scan(
    db: &Connection,
    (width, by, name): (u64, Grouping, &str),
    period: &Range<u64>,
    mut visit: impl FnMut(u64, &Tally),
) -> Result<()> {
    let mut statement = db.prepare_cached(
        "SELECT start, tally FROM rollups WHERE width = ?1 AND grouping = ?2 AND name = ?3 AND start >= ?4 AND start < ?5",
    )?;
    let mut rows =
        statement.query(params![int(width), by as u8, name, int(period.start), int(period.end)])?;
    while let Some(row) = rows.next()? {
        visit(uint(row, 0)?, &decoded(row, 1, Tally::decode)?);
    }
    Ok(())
}
