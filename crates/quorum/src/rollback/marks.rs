//! A node's mark in memory and on disk, and the result of its last comparison with ZooKeeper.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use clock::Instant;
use coord::SessionId;
use lifecycle::Mutex;
use proto::millis;
use proto::{ClusterId, Epoch, FencingToken};
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::Rollback;
use super::file::MarkFile;
use super::history::{History, Incident, Mark, Point};

/// Deadline for a read or write of the mark, including the wait for an earlier one.
const DISK_WITHIN: Duration = Duration::from_secs(3);

/// Divisor of a wait that gives the smallest allowance for clock drift. The configured allowance is too small for a disconnect
/// tolerance of hours.
const WAIT_PER_DRIFT: u32 = 1_000;

/// Reason that is reported when [`DISK_WITHIN`] has passed.
pub(super) const DISK_HANGS: &str = "the disk is not responding";

/// A node's record of the cluster history that it has observed, used to detect a rollback. The default is kept in memory only.
#[derive(Debug, Default)]
pub struct Marks {
    /// Locked for the duration of a write, which continues even if its caller is cancelled.
    file: Arc<tokio::sync::Mutex<Option<MarkFile>>>,
    /// Longest fence that this node's own configuration permits.
    fence: Duration,
    /// Allowance for the drift of clocks during a fence.
    drift: Duration,
    state: Mutex<State>,
    status: watch::Sender<Status>,
    /// Locked during a comparison with ZooKeeper, so that an older result never replaces a newer one.
    pub(super) comparing: tokio::sync::Mutex<()>,
}

/// The restrictions and permissions that currently follow from the node's marks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) rollback: Option<Rollback>,
    /// Reason why the newest epoch is not on disk, or why the next one would not be.
    pub(crate) unrecorded: Option<String>,
    /// Newest term of this node whose start is recorded.
    pub(crate) opened: Option<Epoch>,
}

/// Identifies an uninterrupted observation of the placeholder in `leader`. A further restore breaks the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Blockade {
    pub(super) session: SessionId,
    pub(super) connection: u64,
    /// Id of the transaction that created the placeholder.
    pub(super) created: i64,
}

#[derive(Debug, Default)]
struct State {
    /// `None` until the node knows its cluster.
    mark: Option<Mark>,
    durable: Option<Mark>,
    /// Time until which a grant of the mark's fence may be in force.
    fence_until: Instant,
    /// Time since which all grants have announced a shorter tolerance than the mark's.
    shorter_since: Option<Instant>,
    /// The placeholder that keeps nodes from leading, and the time at which it was first seen.
    blocked: Option<(Blockade, Instant)>,
    /// True if the last write failed.
    failing: bool,
    /// True if the last write timed out.
    hung: bool,
}

impl State {
    /// Records a grant of `fence`. A shorter one replaces a longer one only after that has expired on every node.
    fn granted(&mut self, fence: Duration, now: Instant) {
        let Some(mark) = &mut self.mark else { return };
        if millis(fence) >= mark.granted_ms() || now >= self.fence_until {
            mark.fence_ms = millis(fence).saturating_add(mark.tolerance_ms);
            // Other nodes may have received the same grant somewhat later.
            self.fence_until = now + fence.saturating_mul(2);
        }
    }

    /// Records the longest tolerance of any unfinished task. A task finishes only after its attempts have terminated, so a
    /// shorter tolerance need not wait for the longer one to expire. The delay covers late responses, and the time that this node
    /// needs to detect that the leader's state was rolled back.
    fn announced(&mut self, tolerance: Duration, now: Instant) {
        let Some(mark) = &mut self.mark else { return };
        let granted_ms = mark.granted_ms();
        let delay = Duration::from_millis(granted_ms).saturating_mul(2);
        if millis(tolerance) >= mark.tolerance_ms
            || now.since(*self.shorter_since.get_or_insert(now)) >= delay
        {
            mark.tolerance_ms = millis(tolerance);
            mark.fence_ms = granted_ms.saturating_add(mark.tolerance_ms);
            self.shorter_since = None;
        }
    }

    fn is_epoch_durable(&self, epoch: Epoch) -> bool {
        self.durable.is_some_and(|durable| durable.epoch >= epoch)
    }
}

impl Marks {
    /// Creates marks that are stored in the file at `path`, whose directory must exist. `fence` is the longest time for which this
    /// node's configuration lets attempts run without a leader, and `drift` the allowance for the drift of clocks in that time.
    pub fn new(path: PathBuf, fence: Duration, drift: Duration) -> Self {
        let file = Arc::new(tokio::sync::Mutex::new(Some(MarkFile::new(path))));
        Self { file, fence, drift, ..Self::default() }
    }

