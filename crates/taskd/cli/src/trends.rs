//! `taskd trends`.

use client::{ArchiveCalls as _, Client};
use proto::archive::{Figures, Grouping, Series, TrendQuery, Trends};
use text::date_in_seconds;

use super::args::TrendsArgs;
use super::failure::Failure;
use super::list::check_period;
use super::output::{self, Output, Tone, bytes, json, span, span_cell, table};
use crate::exit::Exit;

/// The headings of the columns that [`row`] appends.
const FIGURES: [&str; 9] =
    ["RUNS", "FAILED", "SUCCESS", "P50", "P95", "MEAN CPU", "PEAK MEMORY", "WAIT P50", "WAIT P95"];

pub(super) async fn run(client: &Client, output: Output, args: &TrendsArgs) -> Result<Exit, Failure> {
    let query = args.query();
    check_period(query.since_ms, query.until_ms).map_err(|problem| Failure::new(Exit::Usage, problem))?;
    let trends = client.trends(query.clone()).await?;
    output.either(|| json(&trends), || describe(&trends, &query))?;
    if !output.is_json() {
        for note in &trends.notes {
            output::eprint_line(&format!("note: {}", output::clean(note)));
        }
    }
    Ok(Exit::Ok)
}

fn describe(trends: &Trends, query: &TrendQuery) -> String {
    let period = format!("from {} to {}", date_in_seconds(trends.since_ms), date_in_seconds(trends.until_ms));
    let over_time = |subject: &str, total: &Figures, points: &[Figures]| {
        let points = points.iter().map(|point| row(vec![date_in_seconds(point.at_ms)], point));
        let rows: Vec<_> = points.chain([row(vec!["total".to_owned()], total)]).collect();
        let table = table(&[&["PERIOD"][..], &FIGURES].concat(), &rows);
        format!("{subject} {period}, in periods of {}\n\n{table}", span(trends.step_ms))
    };
    match (trends.series.as_slice(), &trends.all) {
        ([], _) => format!("no matching task finished {period}"),
        ([series], _) if query.name.is_some() => {
            let subject = format!("{} {}", grouping(series), output::clean(&series.name));
            over_time(&subject, &series.total, &series.points)
        }
        (_, Some(all)) if query.step_ms.is_some() => over_time("all kinds", &all.total, &all.points),
        (series, all) => {
            let total =
                |series: &Series| row(vec![grouping(series).into(), series.name.clone()], &series.total);
            let sum = all.iter().map(|all| row(vec!["all".to_owned(), "kinds".to_owned()], &all.total));
            let rows: Vec<_> = series.iter().chain(&trends.functions).map(total).chain(sum).collect();
            format!(
                "tasks that finished {period}\n\n{}",
                table(&[&["BY", "NAME"][..], &FIGURES].concat(), &rows)
            )
        }
    }
}

fn grouping(series: &Series) -> &'static str {
    match series.by {
        Grouping::Job => "job",
        Grouping::Schedule => "schedule",
        Grouping::Kind => "kind",
    }
}

/// Appends the figures to the leading `cells` of a row.
fn row(mut cells: Vec<String>, figures: &Figures) -> (Tone, Vec<String>) {
    let completed = figures.succeeded.saturating_add(figures.failed);
    // Rounded down, so that 100% means that no task failed.
    let permille = figures.succeeded.saturating_mul(1_000).checked_div(completed);
    let values = [
        Some(completed.saturating_add(figures.cancelled).to_string()),
        Some(figures.failed.to_string()),
        permille.map(|permille| format!("{}.{}%", permille / 10, permille % 10)),
        figures.p50_ms.map(span_cell),
        figures.p95_ms.map(span_cell),
        figures.cpu_mean_ms.map(span_cell),
        figures.peak_memory_bytes.map(bytes),
        figures.wait_p50_ms.map(span_cell),
        figures.wait_p95_ms.map(span_cell),
    ];
    cells.extend(values.map(|value| value.unwrap_or_else(|| "-".to_owned())));
    (if figures.failed > 0 { Tone::Bad } else { Tone::Plain }, cells)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_a_step_selects_one_row_for_each_period() {
        const HOUR_MS: u64 = 3_600_000;
        let total = Figures {
            succeeded: 9_999,
            failed: 1,
            cancelled: 2,
            p50_ms: Some(1_500),
            p95_ms: Some(61_000),
            cpu_mean_ms: Some(20),
            peak_memory_bytes: Some(8 << 20),
            wait_p50_ms: Some(3),
            wait_p95_ms: Some(2_000),
            ..Figures::default()
        };
        let points = vec![Figures { at_ms: HOUR_MS, cancelled: 2, ..Figures::default() }];
        let all = Some(Box::new(proto::archive::AllKinds { total, points: points.clone() }));
        let series = vec![Series { by: Grouping::Kind, name: "a\x1b[2J\nb".to_owned(), total, points }];
        let trends = Trends { until_ms: 2 * HOUR_MS, step_ms: HOUR_MS, all, series, ..Trends::default() };
        let text = |query| anstream::adapter::strip_str(&describe(&trends, &query)).to_string();
        let overview = "\
tasks that finished from 1970-01-01T00:00:00Z to 1970-01-01T02:00:00Z

BY    NAME   RUNS   FAILED  SUCCESS  P50   P95    MEAN CPU  PEAK MEMORY  WAIT P50  WAIT P95
kind  a b    10002  1       99.9%    1.5s  1m01s  20ms      8.0 MiB      3ms       2.0s
all   kinds  10002  1       99.9%    1.5s  1m01s  20ms      8.0 MiB      3ms       2.0s";
        assert_eq!(text(TrendQuery::default()), overview);
        let periods = "\
from 1970-01-01T00:00:00Z to 1970-01-01T02:00:00Z, in periods of 1 h

PERIOD                RUNS   FAILED  SUCCESS  P50   P95    MEAN CPU  PEAK MEMORY  WAIT P50  WAIT P95
1970-01-01T01:00:00Z  2      0       -        -     -      -         -            -         -
total                 10002  1       99.9%    1.5s  1m01s  20ms      8.0 MiB      3ms       2.0s";
        let named = TrendQuery { name: Some("a".to_owned()), ..TrendQuery::default() };
        assert_eq!(text(named), format!("kind a b {periods}"));
        let stepped = TrendQuery { step_ms: Some(HOUR_MS), ..TrendQuery::default() };
        assert_eq!(text(stepped), format!("all kinds {periods}"));
    }
}
