//! The queue of entries, and the thread that writes them.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use clock::SharedClock;
use proto::NodeId;
use proto::audit::{AuditAnswer, AuditEntry};
use text::date_in_seconds;
use tokio::sync::{Semaphore, oneshot};

use crate::Entry;
use crate::denials::{self, Denials};
use crate::files::{Files, Series};

/// Log target of messages about the writer itself. Operators name it in `log.level`, where `audit` selects only the entries.
const LOG_TARGET: &str = "node::audit::writer";

/// Upper bound on the length of each text in an entry, in bytes. The sender of a request chooses some of them.
const TEXT_BYTES_MAX: usize = 512;

/// Upper bound on the number of objects in an entry.
const OBJECTS_MAX: usize = 40;

/// Upper bound on the searches that run at the same time. Each one uses a processor core.
const SEARCHES_MAX: usize = 2;

/// Limits of the audit log.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Number of files that are kept of each series, including the one that is being written.
    pub files_max: usize,
    /// Size at which a file is rotated, in bytes.
    pub file_bytes_max: u64,
    /// Number of entries that can be queued for the disk. Further entries are lost.
    pub queue_max: usize,
    /// Pause after a failed write.
    pub retry: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            files_max: 2,
            file_bytes_max: 64 * 1024 * 1024,
            queue_max: 4_096,
            retry: Duration::from_secs(1),
        }
    }
}

/// Handle to a node's audit log. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Audit(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    node: NodeId,
    directory: PathBuf,
    clock: SharedClock,
    limits: Limits,
    state: Mutex<State>,
    changed: Condvar,
    /// Bounds the searches that read the files at the same time.
    searches: Arc<Semaphore>,
}

#[derive(Debug, Default)]
struct State {
    waiting: VecDeque<AuditEntry>,
    /// Entries that did not fit into the queue since the last entry that reports such a loss.
    lost: Option<Lost>,
    denials: Denials,
    /// Error of the last attempt to write. `None` if it succeeded.
    failure: Option<String>,
    /// Set when the thread must exit after writing the queued entries.
    closing: bool,
}

/// Lost entries: their number, and the times of the first and the last one.
#[derive(Clone, Copy, Debug)]
struct Lost {
    count: u64,
    first_ms: u64,
    last_ms: u64,
}

impl Audit {
    pub(crate) fn node(&self) -> &NodeId {
        &self.0.node
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.0.directory
    }

    pub(crate) fn searches(&self) -> &Arc<Semaphore> {
        &self.0.searches
    }

    /// Records a call in the audit log. Never waits for the disk, and never fails: see [`problem`](Self::problem).
    pub fn record(&self, entry: Entry) {
        let mut entry = self.0.complete(entry);
        let unread = is_submission(&entry) && !tracing::enabled!(target: "audit", tracing::Level::DEBUG);
        let mut state = self.0.state();
        if state.closing {
            return;
        }
        let (mut recorded, mut logged) = (true, Some(0));
        if entry.answer == AuditAnswer::Refused {
            let now = self.0.clock.now();
            logged = state.denials.log(now);
            let count = state.denials.count(&entry.who, now);
            recorded = count.is_some();
            if let Some(count) = count.filter(|count| *count > denials::EACH_MAX) {
                entry.detail = Some(numbered(entry.detail.take(), count));
            }
        }
        let line = logged.filter(|_| !unread).map(|more| (entry.clone(), more));
        if !recorded {
            // The next recorded denial includes the count.
        } else if state.waiting.len() < self.0.limits.queue_max {
            state.waiting.push_back(entry);
        } else {
            let lost = state.lost.get_or_insert(Lost { count: 0, first_ms: entry.at_ms, last_ms: 0 });
            lost.count += 1;
            lost.last_ms = entry.at_ms;
        }
        drop(state);
        self.0.changed.notify_one();
        if let Some((entry, more)) = line {
            log(&entry, more);
        }
    }

