//! Decides when a process tree gets SIGTERM and SIGKILL. Does no IO.

use std::time::Duration;

use clock::Instant;
use proto::task::AttemptEnd;

use super::KILL_ALLOWANCE;
use super::wire::Order;
use crate::loss::Loss;
use crate::suspend::{WAKE_INTERVAL, suspended};

/// Time that processes may continue to run after the task's main process has exited. Long enough for a compressor or a logger to
/// drain its pipe, and short enough that a stray daemon does not hold the task's slot and locks for long.
const LEFTOVER_GRACE: Duration = Duration::from_secs(2);

/// The signal that is due now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    Terminate,
    Kill,
}

/// Deadlines of a process tree. Decides when the tree gets SIGTERM and SIGKILL.
#[derive(Debug)]
pub(super) struct Termination {
    fence: Instant,
    timeout: Option<Instant>,
    /// Progress timeout, and the time of the last report.
    progress_timeout: Option<(Duration, Instant)>,
    /// Time between SIGTERM and SIGKILL when the fence is about to expire.
    fence_grace: Duration,
    /// Time between SIGTERM and SIGKILL after a timeout, and for leftover processes.
    grace: Duration,
    /// The result of the main process, and the time until which the other processes may run.
    exited: Option<(AttemptEnd, Instant)>,
    ending: Option<Ending>,
    /// The time of the last wake-up. Set only while the node is alone.
    awake_at: Option<Instant>,
}

#[derive(Debug)]
struct Ending {
    end: AttemptEnd,
    /// The end of the grace period. The fence applies if it comes first.
    kill_at: Instant,
    terminated: bool,
    killed: bool,
}

impl Termination {
    pub(super) fn new(fence: Instant, timeout: Option<Instant>, grace: Duration) -> Self {
        Self {
            fence,
            timeout,
            progress_timeout: None,
            fence_grace: grace,
            grace,
            exited: None,
            ending: None,
            awake_at: None,
        }
    }

    /// Sets the grace period for every termination except the expiry of the fence.
    pub(super) fn with_stop_grace(self, grace: Duration) -> Self {
        Self { grace, ..self }
    }

    /// Sets the progress timeout, which starts at `now`.
    pub(super) fn with_progress_timeout(mut self, timeout: Option<Duration>, now: Instant) -> Self {
        self.progress_timeout = timeout.map(|timeout| (timeout, now));
        self
    }

    /// Records whether the node is alone from `now` on, so that suspended time does not count.
    pub(super) fn set_alone(&mut self, is_alone: bool, now: Instant) {
        self.awake_at = is_alone.then_some(now);
    }

    /// Records a wake-up, and applies the commands that were pending at `now`. If the node has been alone since the previous
    /// wake-up, suspended time is added to the fence and the progress timeout.
    pub(super) fn wake(&mut self, now: Instant, commands: Vec<Order>) {
        let is_cleared = commands.iter().any(|order| matches!(order, Order::Extend { is_alone: false, .. }));
        if let Some(awake_at) = self.awake_at.as_mut().filter(|_| !is_cleared) {
            let suspended = suspended(now.since(std::mem::replace(awake_at, now)));
            self.fence = self.fence + suspended;
            if let Some((_, since)) = &mut self.progress_timeout {
                *since = *since + suspended;
            }
        }
        for order in commands {
            match order {
                Order::Extend { deadline_ns, is_alone } => {
                    self.extend(Instant::from_nanos(deadline_ns));
                    self.set_alone(is_alone, now);
                }
                Order::Terminate { grace_ms, end } => self.end(now, Duration::from_millis(grace_ms), end),
                Order::Kill { end } => self.end(now, Duration::ZERO, end),
                // `ControlSocket` handles the first, and the second matters only before the task starts.
                Order::Describe | Order::CancelStart => {}
            }
        }
    }

    /// Records a progress report.
    pub(super) fn progress_reported(&mut self, now: Instant) {
        if let Some((_, since)) = &mut self.progress_timeout {
            *since = now;
        }
    }

