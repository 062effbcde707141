//! Measures how long a disk takes to make a small write durable.

use std::io::{self, Write};
use std::path::Path;
use std::time::{Duration, Instant};

/// The number of measured writes. It is odd, so that the median is one of the samples.
const WRITES: usize = 9;

/// The size of each write, in bytes: one page, which is typical of a task's result or a small log entry.
const BYTES: usize = 4_096;

/// The time after which no further write is started.
const ENOUGH: Duration = Duration::from_millis(900);

/// Writes to an anonymous file in `directory`, and returns the median duration of `fdatasync`, which ignores outliers. The kernel
/// removes the file even if this process is killed.
pub(crate) fn median(directory: &Path) -> io::Result<Duration> {
    let mut file = tempfile::tempfile_in(directory)?;
    let mut took = Vec::with_capacity(WRITES);
    let begun = Instant::now();
    // The first write also creates the file, and is not measured.
    for turn in 0..=WRITES {
        file.write_all(&[0; BYTES])?;
        let sent = Instant::now();
        file.sync_data()?;
        if turn > 0 {
            took.push(sent.elapsed());
        }
        if begun.elapsed() > ENOUGH && !took.is_empty() {
            break;
        }
    }
    Ok(middle(took))
}

fn middle(mut took: Vec<Duration>) -> Duration {
    took.sort_unstable();
    took.get(took.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_outlier_changes_nothing_and_nothing_is_left_behind() {
        let ms = |times: &[u64]| times.iter().copied().map(Duration::from_millis).collect();
        assert_eq!(middle(ms(&[3, 900, 2, 4, 3])), Duration::from_millis(3));
        assert_eq!(middle(ms(&[300, 2, 400, 300, 350])), Duration::from_millis(300));
        let dir = tempfile::tempdir().unwrap();
        assert!(median(dir.path()).unwrap() > Duration::ZERO);
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
