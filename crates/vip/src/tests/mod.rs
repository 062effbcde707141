//! Simulated clusters, which test this crate's decisions under random faults, without I/O.

mod placing;
mod takeover;

/// Returns the size of a test: `short` by default, and `long` if the environment variable `TASKD_LONG` is set.
fn sized<T>(short: T, long: T) -> T {
    if std::env::var_os("TASKD_LONG").is_some() { long } else { short }
}
