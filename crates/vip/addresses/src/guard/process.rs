//! The guard's own process: a single thread with one `poll` loop.

use std::fs;
use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use clock::{Alarm, BootClock, Clock, Instant};
use ipnet::IpNet;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, killpg};
use nix::unistd::{Pid, close, setsid};
use proto::vip::ServiceName;

use super::wire::{Held, LINE_BYTES_MAX, Order, Response, line};
use crate::net::{Backend, NetError};

/// Pause between two attempts of the guard to remove an address.
const AGAIN: Duration = Duration::from_millis(10);
/// Upper bound on the guard's attempts to remove an address. By then, its lifetime in the kernel has expired.
const TRIES: u32 = 500;

/// Flag `O_CLOEXEC` in `/proc/self/fdinfo`. A file descriptor with this flag is closed when another program is started.
const CLOEXEC: u32 = 0o2_000_000;

/// Runs the guard process until the daemon exits, or reports that no address is left.
pub(super) fn run(dry_run: bool) -> io::Result<()> {
    prctl::set_name(c"taskd-vip-guard")?;
    // Leaves the daemon's session: a Ctrl-C at its terminal is only for the daemon, which removes the addresses itself.
    let _ = setsid();
    // Blocks all signals that can be blocked: a graceful stop often signals every process of the service, and the guard has to
    // outlive the daemon.
    SigSet::all().thread_block()?;
    close_inherited();
    let socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    socket.set_nonblocking(true)?;
    let alarm = Alarm::new()?;
    let backend = if dry_run { None } else { Some(super::backend()?) };
    let mut guard = Process { backend, socket, alarm, unread: Vec::new(), table: Table::default() };
    guard.acknowledge(0);
    guard.run()
}

/// Closes file descriptors that the guard has inherited from the daemon, because an inherited listening socket or lock would
/// block the daemon's successor. The guard's own descriptors have `O_CLOEXEC` and stay open.
fn close_inherited() {
    let Ok(entries) = fs::read_dir("/proc/self/fdinfo") else { return };
    for entry in entries.flatten() {
        let Some(fd) = entry.file_name().to_str().and_then(|name| name.parse::<i32>().ok()) else { continue };
        let info = fs::read_to_string(entry.path()).unwrap_or_default();
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
        let flags = flags.and_then(|flags| u32::from_str_radix(flags.trim(), 8).ok());
        if fd > 2 && flags.is_some_and(|flags| flags & CLOEXEC == 0) {
            let _ = close(fd);
        }
    }
}

struct Process {
    /// Removes addresses from the kernel. `None` in a dry run.
    backend: Option<Box<dyn Backend>>,
    socket: UnixStream,
    alarm: Alarm,
    unread: Vec<u8>,
    table: Table,
}

impl Process {
    fn run(mut self) -> io::Result<()> {
        loop {
            match self.read() {
                Received::More => {}
                Received::Clean => return Ok(()),
                Received::Gone => {
                    self.table.lapse_all("taskd exited");
                    self.remove_all();
                    return Ok(());
                }
            }
            self.table.lapse(BootClock.now());
            self.remove();
            self.alarm.set(self.table.next())?;
            self.wait()?;
        }
    }

    fn read(&mut self) -> Received {
        let mut buffer = [0; 16 * 1024];
        loop {
            match self.socket.read(&mut buffer) {
                Ok(0) => return if self.execute_requests() { Received::Clean } else { Received::Gone },
                Ok(count) => self.unread.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(_) => return if self.execute_requests() { Received::Clean } else { Received::Gone },
            }
            if self.unread.len() > LINE_BYTES_MAX {
                break;
            }
        }
        if self.execute_requests() {
            Received::Clean
        } else if self.unread.len() > LINE_BYTES_MAX {
            // A working daemon never sends a line this long.
            Received::Gone
        } else {
            Received::More
        }
    }

