//! Failpoints of a test build.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use clock::Instant;

use crate::spec::{self, Action, Item};
use crate::{Bug, HISTORY_VAR, SPEC_VAR, SpecError};

/// Upper bound on the lines of the history in memory. The history's file has no such limit.
const HISTORY_MAX: usize = 200_000;

/// The enabled faults. Cheap to clone; clones share counters and the history.
#[derive(Clone, Default)]
pub struct Failpoints(Option<Arc<Inner>>);

struct Inner {
    bugs: Vec<Bug>,
    points: Vec<(String, u64, Action)>,
    stops: Vec<(String, u64)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    passed: BTreeMap<String, u64>,
    polls: BTreeMap<&'static str, u64>,
    stop: Option<Arc<dyn Fn() + Send + Sync>>,
    /// True if the specification has already triggered the node's stop. [`Failpoints::on_stop`] then calls its callback
    /// immediately.
    stop_due: bool,
    facts: Vec<String>,
    file: Option<File>,
}

impl fmt::Debug for Failpoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            None => f.write_str("Failpoints(none)"),
            Some(inner) => f
                .debug_struct("Failpoints")
                .field("bugs", &inner.bugs)
                .field("points", &inner.points)
                .field("stops", &inner.stops)
                .finish_non_exhaustive(),
        }
    }
}

impl Failpoints {
    /// Returns failpoints that inject no faults, count no polls and record no history.
    pub const fn none() -> Self {
        Self(None)
    }

    /// Parses a specification. An empty specification enables no faults, but polls are still counted and the history is recorded.
    ///
    /// # Errors
    /// Fails if an item is not valid.
    pub fn parse(spec: &str) -> Result<Self, SpecError> {
        Self::with(spec, None)
    }

    /// Reads the specification and the path for the history from the environment. Without either, nothing is enabled.
    ///
    /// # Errors
    /// Fails if the specification is not valid, or if the history's file cannot be opened.
    pub fn from_env() -> Result<Self, SpecError> {
        let spec = std::env::var(SPEC_VAR).unwrap_or_default();
        let path = std::env::var(HISTORY_VAR).unwrap_or_default();
        let open = |path: &str| OpenOptions::new().create(true).append(true).open(path);
        let file = match path.as_str() {
            "" if spec.trim().is_empty() => return Ok(Self::none()),
            "" => None,
            path => Some(
                open(path)
                    .map_err(|error| SpecError::History { path: path.to_owned(), why: error.to_string() })?,
            ),
        };
        Self::with(&spec, file)
    }

    fn with(spec: &str, file: Option<File>) -> Result<Self, SpecError> {
        let (mut bugs, mut points, mut stops) = (Vec::new(), Vec::new(), Vec::new());
        for item in spec::parse(spec)? {
            match item {
                Item::Plant(bug) => bugs.push(bug),
                Item::At { point, nth, action } => points.push((point, nth, action)),
                Item::Stop { component, nth } => stops.push((component, nth)),
            }
        }
        let state = Mutex::new(State { file, ..State::default() });
        Ok(Self(Some(Arc::new(Inner { bugs, points, stops, state }))))
    }

    /// Returns true if no fault is enabled. The history may be recorded even then.
    pub fn is_idle(&self) -> bool {
        self.0
            .as_ref()
            .is_none_or(|inner| inner.bugs.is_empty() && inner.points.is_empty() && inner.stops.is_empty())
    }

    /// Returns true if the bug is injected.
    pub fn injects(&self, bug: Bug) -> bool {
        self.0.as_ref().is_some_and(|inner| inner.bugs.contains(&bug))
    }

    /// Alias of [`injects`](Self::injects), the name in the first release.
    pub fn plants(&self, bug: Bug) -> bool {
        self.injects(bug)
    }

    /// Marks a point in blocking code where a test can inject a fault. Blocks the thread if that is specified for `point`.
    pub fn pass(&self, point: &'static str) {
        let Some(inner) = &self.0 else { return };
        match inner.due(point) {
            Some(Action::Wedge) => loop {
                // `park` can return at any time.
                std::thread::park();
            },
            Some(Action::Block(time)) => std::thread::sleep(time),
            Some(Action::Hold(_)) | None => {}
        }
    }

    /// Marks a point in async code where a test can inject a fault. Blocks the thread or delays the future if that is specified
    /// for `point`.
    ///
    /// # Cancel safety
    /// A call that is canceled while it waits still counts as one hit of the point.
    pub async fn hold(&self, point: &'static str) {
        let Some(inner) = &self.0 else { return };
        match inner.due(point) {
            Some(Action::Wedge) => loop {
                std::thread::park();
            },
            Some(Action::Block(time)) => std::thread::sleep(time),
            Some(Action::Hold(Some(time))) => tokio::time::sleep(time).await,
            Some(Action::Hold(None)) => std::future::pending().await,
            None => {}
        }
    }