    /// Records the exit of the main process, which starts the grace period of the remaining processes. The fence, the run timeout
    /// and termination requests still apply, but no more progress is expected.
    pub(super) fn main_exited(&mut self, now: Instant, end: AttemptEnd) {
        self.exited = Some((end, now + LEFTOVER_GRACE));
        self.progress_timeout = None;
    }

    fn silent_until(&self) -> Option<Instant> {
        self.progress_timeout.map(|(timeout, since)| since + timeout)
    }

    /// Extends the deadline until which the process tree may run. A termination that has begun continues.
    fn extend(&mut self, fence: Instant) {
        self.fence = self.fence.max(fence);
    }

    /// Returns the deadline until which the process tree may run.
    pub(super) fn fence(&self) -> Instant {
        self.fence
    }

    /// Begins the termination of the process tree. The first reason is retained; later calls can only shorten the grace period.
    pub(super) fn end(&mut self, now: Instant, grace: Duration, end: AttemptEnd) {
        let kill_at = now + grace;
        match &mut self.ending {
            None => self.ending = Some(Ending { end, kill_at, terminated: false, killed: false }),
            Some(ending) => ending.kill_at = ending.kill_at.min(kill_at),
        }
    }

    /// Returns true if a program may still be started.
    pub(super) fn may_start(&self, now: Instant) -> bool {
        self.ending.is_none() && now < self.fence_term()
    }

    /// Returns the signal that is due. SIGTERM is returned once, SIGKILL repeatedly.
    pub(super) fn step(&mut self, now: Instant) -> Step {
        if self.ending.is_none() {
            if now >= self.fence_term() {
                let reason = Loss::FenceExpired.to_string();
                // A late extension does not prolong this grace period.
                self.end(now, self.last_kill().since(now), AttemptEnd::Lost { reason });
            } else if self.timeout.is_some_and(|timeout| now >= timeout) {
                self.end(now, self.grace, AttemptEnd::TimedOut);
            } else if let Some((timeout, since)) = self.progress_timeout
                && now >= since + timeout
            {
                let after_ms = timeout.as_millis() as u64;
                self.end(now, self.grace, AttemptEnd::NoProgress { after_ms });
            } else if let Some((end, _)) = self.exited.take_if(|(_, until)| now >= *until) {
                self.end(now, self.grace, end);
            }
        }
        let last_kill = self.last_kill();
        let Some(ending) = &mut self.ending else { return Step::Wait };
        if ending.killed || now >= ending.kill_at.min(last_kill) {
            ending.killed = true;
            Step::Kill
        } else if !ending.terminated {
            ending.terminated = true;
            Step::Terminate
        } else {
            Step::Wait
        }
    }

    /// Returns the time at which [`step`](Self::step) must be called next; none if the tree was killed and only its exit is
    /// awaited.
    pub(super) fn next(&self) -> Option<Instant> {
        let wake_at = self.awake_at.map(|at| at + WAKE_INTERVAL);
        match &self.ending {
            Some(ending) if ending.killed => None,
            Some(ending) => wake_at.into_iter().chain([ending.kill_at, self.last_kill()]).min(),
            None => {
                let leftovers = self.exited.as_ref().map(|(_, until)| *until);
                [Some(self.fence_term()), self.timeout, self.silent_until(), leftovers, wake_at]
                    .into_iter()
                    .flatten()
                    .min()
            }
        }
    }

    /// Returns the reason for the termination, if it has begun.
    pub(super) fn reason(&self) -> Option<&AttemptEnd> {
        self.ending.as_ref().map(|ending| &ending.end)
    }

    fn last_kill(&self) -> Instant {
        self.fence - KILL_ALLOWANCE
    }

