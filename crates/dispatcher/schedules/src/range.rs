//! The ticks in the range of a backfill.

use cron::Ticks;
use proto::api::ApiError;
use proto::backfill::{NewBackfill, TICKS_MAX};
use task_engine::invalid;

/// The past ticks of a cron expression within a range. The default has none.
#[derive(Debug, Default)]
pub struct TickRange {
    pub(crate) cron: String,
    pub(crate) zone: String,
    pub(crate) ticks_ms: Vec<u64>,
}

impl TickRange {
    /// Lists the ticks of a new backfill up to `now_ms`. This can take long, so the leader's loop must not call it.
    ///
    /// # Errors
    /// The range is invalid, or contains no ticks or too many.
    pub fn list(cron: String, zone: String, new: &NewBackfill, now_ms: u64) -> Result<Self, ApiError> {
        let from_ms = *cron::parse_period(&new.from, &zone).map_err(invalid)?.start();
        let to_ms = *cron::parse_period(&new.to, &zone).map_err(invalid)?.end();
        let [from, to] = [from_ms, to_ms].map(|ms| cron::local_time(ms, &zone));
        if to_ms < from_ms {
            return Err(invalid(format!("the range ends ({to}) before it begins ({from})")));
        }
        let ticks = Ticks::parse(&cron, &zone, from_ms.min(now_ms)).map_err(invalid)?;
        let all = std::iter::successors(ticks.next_after(from_ms.saturating_sub(1)), |tick| {
            ticks.next_after(*tick)
        });
        // A date selects runs by their nominal date, although a skipped hour can move them past midnight.
        let [from_date, to_date] = [&new.from, &new.to].map(|text| cron::parse_date(text));
        let date = |tick: u64| cron::parse_date(ticks.nominal_time(tick)?.split_once('T')?.0);
        let is_early = |tick: &u64| from_date.is_some() && date(*tick) < from_date;
        let is_included = |tick: &u64| *tick <= to_ms || to_date.is_some() && date(*tick) == to_date;
        let past = all.take_while(|tick| *tick <= now_ms).skip_while(is_early);
        let ticks_ms: Vec<u64> = past.take_while(is_included).take(TICKS_MAX + 1).collect();
        if ticks_ms.is_empty() {
            return Err(invalid(format!(
                "the schedule ({cron}) has no past scheduled time from {from} to {to}"
            )));
        }
        if let Some(surplus) = ticks_ms.get(TICKS_MAX) {
            let end = cron::local_time(*surplus, &zone);
            return Err(invalid(format!(
                "a backfill is limited to {TICKS_MAX} runs; end the range before {end}"
            )));
        }
        Ok(Self { cron, zone, ticks_ms })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_at_the_present_and_has_a_limit() {
        let id = proto::ScheduleId::from_u128(1);
        let new = NewBackfill {
            id,
            from: "1970-01-01".into(),
            to: "1970-01-01".into(),
            parallel: 1,
            dry_run: true,
        };
        let list = |now_ms| TickRange::list("@every 1s".into(), "UTC".into(), &new, now_ms);
        assert_eq!(list(10_000_000).unwrap().ticks_ms.len(), TICKS_MAX);
        let error = list(10_001_000).unwrap_err().message;
        assert!(error.ends_with("10000 runs; end the range before 1970-01-01 02:46:41 +00:00"), "{error}");
    }

    #[test]
    fn a_date_selects_runs_by_their_nominal_date() {
        // Nuuk skips the last hour of 29 March 2025.
        for (date, expected) in
            [("2025-03-29", "2025-03-30T01:00:00Z"), ("2025-03-30", "2025-03-31T00:30:00Z")]
        {
            let id = proto::ScheduleId::from_u128(1);
            let new = NewBackfill { id, from: date.into(), to: date.into(), parallel: 1, dry_run: true };
            let range = TickRange::list("30 23 * * *".into(), "America/Nuuk".into(), &new, u64::MAX).unwrap();
            assert_eq!(Vec::from_iter(range.ticks_ms.into_iter().map(cron::rfc3339)), [expected]);
        }
    }
}