    /// Adds a line to the history: `<nanoseconds since boot> <fact>`. The line is written in a single call, so that a process
    /// that is killed leaves at most its last line incomplete.
    pub fn record(&self, now: Instant, fact: impl FnOnce() -> String) {
        let Some(inner) = &self.0 else { return };
        let line = format!("{} {}", now.as_nanos(), fact());
        let mut state = inner.state();
        if let Some(file) = &mut state.file {
            // The error is ignored, because the test will find that the history is incomplete.
            let _ = file.write_all(format!("{line}\n").as_bytes());
        }
        if state.facts.len() < HISTORY_MAX {
            state.facts.push(line);
        }
    }

    /// Returns true if [`record`](Self::record) stores anything. Callers can check this to avoid reading the clock.
    pub fn keeps_history(&self) -> bool {
        self.0.is_some()
    }

    /// Sets the function that stops the node when the specification triggers a stop (`stop:quorum@17`). Calls it immediately if
    /// that has already happened.
    pub fn on_stop(&self, request: impl Fn() + Send + Sync + 'static) {
        let Some(inner) = &self.0 else { return };
        let request = Arc::new(request);
        let due = {
            let mut state = inner.state();
            state.stop = Some(request.clone());
            state.stop_due
        };
        if due {
            request();
        }
    }

    /// Counts a poll of the future of `component`, and requests the node's stop if that is specified for this poll.
    pub fn polled(&self, component: &'static str) {
        let Some(inner) = &self.0 else { return };
        let request = {
            let mut state = inner.state();
            let polls = state.polls.entry(component).or_default();
            *polls += 1;
            let polls = *polls;
            if !inner.stops.iter().any(|(name, nth)| name == component && *nth == polls) {
                return;
            }
            state.stop_due = true;
            state.stop.clone()
        };
        if let Some(request) = request {
            request();
        }
    }

    /// Returns how often a component was polled.
    pub fn polls(&self, component: &str) -> u64 {
        self.0.as_ref().and_then(|inner| inner.state().polls.get(component).copied()).unwrap_or_default()
    }

    /// Returns the recorded history, at most its first 200,000 lines.
    pub fn history(&self) -> Vec<String> {
        self.0.as_ref().map(|inner| inner.state().facts.clone()).unwrap_or_default()
    }
}

impl Inner {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts a hit of `point`, and returns the fault that the specification selects for this hit.
    fn due(&self, point: &str) -> Option<Action> {
        if !self.points.iter().any(|(name, ..)| name == point) {
            return None;
        }
        let mut state = self.state();
        let passed = state.passed.entry(point.to_owned()).or_default();
        *passed += 1;
        let passed = *passed;
        self.points.iter().find(|(name, nth, _)| name == point && *nth == passed).map(|(.., action)| *action)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use super::*;

    #[test]
    fn nothing_is_switched_on_by_itself() {
        let failpoints = Failpoints::parse("").unwrap();
        assert!(failpoints.is_idle() && Bug::EVERY.iter().all(|bug| !failpoints.injects(*bug)));
        assert!(Bug::NoLease.planted().injects(Bug::NoLease));
        assert!(!Bug::NoLease.planted().injects(Bug::ReadProbe));
    }

    #[tokio::test(start_paused = true)]
    async fn a_point_holds_at_its_nth_passing_only() {
        let failpoints = Failpoints::parse("hold:a.b@2=3s").unwrap();
        for (passing, waits) in [(1, 0), (2, 3), (3, 0)] {
            let begun = tokio::time::Instant::now();
            failpoints.hold("a.b").await;
            assert_eq!(begun.elapsed().as_secs(), waits, "passing {passing}");
        }
    }

    #[test]
    fn a_block_blocks_the_thread_and_a_wedge_never_ends() {
        let failpoints = Failpoints::parse("block:a=50ms;wedge:b").unwrap();
        let begun = std::time::Instant::now();
        failpoints.pass("a");
        assert!(begun.elapsed() >= Duration::from_millis(50));
        let (tell, told) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            failpoints.pass("b");
            tell.send(()).unwrap();
        });
        assert!(told.recv_timeout(Duration::from_millis(200)).is_err(), "it went on");
    }

    #[test]
    fn a_stop_is_requested_once_even_if_nobody_listened_yet() {
        let count = |failpoints: &Failpoints| {
            let asked = Arc::new(AtomicU64::new(0));
            let counted = Arc::clone(&asked);
            failpoints.on_stop(move || {
                counted.fetch_add(1, Ordering::SeqCst);
            });
            asked
        };
        let early = Failpoints::parse("stop:quorum@2").unwrap();
        early.polled("quorum");
        early.polled("runner");
        early.polled("quorum");
        assert_eq!(count(&early).load(Ordering::SeqCst), 1);
        let late = Failpoints::parse("stop:quorum@2").unwrap();
        let asked = count(&late);
        for expected in [0, 1, 1] {
            late.polled("quorum");
            assert_eq!(asked.load(Ordering::SeqCst), expected);
        }
    }

    #[test]
    fn history_is_kept_in_order() {
        let failpoints = Failpoints::parse("").unwrap();
        failpoints.record(Instant::from_nanos(7), || "effect epoch=1".to_owned());
        failpoints.record(Instant::from_nanos(9), || "released epoch=1".to_owned());
        assert_eq!(failpoints.history(), ["7 effect epoch=1", "9 released epoch=1"]);
    }
}
