//! The file to which all application code appends records for as long as it runs.
//!
//! The kernel orders the appends, so the check needs no clock. Two runs overlap if their records interleave.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::sync::atomic::{AtomicU32, Ordering};

/// The name of the file.
pub const FILE: &str = "journal";

/// Records one call of a handler, a service or a leader service.
#[derive(Debug)]
pub struct Writer {
    file: File,
    record: String,
}

impl Writer {
    /// Writes the first record. `resource` is a lock or [`LEADER`](crate::LEADER), and `owner` is the task or
    /// the epoch.
    pub fn begin(resource: &str, owner: &str, process: &str) -> Self {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let number = RUNS.fetch_add(1, Ordering::Relaxed);
        let file = File::options().append(true).open(FILE).expect("the test has created the journal");
        let writer = Self { file, record: format!("\t{resource} {owner} {process} {number}\n") };
        writer.tick();
        writer
    }

    /// Returns the text that [`tick`](Self::tick) appends, for a subprocess.
    pub fn record(&self) -> &str {
        &self.record
    }

    /// Records that the code is still running.
    pub fn tick(&self) {
        (&self.file).write_all(self.record.as_bytes()).expect("the journal is writable");
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.tick();
    }
}

/// The records of one [`Writer`].
#[derive(Clone, Debug)]
pub struct Run {
    /// The resource that the code needs exclusively.
    pub resource: String,
    /// The task or the epoch.
    pub owner: String,
    /// The name of the process.
    pub process: String,
    /// The position of the first record.
    pub first: usize,
    /// The position of the last record.
    pub last: usize,
}

/// Returns the runs in the order of their starts.
pub fn runs(text: &str) -> Vec<Run> {
    let mut runs = BTreeMap::new();
    for (position, record) in checkers::journal::records(text).enumerate() {
        let run = runs.entry(record).or_insert_with(|| {
            let mut fields = record.split(' ');
            let mut field = || fields.next().expect("the record is complete").to_owned();
            Run { resource: field(), owner: field(), process: field(), first: position, last: position }
        });
        run.last = position;
    }
    let mut runs: Vec<Run> = runs.into_values().collect();
    runs.sort_by_key(|run| run.first);
    runs
}

/// Returns the pairs of [`runs`] that have used a resource concurrently. Every task has a lock, so these
/// include the overlapping attempts of one task.
pub fn overlaps(runs: &[Run]) -> Vec<[&Run; 2]> {
    runs.iter()
        .enumerate()
        .flat_map(|(index, earlier)| runs[index + 1..].iter().map(move |later| [earlier, later]))
        .filter(|[earlier, later]| earlier.resource == later.resource && later.first < earlier.last)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{overlaps, runs};

    #[test]
    fn only_interleaved_runs_of_one_resource_overlap() {
        for (text, expected) in [
            ("\ta t n1 0\n\ta t n1 0\n\ta t n2 0\n", 0),
            ("\ta t n1 0\n\tb u n2 0\n\ta t n1 0\n", 0),
            ("\ta t n1 0\n\ta u n2 0\n\ta t n1 0\n", 1),
            ("\ta t n1 0\n\ta t n1 1\n\ta t n1 0\n", 1),
        ] {
            assert_eq!(overlaps(&runs(text)).len(), expected, "{text}");
        }
    }
}