    /// Returns the reason why entries are not being written, and how many were lost since when. `None` if the log is healthy.
    pub fn problem(&self) -> Option<String> {
        let state = self.0.state();
        let lost = state.lost.map(|lost| {
            let entries = if lost.count == 1 { "entry was" } else { "entries were" };
            format!("{} {entries} lost since {}", lost.count, date_in_seconds(lost.first_ms))
        });
        match (&state.failure, lost) {
            (Some(failure), Some(lost)) => Some(format!("{failure}; {lost}")),
            (Some(failure), None) => Some(failure.clone()),
            (None, Some(lost)) => Some(format!("the disk is too slow; {lost}")),
            (None, None) => None,
        }
    }
}

/// Owner of the thread that writes the audit log. Dropping it does not block; the thread writes the queued entries and exits.
#[derive(Debug)]
pub struct Writer {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    /// Closed when the thread exits.
    ended: oneshot::Receiver<()>,
}

impl Writer {
    /// Starts the audit log of `node` in `directory`, which is created with the first entry.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub fn start(
        node: NodeId,
        directory: PathBuf,
        clock: SharedClock,
        limits: Limits,
    ) -> std::io::Result<Self> {
        let files = |series| Files::new(series, directory.clone(), limits.files_max, limits.file_bytes_max);
        let (commands, submissions) = (files(Series::Orders), files(Series::Submissions));
        let (state, changed) = (Mutex::default(), Condvar::new());
        let searches = Arc::new(Semaphore::new(SEARCHES_MAX));
        let shared = Arc::new(Shared { node, directory, clock, limits, state, changed, searches });
        let (end, ended) = oneshot::channel();
        let of_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("taskd-audit".to_owned()).spawn(move || {
            write_out(&of_thread, commands, submissions);
            drop(end);
        })?;
        Ok(Self { shared, thread: Some(thread), ended })
    }

    /// Returns a handle that records entries.
    pub fn audit(&self) -> Audit {
        Audit(Arc::clone(&self.shared))
    }

    /// Writes the queued entries, and stops the thread. Returns false if that takes longer than `within`, because the disk hangs;
    /// the thread then exits with the process.
    pub async fn stop(mut self, within: Duration) -> bool {
        self.close();
        if tokio::time::timeout(within, &mut self.ended).await.is_err() {
            tracing::warn!(target: LOG_TARGET, "timed out after {within:?} closing the audit log; the disk is not responding");
            return false;
        }
        // The thread has nothing left to do.
        self.thread.take().is_none_or(|thread| thread.join().is_ok())
    }

    fn close(&self) {
        self.shared.state().closing = true;
        self.shared.changed.notify_all();
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.close();
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds time and node to an entry, and shortens texts that are too long.
    fn complete(&self, entry: Entry) -> AuditEntry {
        let Entry { who, from, call, mut on, detail, answer, message } = entry;
        on.truncate(OBJECTS_MAX);
        AuditEntry {
            at_ms: self.clock.wall().0,
            node: self.node.clone(),
            who: shorten(who),
            from: shorten(from),
            call: shorten(call),
            on: on.into_iter().map(shorten).collect(),
            detail: detail.map(shorten),
            answer,
            message: message.map(shorten),
        }
    }

    /// Returns the next entry to write: the oldest queued one, or else a report of lost entries, with their number. Waits for an
    /// entry; returns none once the log is closed.
    fn next(&self) -> Option<(AuditEntry, u64)> {
        let quiet = |state: &mut State| state.waiting.is_empty() && state.lost.is_none() && !state.closing;
        let mut state = self.changed.wait_while(self.state(), quiet).unwrap_or_else(PoisonError::into_inner);
        let entry = state.waiting.pop_front().map(|entry| (entry, 0));
        entry.or_else(|| state.lost.map(|lost| (self.report(lost), lost.count)))
    }

    /// Records that an entry has been written, which reported `reported` lost entries.
    fn written(&self, reported: u64) {
        let mut state = self.state();
        if let Some(lost) = &mut state.lost {
            lost.count -= reported;
        }
        state.lost = state.lost.filter(|lost| lost.count > 0);
        if state.failure.take().is_some() {
            tracing::info!(target: LOG_TARGET, "audit log writes have resumed");
        }
    }

    /// Returns an entry about lost entries.
    fn report(&self, lost: Lost) -> AuditEntry {
        let Lost { count, first_ms, last_ms } = lost;
        let message = format!(
            "{count} entries from {} to {} were lost",
            date_in_seconds(first_ms),
            date_in_seconds(last_ms)
        );
        self.complete(Entry {
            who: "taskd".to_owned(),
            from: "taskd".to_owned(),
            call: "entries_lost".to_owned(),
            on: Vec::new(),
            detail: None,
            answer: AuditAnswer::Failed,
            message: Some(message),
        })
    }

    /// Records a failed write, and waits before the retry. Returns false if the log is closed meanwhile.
    fn write_failed(&self, why: String) -> bool {
        let mut state = self.state();
        if state.failure.is_none() {
            tracing::warn!(
                target: LOG_TARGET, "cannot write the audit log: {why}. Up to {} entries are buffered; further entries \
                     are lost. Free up space in {}, or check that taskd can write to it",
                self.limits.queue_max,
                self.directory.display()
            );
        }
        state.failure = Some(why);
        let open = |state: &mut State| !state.closing;
        let waited = self.changed.wait_timeout_while(state, self.limits.retry, open);
        !waited.unwrap_or_else(PoisonError::into_inner).0.closing
    }
}