    /// Records that the leader with `token` lets a runner run attempts for `fence`, and that tasks may continue for up to
    /// `tolerance` beyond that. Returns once the grant is on disk, which only a new term or a longer duration has to wait for.
    ///
    /// # Errors
    ///
    /// The epoch is not on disk, so the node must not use the grant.
    ///
    /// # Cancel safety
    ///
    /// Safe.
    pub async fn record_grant(
        &self,
        token: FencingToken,
        fence: Duration,
        tolerance: Duration,
        now: Instant,
    ) -> io::Result<()> {
        {
            let mut state = self.state.lock();
            // The runner itself rejects the tokens of other clusters.
            let Some(mark) = state.mark.as_mut().filter(|mark| mark.cluster == token.cluster) else {
                return Ok(());
            };
            mark.epoch = mark.epoch.max(token.epoch);
            state.granted(fence.max(self.fence), now);
            state.announced(tolerance, now);
            let total_ms = millis(fence.saturating_add(tolerance));
            let covers = |durable: Mark| durable.epoch >= token.epoch && durable.fence_ms >= total_ms;
            if state.durable.is_some_and(covers) {
                return Ok(());
            }
        }
        self.persist(token.epoch).await
    }

    /// Returns the cluster that this node has last been a member of, even before it has reached ZooKeeper.
    /// Returns `None` if there is no readable mark.
    pub async fn last_cluster(&self) -> Option<ClusterId> {
        if let Some(mark) = self.state.lock().mark {
            return Some(mark.cluster);
        }
        let read = async {
            let mut file = Arc::clone(&self.file).lock_owned().await;
            blocking(move || file.as_mut().map_or(Ok(None), MarkFile::load)).await
        };
        timeout(DISK_WITHIN, read).await.ok()?.ok()?.map(|mark| mark.cluster)
    }

    pub(crate) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub(crate) fn rollback(&self) -> Option<Rollback> {
        self.status.borrow().rollback.clone()
    }

    /// Loads the mark of `cluster`, unless it is loaded. A node whose mark is missing or unreadable starts without evidence.
    /// Fails if the disk does not respond, because the evidence may then still exist.
    pub(super) async fn load(&self, cluster: ClusterId, now: Instant) -> Result<(), Elapsed> {
        if self.is_loaded(cluster) { Ok(()) } else { timeout(DISK_WITHIN, self.read(cluster, now)).await }
    }

    fn is_loaded(&self, cluster: ClusterId) -> bool {
        self.state.lock().mark.is_some_and(|mark| mark.cluster == cluster)
    }

    async fn read(&self, cluster: ClusterId, now: Instant) {
        let mut file = Arc::clone(&self.file).lock_owned().await;
        if self.is_loaded(cluster) {
            return;
        }
        let loaded = blocking(move || file.as_mut().map_or(Ok(None), MarkFile::load)).await;
        let loaded = loaded.unwrap_or_else(|error| {
            tracing::warn!(%error, "this node cannot detect a rollback that happened while it was stopped");
            None
        });
        let durable = loaded.filter(|mark| mark.cluster == cluster);
        let mark = durable.unwrap_or_else(|| Mark::new(cluster));
        let mut state = self.state.lock();
        *state = State { mark: Some(mark), durable, ..State::default() };
        state.granted(Duration::from_millis(mark.granted_ms()).max(self.fence), now);
    }

    /// Writes the mark to disk if it has changed. Returns false if that failed.
    pub(super) async fn flush(&self) -> bool {
        self.write().await.is_ok()
    }

    /// Writes the mark to disk. Fails only if `epoch` is not on disk afterwards.
    pub(super) async fn persist(&self, epoch: Epoch) -> io::Result<()> {
        self.write()
            .await
            .or_else(|error| if self.state.lock().is_epoch_durable(epoch) { Ok(()) } else { Err(error) })
    }

    async fn write(&self) -> io::Result<()> {
        // While a write hangs, further ones fail immediately, so that they do not delay heartbeats.
        let hangs = self.state.lock().hung && self.file.try_lock().is_err();
        if !hangs && let Ok(stored) = timeout(DISK_WITHIN, self.store()).await {
            return stored;
        }
        let stored = Err(io::Error::new(io::ErrorKind::TimedOut, DISK_HANGS));
        self.report(&stored, true);
        stored
    }

    async fn store(&self) -> io::Result<()> {
        let mut file = Arc::clone(&self.file).lock_owned().await;
        let changed = {
            let mut state = self.state.lock();
            // A write whose caller has timed out may have succeeded since.
            let late = file.as_ref().and_then(MarkFile::stored);
            let late = late.filter(|late| state.mark.is_some_and(|mark| mark.cluster == late.cluster));
            state.durable = late.or(state.durable);
            state.mark.filter(|_| state.mark != state.durable)
        };
        let Some(mark) = changed else {
            self.report(&Ok(()), false);
            return Ok(());
        };
        // The lock is returned with the result, so that results are recorded in the order of the writes.
        let (stored, _file) =
            blocking(move || Ok((file.as_mut().map_or(Ok(()), |file| file.store(mark)), file))).await?;
        if stored.is_ok() {
            self.state.lock().durable = Some(mark);
        }
        self.report(&stored, false);
        stored
    }