    /// Executes the daemon's complete messages. Returns whether the daemon has reported that no address is left.
    fn execute_requests(&mut self) -> bool {
        let Some(end) = self.unread.iter().rposition(|byte| *byte == b'\n') else { return false };
        let lines: Vec<u8> = self.unread.drain(..=end).collect();
        let mut newest = None;
        for text in lines.split(|byte| *byte == b'\n').filter(|text| !text.is_empty()) {
            match serde_json::from_slice(text) {
                Ok(Order::Start { dry_run }) => {
                    if dry_run {
                        self.backend = None;
                    }
                }
                Ok(Order::Hold { seq, holds }) => {
                    self.table.replace(holds);
                    newest = Some(seq);
                }
                Ok(Order::Clean) => return true,
                Err(error) => report(&format!("vip-guard: invalid command: {error}")),
            }
        }
        if let Some(seq) = newest {
            self.acknowledge(seq);
        }
        false
    }

    /// Acknowledges a list of addresses. Does not block if the daemon is not reading, because acknowledgments are cumulative.
    fn acknowledge(&mut self, seq: u64) {
        let _ = self.socket.write(&line(&Response::Ack(seq)));
    }

    fn remove(&mut self) {
        for lapsed in self.table.take_due(BootClock.now()) {
            self.remove_one(lapsed);
        }
        for (service, group) in self.table.lapsed_hooks.drain(..) {
            if killpg(group, Signal::SIGKILL).is_ok() {
                report(&format!("vip-guard: killed the take hook of service {service}"));
            }
        }
    }

    /// Removes all expired addresses, retrying until each is gone or has used up its attempts.
    fn remove_all(&mut self) {
        self.remove();
        while let Some(at) = self.table.retry_at() {
            let wait = at.since(BootClock.now());
            let _ = poll(&mut [], PollTimeout::try_from(wait.as_millis() + 1).unwrap_or(PollTimeout::ZERO));
            self.remove();
        }
    }

    fn remove_one(&mut self, mut lapsed: Lapsed) {
        let (link, address) = lapsed.address;
        let of = format!("{address} of service {} on interface {link}", lapsed.service);
        let why = lapsed.why;
        let removed = match &self.backend {
            None => {
                report(&format!("vip-guard: dry run: would remove {of}: {why}"));
                return;
            }
            Some(backend) => backend.remove(link, address),
        };
        match removed {
            Ok(true) => report(&format!("vip-guard: removed {of}: {why}")),
            Ok(false) | Err(NetError::NoInterface(_)) => {}
            Err(error) if lapsed.tries >= TRIES => {
                report(&format!("vip-guard: stopped trying to remove {of}: {error}"));
            }
            Err(error) => {
                if lapsed.tries == 0 {
                    report(&format!("vip-guard: cannot remove {of}, retrying: {error}"));
                }
                lapsed.tries += 1;
                lapsed.at = BootClock.now() + AGAIN;
                self.table.lapsed.push(lapsed);
            }
        }
    }