/// Writes entries until the log is closed and the queue is empty.
fn write_out(shared: &Shared, mut commands: Files, mut submissions: Files) {
    while let Some((entry, reported)) = shared.next() {
        let files = if is_submission(&entry) { &mut submissions } else { &mut commands };
        let Ok(mut line) = serde_json::to_vec(&entry) else { continue };
        line.push(b'\n');
        while let Err(error) = files.append(&line) {
            if !shared.write_failed(error.to_string()) {
                // One last attempt, because the pause may have just begun.
                if files.append(&line).is_ok() {
                    break;
                }
                tracing::warn!(target: LOG_TARGET, "the last audit log entries were lost: {error}");
                return;
            }
        }
        shared.written(reported);
    }
}

/// Returns true for the frequent entries: accepted submissions and the starts of worker sessions.
fn is_submission(entry: &AuditEntry) -> bool {
    matches!(entry.call.as_str(), "submit" | "send_or_start" | "deliver_webhook" | "worker_sync")
        && entry.answer != AuditAnswer::Refused
}

/// Writes an entry to the process's log. `more` denials were suppressed before this one.
fn log(entry: &AuditEntry, more: u64) {
    let AuditEntry { who, from, call, on, answer: result, .. } = entry;
    let (on, detail) = (on.join(" "), entry.detail.as_deref());
    let (result, error) = (result.as_str(), entry.message.as_deref());
    match entry.answer {
        AuditAnswer::Refused => {
            tracing::info!(target: "audit", who, from, call, on, detail, error, more, "{result}");
        }
        _ if is_submission(entry) => {
            tracing::debug!(target: "audit", who, from, call, on, detail, error, "{result}");
        }
        _ => tracing::info!(target: "audit", who, from, call, on, detail, error, "{result}"),
    }
}

/// Appends the caller's number of recent denials to the detail of a denied call.
fn numbered(detail: Option<String>, count: u64) -> String {
    let detail = detail.map(|detail| format!("{detail}; ")).unwrap_or_default();
    format!("{detail}denied request {count} from this caller within a minute")
}

