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
pub(crate) fn admit(interrupt: &Interrupt) -> Result<()> {
    let outranks_nice =
        fs::read_to_string("/proc/self/stat").ok().and_then(|text| nice(&text)).is_some_and(|own| own <= 0);
    let read = || fs::read_to_string("/proc/stat").ok().and_then(|text| ticks(&text, outranks_nice));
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

/// Returns a process's nice value, given the text of its `stat` file.
fn nice(stat: &str) -> Option<i32> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(16)?.parse().ok()
}

/// Returns the idle and the total ticks of all CPUs, given the text of `/proc/stat`. If the suite `outranks_nice` processes, such
/// as a background build, their time counts as idle.
fn ticks(stat: &str, outranks_nice: bool) -> Option<(f64, f64)> {
    let fields = stat.split_whitespace().skip(1).take(8).map(|field| field.parse().ok());
    let fields: Vec<f64> = fields.collect::<Option<_>>()?;
    let yielded = if outranks_nice { *fields.get(1)? } else { 0.0 };
    Some((fields.get(3)? + fields.get(4)? + yielded, fields.iter().sum()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_includes_waiting_for_io_and_processes_of_lower_priority() {
        let stat = "cpu  10 20 30 400 5 0 1 2 0 0\ncpu0 1";
        assert_eq!(ticks(stat, false), Some((405.0, 468.0)));
        assert_eq!(ticks(stat, true), Some((425.0, 468.0)));
        assert_eq!(ticks("cpu 1", false), None);
        assert_eq!(nice("7 (a) b) R 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 39 19 1 0"), Some(19));
    }
}
