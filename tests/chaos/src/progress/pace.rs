//! Admits cases while the machine has idle CPU time. An overloaded machine would expire leases that no fault affects.

use std::fs;
use std::time::Duration;

use anyhow::Result;
use harness::Interrupt;

/// Duration of one measurement, and so the shortest interval between two starts.
const INTERVAL: Duration = Duration::from_millis(1_500);
/// Share of idle CPU time that admits a case. Starting a cluster briefly takes about that much of two cores.
const IDLE_MIN: f64 = 0.25;
/// Measurements after which a case starts regardless, so that other load cannot stop the suite.
const MEASUREMENTS_MAX: usize = 10;

/// Waits until the machine has room for another case. Only one thread at a time may call this.
pub(super) fn admit(interrupt: &Interrupt) -> Result<()> {
    let read = || fs::read_to_string("/proc/stat").ok().and_then(|text| ticks(&text));
    for _ in 0..MEASUREMENTS_MAX {
        let before = read();
        interrupt.sleep(INTERVAL)?;
        if before
            .zip(read())
            .is_none_or(|(before, after)| after.0 - before.0 >= IDLE_MIN * (after.1 - before.1))
        {
            break;
        }
    }
    Ok(())
}

/// Returns the idle and the total ticks of all CPUs, given the text of `/proc/stat`.
fn ticks(stat: &str) -> Option<(f64, f64)> {
    let fields = stat.split_whitespace().skip(1).take(8).map(|field| field.parse().ok());
    let fields: Vec<f64> = fields.collect::<Option<_>>()?;
    Some((fields.get(3)? + fields.get(4)?, fields.iter().sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_includes_waiting_for_io() {
        assert_eq!(ticks("cpu  10 20 30 400 5 0 1 2 0 0\ncpu0 1"), Some((405.0, 468.0)));
        assert_eq!(ticks("cpu 1"), None);
    }
}