/// Truncates a text to [`TEXT_BYTES_MAX`] bytes.
fn shorten(text: String) -> String {
    if text.len() > TEXT_BYTES_MAX { text::shorten(&text, TEXT_BYTES_MAX) } else { text }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use clock::ManualClock;

    use super::*;
    use crate::files;

    const SMALL: Limits =
        Limits { files_max: 2, file_bytes_max: 100_000, queue_max: 4, retry: Duration::from_millis(10) };

    fn start(directory: &Path, limits: Limits) -> (Audit, Writer) {
        let clock = ManualClock::default();
        clock.advance(Duration::from_secs(5));
        let node = "n1".parse().unwrap();
        let writer = Writer::start(node, directory.to_owned(), Arc::new(clock), limits).unwrap();
        (writer.audit(), writer)
    }

    fn cancel(id: usize) -> Entry {
        Entry {
            who: "user:ada".to_owned(),
            from: "unix".to_owned(),
            call: "cancel".to_owned(),
            on: vec![id.to_string()],
            detail: None,
            answer: AuditAnswer::Done,
            message: None,
        }
    }

    fn written(directory: &Path) -> Vec<AuditEntry> {
        let files = files::list(directory, Series::Orders).unwrap();
        let texts: Vec<_> = files.iter().map(|(_, path)| fs::read_to_string(path).unwrap()).collect();
        texts.concat().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Polls until `done` returns a value, for 10 s at most.
    async fn until<T>(mut done: impl FnMut() -> Option<T>) -> T {
        for _ in 0..2_000 {
            if let Some(value) = done() {
                return value;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("this did not happen within 10 s");
    }

    #[tokio::test]
    async fn a_stop_writes_what_waits() {
        let dir = tempfile::tempdir().unwrap();
        let (audit, writer) = start(dir.path(), Limits { queue_max: 1_000, ..SMALL });
        for id in 0..500 {
            audit.record(cancel(id));
        }
        assert!(writer.stop(Duration::from_secs(10)).await);
        audit.record(cancel(500));
        let entries = written(dir.path());
        let ids: Vec<_> = entries.iter().map(|entry| entry.on[0].parse::<usize>().unwrap()).collect();
        assert_eq!(ids, (0..500).collect::<Vec<_>>());
        let text = fs::read_to_string(&files::list(dir.path(), Series::Orders).unwrap()[0].1).unwrap();
        assert_eq!(
            text.lines().next(),
            Some(
                r#"{"at_ms":5000,"node":"n1","who":"user:ada","from":"unix","call":"cancel","on":["0"],"answer":"done"}"#
            )
        );
    }

    #[tokio::test]
    async fn a_broken_disk_is_reported_and_recovers() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("audit");
        fs::write(&directory, "a file where the directory should be").unwrap();
        let (audit, writer) = start(&directory, SMALL);
        audit.record(cancel(0));
        let trouble = until(|| audit.problem()).await;
        assert!(trouble.starts_with(&format!("failed to create {}", directory.display())), "{trouble}");
        // The thread has dequeued the first entry, and four more fit into the queue.
        for id in 1..=7 {
            audit.record(cancel(id));
        }
        let trouble = audit.problem().unwrap();
        assert!(trouble.ends_with("; 3 entries were lost since 1970-01-01T00:00:05Z"), "{trouble}");
        fs::remove_file(&directory).unwrap();
        until(|| audit.problem().is_none().then_some(())).await;
        audit.record(cancel(8));
        assert!(writer.stop(Duration::from_secs(10)).await);
        let entries = written(&directory);
        let calls: Vec<_> = entries.iter().map(|entry| entry.on.concat()).collect();
        assert_eq!(calls, ["0", "1", "2", "3", "4", "", "8"]);
        assert_eq!(entries[5].call, "entries_lost");
        assert_eq!(
            entries[5].message.as_deref(),
            Some("3 entries from 1970-01-01T00:00:05Z to 1970-01-01T00:00:05Z were lost")
        );
    }

    #[tokio::test]
    async fn a_full_disk_keeps_whole_lines_and_gets_the_others_later() {
        let dir = tempfile::tempdir().unwrap();
        let Some(disk) = harness::Disk::mount_or_skip(dir.path(), 64) else { return };
        let directory = dir.path().join("audit");
        let (audit, writer) = start(&directory, Limits { queue_max: 10_000, ..SMALL });
        audit.record(cancel(0));
        until(|| directory.join("orders-00000001.jsonl").exists().then_some(())).await;
        disk.fill().unwrap();
        for id in 1..200 {
            audit.record(cancel(id));
        }
        let trouble = until(|| audit.problem()).await;
        assert!(trouble.ends_with("No space left on device (os error 28)"), "{trouble}");
        disk.free().unwrap();
        assert!(writer.stop(Duration::from_secs(10)).await);
        let ids: Vec<_> = written(&directory).iter().map(|entry| entry.on.concat()).collect();
        assert_eq!(ids, (0..200).map(|id| id.to_string()).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn a_stop_does_not_wait_for_a_broken_disk() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("audit");
        fs::write(&file, "").unwrap();
        let (audit, writer) = start(&file, Limits { retry: Duration::from_secs(3_600), ..SMALL });
        audit.record(cancel(0));
        until(|| audit.problem()).await;
        assert!(writer.stop(Duration::from_secs(10)).await);
    }
}