    /// Logs and publishes the result of a write. `hung` means that it timed out.
    fn report(&self, stored: &io::Result<()>, hung: bool) {
        let mut state = self.state.lock();
        if let Some(error) = stored.as_ref().err().filter(|_| !state.failing) {
            tracing::error!(%error, "failed to save the rollback detection state");
        }
        (state.failing, state.hung) = (stored.is_err(), hung);
        let epoch = state.mark.map_or(Epoch(0), |mark| mark.epoch);
        self.publish(|status| {
            // A node whose disk hangs would win an election and then block it. A leader needs no write to continue its term.
            let is_barred = !state.is_epoch_durable(epoch) || (hung && status.opened != Some(epoch));
            status.unrecorded = stored.as_ref().err().filter(|_| is_barred).map(ToString::to_string);
        });
    }

    pub(super) fn mark(&self, cluster: ClusterId) -> Mark {
        self.state.lock().mark.unwrap_or_else(|| Mark::new(cluster))
    }

    /// Returns the time within which all attempts terminate after the last leader's lease has expired.
    pub(super) fn wait(&self) -> Duration {
        self.with_drift(self.state.lock().mark.map_or(0, |mark| mark.fence_ms))
    }

    /// Like [`wait`](Self::wait), for attempts without a disconnect tolerance.
    pub(super) fn ordinary_wait(&self) -> Duration {
        self.with_drift(self.state.lock().mark.map_or(0, |mark| mark.granted_ms()))
    }

    fn with_drift(&self, fence_ms: u64) -> Duration {
        let fence = Duration::from_millis(fence_ms);
        fence.saturating_add(self.drift.max(fence / WAIT_PER_DRIFT))
    }

    /// Advances the mark to `now`, the current point of a history that contains it.
    pub(super) fn advance(&self, history: &History, now: Point) {
        if let Some(mark) = &mut self.state.lock().mark {
            mark.advance(history, now);
        }
    }

    /// Records that no rollback is pending.
    pub(super) fn clear(&self) {
        self.state.lock().blocked = None;
        self.publish(|status| status.rollback = None);
    }

    /// Records evidence of a rollback that does not keep other nodes from leading yet.
    pub(super) fn suspect(&self, evidence: String) {
        self.state.lock().blocked = None;
        self.publish(|status| status.rollback = Some(Rollback { evidence, resumes_at: None }));
    }

    /// Records that `blockade` keeps all nodes from leading because of `incident`.
    pub(super) fn blocked(&self, incident: &Incident, blockade: Blockade, now: Instant) {
        let mut state = self.state.lock();
        let since = state.blocked.filter(|(known, _)| *known == blockade).map_or(now, |(_, since)| since);
        state.blocked = Some((blockade, since));
        let resumes_at = incident.accepted.then(|| since + incident.wait());
        self.publish(|status| {
            status.rollback = Some(Rollback { evidence: incident.evidence.clone(), resumes_at })
        });
    }

    /// Records that this node may act as the leader of `epoch`.
    pub(super) fn opened(&self, epoch: Epoch) {
        self.publish(|status| status.opened = Some(epoch));
    }

    fn publish(&self, change: impl FnOnce(&mut Status)) {
        self.status.send_if_modified(|status| {
            let before = status.clone();
            change(status);
            *status != before
        });
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    lifecycle::spawn_blocking(work).await.map_err(io::Error::other)?
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId::from_u128(1);

    const fn token(epoch: u64) -> FencingToken {
        FencingToken { cluster: CLUSTER, epoch: Epoch(epoch) }
    }

    const fn secs(secs: u64) -> Duration {
        Duration::from_secs(secs)
    }

    fn at(s: u64) -> Instant {
        Instant::default() + secs(s)
    }

    async fn start(path: &std::path::Path, cluster: ClusterId) -> Marks {
        let marks = Marks::new(path.to_owned(), secs(30), secs(1));
        marks.load(cluster, at(0)).await.unwrap();
        marks
    }

    #[tokio::test]
    async fn a_grant_is_on_disk_before_it_is_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        start(&path, CLUSTER).await.record_grant(token(7), secs(600), secs(0), at(0)).await.unwrap();
        let marks = start(&path, CLUSTER).await;
        assert_eq!((marks.mark(CLUSTER).epoch, marks.wait()), (Epoch(7), secs(601)));
        marks.record_grant(token(8), secs(10), secs(0), at(600)).await.unwrap();
        assert_eq!(marks.wait(), secs(601), "the longer grant may still be in force");
        marks.record_grant(token(8), secs(10), secs(0), at(1_200)).await.unwrap();
        assert_eq!(marks.wait(), secs(31), "the configured fence is the lower bound");
        let other = ClusterId::from_u128(2);
        assert_eq!(start(&path, other).await.mark(other).epoch, Epoch(0), "marks belong to one cluster");
    }

