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
        let ticks_ms: Vec<u64> =
            all.take_while(|tick| *tick <= to_ms.min(now_ms)).take(TICKS_MAX + 1).collect();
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
}