    fn wait(&self) -> io::Result<()> {
        let mut fds = [self.socket.as_fd(), self.alarm.as_fd()]
            .map(|fd: BorrowedFd<'_>| PollFd::new(fd, PollFlags::POLLIN));
        match poll(&mut fds, PollTimeout::NONE) {
            Ok(_) | Err(nix::Error::EINTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

enum Received {
    More,
    Clean,
    Gone,
}

/// Prints a message, unless that would block: the reader of stderr may be gone, and the guard must not wait for it.
fn report(text: &str) {
    let stderr = io::stderr();
    let mut fds = [PollFd::new(stderr.as_fd(), PollFlags::POLLOUT)];
    let writable = poll(&mut fds, PollTimeout::ZERO).is_ok()
        && fds[0].revents().is_some_and(|is| is == PollFlags::POLLOUT);
    if writable {
        let _ = stderr.lock().write_all(format!("{text}\n").as_bytes());
    }
}

/// Addresses that the guard watches, and those that it has to remove.
#[derive(Default)]
struct Table {
    held: Vec<Held>,
    lapsed: Vec<Lapsed>,
    /// Process groups of the hooks that the guard has to kill.
    lapsed_hooks: Vec<(ServiceName, Pid)>,
}

/// Address that the guard has to remove, with the reason and the number of attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lapsed {
    service: ServiceName,
    address: (u32, IpNet),
    why: &'static str,
    tries: u32,
    at: Instant,
}

impl Table {
    /// Replaces the watched addresses. An address that is in the new list is no longer removed, because the daemon has a new
    /// lease for it.
    fn replace(&mut self, holds: Vec<Held>) {
        self.lapsed.retain(|lapsed| !holds.iter().any(|held| held.addresses.contains(&lapsed.address)));
        self.held = holds;
    }

    fn lapse(&mut self, now: Instant) {
        self.lapse_if("taskd did not renew the lease", now, |until| until <= now);
    }

    fn lapse_all(&mut self, why: &'static str) {
        self.lapse_if(why, BootClock.now(), |_| true);
    }

    fn lapse_if(&mut self, why: &'static str, at: Instant, over: impl Fn(Instant) -> bool) {
        let expired = self.held.extract_if(.., |held| over(Instant::from_nanos(held.until_ns)));
        for Held { service, addresses, hook_group, .. } in expired {
            let lapsed = |address| Lapsed { service: service.clone(), address, why, tries: 0, at };
            self.lapsed.extend(addresses.into_iter().map(lapsed));
            // The IDs 0 and 1 would select the guard's own group and all processes.
            if let Some(group @ 2..) = hook_group {
                self.lapsed_hooks.push((service, Pid::from_raw(group)));
            }
        }
    }

    fn take_due(&mut self, now: Instant) -> Vec<Lapsed> {
        let (due, later) = std::mem::take(&mut self.lapsed).into_iter().partition(|lapsed| lapsed.at <= now);
        self.lapsed = later;
        due
    }

    fn retry_at(&self) -> Option<Instant> {
        self.lapsed.iter().map(|lapsed| lapsed.at).min()
    }

    fn next(&self) -> Option<Instant> {
        self.held.iter().map(|held| Instant::from_nanos(held.until_ns)).chain(self.retry_at()).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn held(service: &str, until_ns: u64, addresses: &[&str]) -> Held {
        let addresses = addresses.iter().map(|address| (3, address.parse().unwrap())).collect();
        Held { service: service.parse().unwrap(), until_ns, addresses, hook_group: None }
    }

    fn due(table: &mut Table, now: u64) -> Vec<String> {
        let now = Instant::from_nanos(now);
        table.lapse(now);
        table.take_due(now).into_iter().map(|lapsed| lapsed.address.1.to_string()).collect()
    }

    #[test]
    fn each_service_lapses_by_itself_and_what_is_held_again_stays() {
        let mut table = Table::default();
        table.replace(vec![held("a", 10, &["10.0.0.1/24", "fd00::1/64"]), held("b", 20, &["10.0.0.2/24"])]);
        assert_eq!((table.next(), due(&mut table, 9)), (Some(Instant::from_nanos(10)), vec![]));
        assert_eq!(due(&mut table, 10), ["10.0.0.1/24", "fd00::1/64"]);
        assert_eq!((table.next(), due(&mut table, 11)), (Some(Instant::from_nanos(20)), vec![]));
        // A failed removal is retried later…
        table.lapse(Instant::from_nanos(20));
        let mut failed = table.take_due(Instant::from_nanos(20));
        failed[0].at = Instant::from_nanos(30);
        table.lapsed = failed;
        assert_eq!((table.next(), due(&mut table, 29)), (Some(Instant::from_nanos(30)), vec![]));
        // …unless the address is held again.
        table.replace(vec![held("b", 90, &["10.0.0.2/24"])]);
        assert_eq!((due(&mut table, 30), table.next()), (vec![], Some(Instant::from_nanos(90))));
    }

    #[test]
    fn an_order_that_came_too_late_is_carried_out_at_once() {
        let mut table = Table::default();
        table.replace(vec![held("a", 10, &["10.0.0.1/24"])]);
        assert_eq!(due(&mut table, 50), ["10.0.0.1/24"]);
    }
}