    #[tokio::test]
    async fn a_tolerance_extends_the_wait_until_two_fences_after_its_tasks() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let marks = start(&path, CLUSTER).await;
        marks.record_grant(token(1), secs(30), secs(0), at(0)).await.unwrap();
        marks.record_grant(token(1), secs(30), secs(9_970), at(1)).await.unwrap();
        let marks = start(&path, CLUSTER).await;
        // The time of the grant, the announced tolerance, and the resulting wait.
        let grants =
            [(500, 0, 10_010), (550, 9_970, 10_010), (560, 70, 10_010), (619, 70, 10_010), (620, 70, 101)];
        for (s, tolerance, wait) in grants {
            marks.record_grant(token(1), secs(30), secs(tolerance), at(s)).await.unwrap();
            assert_eq!((marks.wait(), marks.ordinary_wait()), (secs(wait), secs(31)), "at {s} s");
        }
    }

    #[tokio::test]
    async fn a_failing_disk_rejects_only_new_epochs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let marks = start(&path, CLUSTER).await;
        marks.record_grant(token(1), secs(30), secs(0), at(0)).await.unwrap();
        std::fs::remove_file(&path).unwrap();
        std::fs::create_dir(&path).unwrap();
        marks.record_grant(token(1), secs(90), secs(0), at(0)).await.unwrap();
        assert_eq!(marks.status().borrow().unrecorded, None);
        marks.record_grant(token(2), secs(30), secs(0), at(0)).await.unwrap_err();
        assert!(marks.status().borrow().unrecorded.is_some());
        std::fs::remove_dir(&path).unwrap();
        assert!(marks.flush().await);
        assert_eq!(marks.status().borrow().unrecorded, None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_is_reported_and_a_late_write_counts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let marks = start(&path, CLUSTER).await;
        let unrecorded = || marks.status().borrow().unrecorded.clone();
        marks.record_grant(token(1), secs(30), secs(0), at(0)).await.unwrap();
        let mut file = marks.file.lock().await;
        assert!(!marks.flush().await);
        assert_eq!(unrecorded().as_deref(), Some(DISK_HANGS));
        marks.opened(Epoch(1));
        marks.record_grant(token(1), secs(90), secs(0), at(0)).await.unwrap();
        assert_eq!(unrecorded(), None, "a leader continues its term");
        marks.record_grant(token(2), secs(30), secs(0), at(0)).await.unwrap_err();
        assert_eq!(unrecorded().as_deref(), Some(DISK_HANGS));
        marks.load(CLUSTER, at(0)).await.unwrap();
        marks.load(ClusterId::from_u128(2), at(0)).await.unwrap_err();

        file.as_mut().unwrap().store(marks.mark(CLUSTER)).unwrap();
        drop(file);
        let before = std::fs::read(&path).unwrap();
        marks.record_grant(token(2), secs(30), secs(0), at(0)).await.unwrap();
        assert_eq!(unrecorded(), None);
        assert!(
            std::fs::read(&path).unwrap() == before,
            "a slow disk would never complete a repeated write in time"
        );
    }

    #[test]
    fn the_wait_restarts_when_the_blockade_may_have_been_interrupted() {
        let marks = Marks::default();
        let mut incident = Incident::default();
        incident.include(Epoch(1), secs(30), secs(30));
        let first = Blockade { session: SessionId(1), connection: 1, created: 1 };
        let resumes = |incident: &Incident, blockade, s| {
            marks.blocked(incident, blockade, at(s));
            marks.rollback().unwrap().resumes_at
        };
        assert_eq!(resumes(&incident, first, 100), None);
        incident.accepted = true;
        assert_eq!(resumes(&incident, first, 110), Some(at(130)), "the wait counts from the detection");
        assert_eq!(resumes(&incident, Blockade { created: 2, ..first }, 120), Some(at(150)));
        assert_eq!(resumes(&incident, Blockade { created: 2, connection: 2, ..first }, 125), Some(at(155)));
    }

    #[tokio::test]
    async fn the_last_cluster_is_known_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let start = || Marks::new(dir.path().join("mark"), Duration::ZERO, Duration::ZERO);
        let cluster = ClusterId::from_u128(7);
        let marks = start();
        assert_eq!(marks.last_cluster().await, None);
        marks.load(cluster, Instant::default()).await.unwrap();
        assert!(marks.flush().await);
        assert_eq!(start().last_cluster().await, Some(cluster));
    }
}