    fn fence_term(&self) -> Instant {
        self.last_kill() - self.fence_grace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Instant {
        Instant::from_nanos(ms * 1_000_000)
    }

    fn termination(timeout: Option<u64>) -> Termination {
        Termination::new(at(30_000), timeout.map(at), Duration::from_secs(2))
    }

    #[test]
    fn the_fence_terminates_early_enough_to_have_killed_by_its_deadline() {
        let mut termination = termination(None);
        assert_eq!(termination.next(), Some(at(27_500)));
        let steps: Vec<_> =
            [27_499, 27_500, 27_501, 29_499, 29_500].into_iter().map(|ms| termination.step(at(ms))).collect();
        assert_eq!(steps, [Step::Wait, Step::Terminate, Step::Wait, Step::Wait, Step::Kill]);
        assert!(matches!(termination.reason(), Some(AttemptEnd::Lost { .. })));
    }

    #[test]
    fn an_extension_moves_the_fence_but_not_a_begun_end() {
        let mut running = termination(None);
        running.extend(at(40_000));
        running.extend(at(35_000));
        assert_eq!((running.step(at(37_499)), running.next()), (Step::Wait, Some(at(37_500))));

        let mut ending = termination(None);
        assert_eq!(ending.step(at(28_000)), Step::Terminate);
        ending.extend(at(90_000));
        assert_eq!(ending.step(at(29_500)), Step::Kill, "the lapse stays a lapse");
    }

    #[test]
    fn a_request_is_followed_by_its_grace_and_never_outlives_the_fence() {
        for (asked, grace_ms, kill) in [(1_000, 500, 1_500), (28_000, 5_000, 29_500), (1_000, 0, 1_000)] {
            let mut termination = termination(None);
            termination.end(at(asked), Duration::from_millis(grace_ms), AttemptEnd::Cancelled);
            let first = termination.step(at(asked));
            assert_eq!(first, if kill == asked { Step::Kill } else { Step::Terminate });
            assert_eq!(termination.step(at(kill)), Step::Kill);
            assert_eq!(termination.reason(), Some(&AttemptEnd::Cancelled));
        }
    }

    #[test]
    fn a_long_grace_lasts_only_as_long_as_the_fence_is_extended() {
        // The extended fence, and the time of SIGKILL after a run timeout at 1 s.
        for (fence, kill) in [(30_000, 29_500), (45_000, 44_500), (90_000, 61_000)] {
            let mut termination = termination(Some(1_000)).with_stop_grace(Duration::from_secs(60));
            assert_eq!(termination.step(at(1_000)), Step::Terminate);
            termination.extend(at(fence));
            assert_eq!(termination.next(), Some(at(kill)));
            assert_eq!([kill - 1, kill].map(|ms| termination.step(at(ms))), [Step::Wait, Step::Kill]);
            termination.extend(at(100_000));
            assert_eq!(termination.step(at(kill + 1)), Step::Kill, "killing continues");
        }
        let running = termination(None).with_stop_grace(Duration::from_secs(60));
        assert_eq!(running.next(), Some(at(27_500)), "the stop grace does not shorten the fence");
    }

    #[test]
    fn who_says_nothing_for_too_long_is_ended_and_who_speaks_is_not() {
        let mut termination =
            termination(None).with_progress_timeout(Some(Duration::from_secs(3)), at(1_000));
        assert_eq!((termination.next(), termination.step(at(3_999))), (Some(at(4_000)), Step::Wait));
        termination.progress_reported(at(3_999));
        assert_eq!((termination.step(at(4_000)), termination.next()), (Step::Wait, Some(at(6_999))));
        assert_eq!(termination.step(at(6_999)), Step::Terminate);
        termination.progress_reported(at(7_000));
        assert_eq!(termination.reason(), Some(&AttemptEnd::NoProgress { after_ms: 3_000 }));
        assert_eq!(termination.step(at(8_999)), Step::Kill);
    }

    #[test]
    fn the_first_reason_stays_and_a_second_request_hastens() {
        let mut termination = termination(Some(1_000));
        assert_eq!(termination.step(at(1_000)), Step::Terminate);
        termination.end(at(1_100), Duration::ZERO, AttemptEnd::Cancelled);
        assert_eq!(termination.step(at(1_100)), Step::Kill);
        assert_eq!(termination.reason(), Some(&AttemptEnd::TimedOut));
    }

    #[test]
    fn the_grace_for_leftovers_yields_to_the_fence_a_timeout_and_a_request() {
        // Exit of the main process, run timeout, termination request; times of SIGTERM and SIGKILL.
        let rows = [
            (1_000, None, None, 3_000, 5_000),
            (27_000, None, None, 27_500, 29_500),
            (1_000, Some(1_200), None, 1_200, 3_200),
            (1_000, None, Some(1_100), 1_100, 1_400),
        ];
        for (exit, timeout, request, terminate, kill) in rows {
            let mut termination =
                termination(timeout).with_progress_timeout(Some(Duration::from_millis(1)), at(exit));
            termination.main_exited(at(exit), AttemptEnd::Exited { code: 0 });
            assert_eq!(termination.step(at(terminate - 1)), Step::Wait);
            match request {
                Some(ms) => termination.end(at(ms), Duration::from_millis(300), AttemptEnd::Cancelled),
                None => assert_eq!(termination.next(), Some(at(terminate))),
            }
            let steps = [terminate, kill - 1, kill].map(|ms| termination.step(at(ms)));
            assert_eq!(steps, [Step::Terminate, Step::Wait, Step::Kill], "{exit} {timeout:?} {request:?}");
        }
    }

    fn extension(ms: u64, is_alone: bool) -> Order {
        Order::Extend { deadline_ns: at(ms).as_nanos(), is_alone }
    }

    /// Wakes up `late_ms` after each planned time until SIGTERM is due. Returns that time.
    fn terminated_at(termination: &mut Termination, late_ms: u64) -> Instant {
        for _ in 0..1_000 {
            let now = termination.next().unwrap() + Duration::from_millis(late_ms);
            termination.wake(now, vec![]);
            if termination.step(now) != Step::Wait {
                return now;
            }
        }
        panic!("the task is never terminated");
    }

    #[test]
    fn suspended_time_is_added_to_the_fence_only_while_the_node_is_alone() {
        // The flag, the time of the first wake-up, the commands that are pending then, and the resulting fence.
        let rows = [
            (true, 1_000, vec![], 30_000),
            (true, 60_500, vec![], 90_000),
            (false, 60_500, vec![], 30_000),
            (true, 60_500, vec![extension(31_000, true)], 90_000),
            (true, 60_500, vec![extension(90_400, true)], 90_400),
            (true, 60_500, vec![extension(31_000, false)], 31_000),
            (true, 60_500, vec![extension(31_000, false), extension(32_000, true)], 32_000),
            (false, 60_500, vec![extension(31_000, true)], 31_000),
        ];
        for (row, (is_alone, woke, orders, fence)) in rows.into_iter().enumerate() {
            let mut termination = termination(None);
            termination.set_alone(is_alone, at(0));
            termination.wake(at(woke), orders);
            assert_eq!(termination.fence(), at(fence), "row {row}");
            assert_eq!(termination.step(at(woke)), if woke < fence { Step::Wait } else { Step::Kill });
        }
    }

    #[test]
    fn a_suspend_delays_the_fence_and_the_progress_timeout_but_not_the_run_timeout() {
        let lost = AttemptEnd::Lost { reason: Loss::FenceExpired.to_string() };
        let rows = [
            (None, None, 87_500, lost),
            (None, Some(Duration::from_secs(5)), 65_000, AttemptEnd::NoProgress { after_ms: 5_000 }),
            (Some(70_000), None, 70_000, AttemptEnd::TimedOut),
        ];
        for (timeout, progress_timeout, terminated, end) in rows {
            let mut termination = termination(timeout).with_progress_timeout(progress_timeout, at(0));
            termination.set_alone(true, at(0));
            termination.wake(at(60_500), vec![]);
            assert_eq!(terminated_at(&mut termination, 0), at(terminated));
            assert_eq!(termination.reason(), Some(&end));
        }
    }

    #[test]
    fn the_fence_expires_even_if_every_wake_up_is_late() {
        for (late_ms, terminated) in [(500, 28_000), (1_500, 110_000)] {
            let mut termination = termination(None);
            termination.set_alone(true, at(0));
            assert_eq!(terminated_at(&mut termination, late_ms), at(terminated));
        }
    }

    #[test]
    fn nothing_starts_late_or_after_an_end() {
        let mut termination = termination(None);
        assert!(termination.may_start(at(27_499)) && !termination.may_start(at(27_500)));
        termination.end(at(0), Duration::ZERO, AttemptEnd::Cancelled);
        assert!(!termination.may_start(at(1)));
    }
}
