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
/// The same two limits for an inconclusive case, whose repetition has no allowance for load.
const REPEAT_IDLE_MIN: f64 = 0.7;
const REPEAT_MEASUREMENTS_MAX: usize = 40;

/// Waits until the machine has room for another case. Only one thread at a time may call this.
pub(crate) fn admit(interrupt: &Interrupt) -> Result<()> {
    wait_for_idle(IDLE_MIN, MEASUREMENTS_MAX, interrupt).map(drop)
}

/// Announces the repetition of inconclusive `cases`, and waits until the machine is mostly idle.
pub(crate) fn admit_repetition(cases: &str, interrupt: &Interrupt) -> Result<()> {
    println!("inconclusive, repeating alone: {cases}");
    if !wait_for_idle(REPEAT_IDLE_MIN, REPEAT_MEASUREMENTS_MAX, interrupt)? {
        println!("warning: other processes keep this machine busy, so the repetition may be late too");
    }
    Ok(())
}

/// Returns true as soon as the share of idle CPU time reaches `idle_min`, or false after the last measurement.
fn wait_for_idle(idle_min: f64, measurements_max: usize, interrupt: &Interrupt) -> Result<bool> {
    let outranks_nice =
        fs::read_to_string("/proc/self/stat").ok().and_then(|text| nice(&text)).is_some_and(|own| own <= 0);
    let read = || fs::read_to_string("/proc/stat").ok().and_then(|text| ticks(&text, outranks_nice));
    for _ in 0..measurements_max {
        let before = read();
        interrupt.sleep(INTERVAL)?;
        if before
            .zip(read())
            .is_none_or(|(before, after)| after.0 - before.0 >= idle_min * (after.1 - before.1))
        {
            return Ok(true);
        }
    }
    Ok(false)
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
