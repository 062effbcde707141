//! Rejects durations that would overflow the arithmetic of the other checks.

use std::time::Duration;

use crate::{Config, Problem};

/// The checks multiply a duration by at most 20.
const DURATION_MAX: Duration = Duration::from_secs(u64::MAX / 32);

pub(crate) fn check(config: &Config) -> Result<(), Vec<Problem>> {
    let durations = [
        ("coordination.tick", config.coordination.tick),
        ("tasks.heartbeat", config.tasks.heartbeat),
        ("tasks.kill_grace", config.tasks.kill_grace),
    ];
    let too_long = durations.into_iter().filter(|(_, value)| *value > DURATION_MAX);
    let problems: Vec<_> =
        too_long.map(|(key, value)| Problem::at(key, format!("{value:?} is out of range"))).collect();
    if problems.is_empty() { Ok(()) } else { Err(problems) }
}
