//! A timer as a file descriptor, for processes without an async runtime.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

use nix::sys::time::TimeSpec;
use nix::sys::timerfd::{ClockId, Expiration, TimerFd, TimerFlags, TimerSetTimeFlags};

use crate::{BootClock, Clock, Instant};

/// A file descriptor that becomes readable at a set [`Instant`], for processes that wait with `poll`.
#[derive(Debug)]
pub struct Alarm(TimerFd);

impl Alarm {
    /// Creates a disarmed alarm.
    pub fn new() -> io::Result<Self> {
        let flags = TimerFlags::TFD_CLOEXEC | TimerFlags::TFD_NONBLOCK;
        Ok(Self(TimerFd::new(ClockId::CLOCK_BOOTTIME, flags)?))
    }

    /// Sets the time at which the alarm fires; `None` disarms it.
    pub fn set(&self, at: Option<Instant>) -> io::Result<()> {
        let Some(at) = at else { return Ok(self.0.unset()?) };
        // The timer is set relative to now, because libraries that simulate another date (libfaketime) change absolute times,
        // even those since boot. A duration of zero would disarm it.
        let left = at.since(BootClock.now()).max(Duration::from_nanos(1));
        Ok(self.0.set(Expiration::OneShot(TimeSpec::from_duration(left)), TimerSetTimeFlags::empty())?)
    }
}

impl AsFd for Alarm {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

    use super::*;

    fn goes_off_within(alarm: &Alarm, ms: u16) -> bool {
        let mut fds = [PollFd::new(alarm.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::from(ms)).expect("a poll") == 1
    }

    #[test]
    fn it_goes_off_when_its_time_has_come_and_not_before() {
        let alarm = Alarm::new().expect("a timer");
        assert!(!goes_off_within(&alarm, 0), "it is not set");
        alarm.set(Some(Instant::default())).expect("set");
        assert!(goes_off_within(&alarm, 10_000), "its time is long past");
        alarm.set(Some(BootClock.now() + Duration::from_secs(3_600))).expect("set");
        assert!(!goes_off_within(&alarm, 0), "setting it again takes back that it went off");
        let at = BootClock.now() + Duration::from_millis(20);
        alarm.set(Some(at)).expect("set");
        assert!(goes_off_within(&alarm, 10_000));
        assert!(BootClock.now() >= at, "too early");
        alarm.set(None).expect("set");
        assert!(!goes_off_within(&alarm, 0), "it is off");
    }
}
