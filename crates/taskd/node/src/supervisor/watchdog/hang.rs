//! Classifies an observation of the watchdog. Pure.

use std::time::Duration;

use lifecycle::{Blocked, LongPoll};

use super::Wedge;

/// The time limits for a component that blocks a thread, and for a stalled supervisor loop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The time after which the node resigns its leadership.
    pub(crate) give_up: Duration,
    /// The time after which the process is terminated.
    pub(crate) end: Duration,
    /// The age up to which a poll that makes progress counts toward neither limit. It ensures that an endless
    /// loop is detected.
    pub(crate) work: Duration,
}

impl Limits {
    /// Returns the final part of a poll that counts toward the limits.
    pub(super) fn stuck_for(&self, poll: &LongPoll) -> Duration {
        poll.without_progress_for.max(poll.blocked.blocked_for.saturating_sub(self.work))
    }
}

impl Default for Limits {
    /// Returns 1 s and 4 s. A component normally blocks a thread for some milliseconds, and for some hundred
    /// on a busy machine. After 4 s, even a disk that hung for a moment has recovered, and a stop is still
    /// within its deadline. After 10 s of work, a successor can still take over well within the default fence
    /// of 30 s.
    fn default() -> Self {
        Self { give_up: Duration::from_secs(1), end: Duration::from_secs(4), work: Duration::from_secs(10) }
    }
}

/// The observations of one watchdog check. Durations that trigger an action include only time in which the node could run.
#[derive(Debug)]
pub(super) struct Observation<'a> {
    /// Last activity of the supervisor's loop.
    pub(super) at: &'a str,
    /// The time since the last iteration of the supervisor's loop.
    pub(super) silent: Duration,
    /// Time since a stop began, and whether its deadline is over. `None` if the node is not stopping.
    pub(super) stop: Option<(Duration, bool)>,
    /// The poll that has been [stuck](Limits::stuck_for) longest, and the part of that time in which the node
    /// could run.
    pub(super) blocked: Option<(Blocked, Duration)>,
}

/// The watchdog's action after a check.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    Well,
    GiveUp(Wedge),
    End(Wedge),
}

/// Decides what to do after a check. If a component blocks a thread, the message names this component, and not the loop or the
/// stop that has to wait for it.
pub(super) fn decide(seen: &Observation<'_>, limits: &Limits) -> Action {
    let blocked = seen.blocked.as_ref().filter(|(_, awake)| *awake >= limits.give_up);
    let silent = (seen.silent >= limits.give_up).then_some(seen.silent);
    let hang = match (blocked, silent) {
        (Some(&(Blocked { component, phase, phase_for, what, blocked_for }, _)), _) => {
            Some(Wedge::Component { component, phase, phase_for, what, blocked_for })
        }
        (None, Some(silent)) => Some(Wedge::Loop { at: seen.at.to_owned(), silent }),
        (None, None) => None,
    };
    let longest = blocked.map(|(_, awake)| *awake).max(silent);
    match (hang, seen.stop) {
        (Some(hang), Some((_, true))) => Action::End(hang),
        (None, Some((took, true))) => Action::End(Wedge::Stop { at: seen.at.to_owned(), took }),
        (Some(hang), _) if longest >= Some(limits.end) => Action::End(hang),
        (Some(hang), _) => Action::GiveUp(hang),
        (None, _) => Action::Well,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the decision as text. The arguments, in tenths of a second, are the loop's silence, a stop's duration and whether
    /// it is overdue, and a block's duration and its unpaused part.
    fn said(silent: u64, stop: Option<(u64, bool)>, blocked: Option<(u64, u64)>) -> String {
        let tenths = |tenths| Duration::from_millis(tenths * 100);
        let block = |(blocked, awake)| {
            let blocked_for = tenths(blocked);
            let (component, phase, what) = ("runner", "Draining", "its loop");
            (Blocked { component, phase, phase_for: tenths(123), what, blocked_for }, tenths(awake))
        };
        let seen = Observation {
            at: "running",
            silent: tenths(silent),
            stop: stop.map(|(took, over)| (tenths(took), over)),
            blocked: blocked.map(block),
        };
        match decide(&seen, &Limits::default()) {
            Action::Well => "well".to_owned(),
            Action::GiveUp(trouble) => format!("give up: {trouble}"),
            Action::End(wedge) => format!("end: {wedge}"),
        }
    }

    #[test]
    fn table() {
        let runner = |what: &str, tenths: u64| {
            let seconds = tenths as f64 / 10.0;
            format!(
                "{what}: the runner is hung: its loop has blocked a thread for {seconds:.1} s in phase Draining \
                 (entered 12.3 s ago)"
            )
        };
        let node = |what: &str, tenths: u64| {
            let seconds = tenths as f64 / 10.0;
            format!("{what}: the node is hung in \"running\": no progress for {seconds:.1} s")
        };
        let well = || "well".to_owned();
        let rows = [
            // The columns are `silent`, `stop`, `blocked` and the expected decision.
            (0, None, None, well()),
            (9, None, Some((9, 9)), well()),
            (0, None, Some((10, 10)), runner("give up", 10)),
            (0, None, Some((39, 39)), runner("give up", 39)),
            (0, None, Some((40, 40)), runner("end", 40)),
            // The whole process was paused. The message reports the full duration, but only the unpaused part counts.
            (0, None, Some((55, 5)), well()),
            (0, None, Some((65, 15)), runner("give up", 65)),
            (0, None, Some((95, 40)), runner("end", 95)),
            (10, None, None, node("give up", 10)),
            (40, None, None, node("end", 40)),
            // The loop is waiting for the component, or is queued behind it.
            (40, None, Some((12, 12)), runner("end", 12)),
            (40, None, Some((5, 5)), node("end", 40)),
            (0, Some((40, false)), None, well()),
            (0, Some((20, false)), Some((15, 15)), runner("give up", 15)),
            (0, Some((45, false)), Some((40, 40)), runner("end", 40)),
            (0, Some((49, true)), None, "end: shutdown is hung in \"running\" after 4.9 s".to_owned()),
            (0, Some((49, true)), Some((15, 15)), runner("end", 15)),
            (20, Some((49, true)), None, node("end", 20)),
            (
                0,
                Some((49, true)),
                Some((3, 3)),
                "end: shutdown is hung in \"running\" after 4.9 s".to_owned(),
            ),
        ];
        for (silent, stop, blocked, expected) in rows {
            assert_eq!(said(silent, stop, blocked), expected, "{silent} {stop:?} {blocked:?}");
        }
    }
}
