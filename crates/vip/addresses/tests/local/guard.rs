//! The guard with real processes.
//!
//! The test binary re-executes itself as the daemon ([`the_daemon`]), because only a separate process can be killed. Measurements
//! are printed, and the asserted bounds allow for a busy machine.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use addresses::guard::{Guard, GuardProgram, Handle, Status};
use addresses::net::Backend;
use addresses::net::netlink::Netlink;
use addresses::program::{Limits, run_until};
use clock::{BootClock, Clock};
use ipnet::IpNet;
use lifecycle::StallDetector;
use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getsid};

use crate::{ADDRESSES, FOREIGN, SOON, link, namespace, there};

/// The environment variable with the simulated daemon's lease in milliseconds. Not set in an ordinary run.
const PART: &str = "VIP_GUARD_TEST_PART";
/// The guard's documented reaction time. The assertions add `ROOM` for other tests on the machine.
const PROMISED: Duration = Duration::from_millis(50);
const ROOM: Duration = Duration::from_millis(450);

fn program() -> GuardProgram {
    GuardProgram { program: PathBuf::from(env!("CARGO_BIN_EXE_taskd-vip-guard")), args: vec![] }
}

/// The simulated daemon: registers the addresses with the guard for the given time, adds them, and prints the guard's PID and the
/// deadline.
#[test]
#[ignore = "the daemon's part, which the other tests start"]
fn the_daemon() {
    let Ok(held_ms) = std::env::var(PART) else { return };
    let held = Duration::from_millis(held_ms.parse().unwrap());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    runtime.block_on(async {
        // Simulates a descriptor that a library did not mark as close-on-exec.
        let _lock = nix::unistd::dup(std::fs::File::open("/").unwrap()).unwrap();
        let guard = Guard::start(Some(program()), false, &StallDetector::default());
        let pid = up(&guard).await;
        let addresses: Vec<(u32, IpNet)> =
            ADDRESSES.map(|address| (link(), address.parse().unwrap())).to_vec();
        let kernel = Netlink::open().unwrap();
        let until = BootClock.now() + held;
        hold(&guard.handle(), "iscsi", addresses.clone(), until).await;
        for (link, address) in addresses {
            // Long enough that the kernel does not expire the address during the test.
            kernel.put(link, address, 1000).unwrap();
        }
        println!("\nheld {pid} {}", until.as_nanos());
        std::future::pending::<()>().await;
    });
}

async fn up(guard: &Guard) -> u32 {
    let mut status = guard.handle().status();
    let up = tokio::time::timeout(SOON, status.wait_for(|status| matches!(status, Status::Up { .. }))).await;
    match *up.expect("the guard starts").unwrap() {
        Status::Up { pid } => pid,
        _ => unreachable!(),
    }
}

/// Repeats `hold` until the guard acknowledges it, which may time out on a busy machine.
async fn hold(handle: &Handle, service: &str, addresses: Vec<(u32, IpNet)>, until: clock::Instant) {
    let service = service.parse().unwrap();
    harness::until("the guard knows", SOON, async || {
        handle.hold(&service, addresses.clone(), until).await.ok()
    })
    .await;
}

/// The simulated daemon, which is killed on drop.
struct Daemon {
    child: Child,
    guard: Pid,
    until: clock::Instant,
    errors: std::process::ChildStderr,
}

impl Daemon {
    fn start(held: Duration) -> Self {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "guard::the_daemon", "--ignored", "--nocapture"])
            .env(PART, held.as_millis().to_string())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let errors = child.stderr.take().unwrap();
        let said = lines.find_map(|line| line.strip_prefix("held ").map(str::to_owned));
        let Some(said) = said else {
            let _ = child.kill();
            panic!("the daemon's part failed: {}", child.wait().unwrap());
        };
        let (guard, until) = said.split_once(' ').unwrap();
        let guard = Pid::from_raw(guard.parse().unwrap());
        let until = clock::Instant::from_nanos(until.parse().unwrap());
        Self { child, guard, until, errors }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().cast_signed()), signal).unwrap();
    }

    /// Kills the daemon, and returns its stderr and that of its guard once both have exited.
    fn said(mut self) -> String {
        let _ = self.child.kill();
        let mut said = String::new();
        self.errors.read_to_string(&mut said).unwrap();
        said
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // A stopped guard would never exit.
        let _ = kill(self.guard, Signal::SIGCONT);
    }
}

/// Polls until the condition is true. Panics after `SOON`.
///
/// Returns the time for which it was certainly false, which excludes the delays of this thread.
fn wait(what: &str, mut until: impl FnMut() -> bool) -> Duration {
    let began = Instant::now();
    let mut false_for = Duration::ZERO;
    loop {
        let polled = began.elapsed();
        if until() {
            return false_for;
        }
        false_for = polled;
        assert!(began.elapsed() < SOON, "not within {SOON:?}: {what}");
        // The awaited process needs CPU time too.
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn gone(pid: Pid) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| stat.contains(") Z "))
}

#[test]
fn a_daemon_that_is_killed_leaves_no_address() {
    let Some(()) = namespace() else { return };
    let daemon = Daemon::start(Duration::from_secs(3600));
    assert_eq!((there(&ADDRESSES), there(&FOREIGN)), (2, 2));
    // A graceful stop of a service may send these signals to all of its processes.
    for signal in [Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP, Signal::SIGPIPE, Signal::SIGUSR1] {
        kill(daemon.guard, signal).unwrap();
    }
    assert_eq!(getsid(Some(daemon.guard)).unwrap(), daemon.guard, "it has a session of its own");
    let inherited = std::fs::read_dir(format!("/proc/{}/fd", daemon.guard)).unwrap().count();
    // Stdin, stdout, stderr, the duplicated socket, the timer and the netlink socket. Nothing is inherited from the daemon.
    assert_eq!(inherited, 6, "descriptors of the guard");
    let stopwatch = harness::Stopwatch::start();
    daemon.signal(Signal::SIGKILL);
    let took = wait("the addresses are gone", || there(&ADDRESSES) == 0);
    println!("kill -9 of the daemon: its addresses were gone after {took:?}");
    assert!(took < PROMISED + ROOM + stopwatch.lost(), "{took:?}");
    assert_eq!(there(&FOREIGN), 2, "nobody else's");
    let guard = daemon.guard;
    wait("the guard has ended", || gone(guard));
    let said = daemon.said();
    for address in ADDRESSES {
        let line =
            format!("vip-guard: removed {address} of service iscsi on interface {}: taskd exited", link());
        assert_eq!(said.lines().filter(|said| *said == line).count(), 1, "{said}");
    }
}

#[test]
fn a_daemon_that_is_paused_loses_its_addresses_when_its_lease_ends() {
    let Some(()) = namespace() else { return };
    let daemon = Daemon::start(Duration::from_secs(2));
    daemon.signal(Signal::SIGSTOP);
    assert_eq!(there(&ADDRESSES), 2, "not before");
    let begun = BootClock.now();
    let present_for = wait("the addresses are gone", || there(&ADDRESSES) == 0);
    let late = (begun + present_for).since(daemon.until);
    println!("SIGSTOP of the daemon: its addresses were gone {late:?} after its lease");
    assert!(BootClock.now() >= daemon.until && late < PROMISED + ROOM, "{late:?}");
    assert_eq!(there(&FOREIGN), 2, "nobody else's");
    assert!(!gone(daemon.guard), "it listens on");
    daemon.signal(Signal::SIGKILL);
    let guard = daemon.guard;
    wait("the guard has ended", || gone(guard));
    let said = daemon.said();
    assert_eq!(said.matches("taskd did not renew the lease").count(), 2, "{said}");
}

fn with_runtime(test: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

#[test]
fn a_clean_end_touches_nothing_and_what_is_still_held_then_goes() {
    let Some(()) = namespace() else { return };
    with_runtime(async {
        let service = "iscsi".parse().unwrap();
        for (forgotten, left) in [(true, 2), (false, 0)] {
            let kernel = Netlink::open().unwrap();
            let guard = Guard::start(Some(program()), false, &StallDetector::default());
            let pid = Pid::from_raw(up(&guard).await.cast_signed());
            let handle = guard.handle();
            let addresses: Vec<(u32, IpNet)> =
                ADDRESSES.map(|address| (link(), address.parse().unwrap())).to_vec();
            hold(&handle, "iscsi", addresses.clone(), BootClock.now() + SOON).await;
            for (link, address) in addresses {
                kernel.put(link, address, 1000).unwrap();
            }
            handle.extend(&service, BootClock.now() + SOON * 2);
            if forgotten {
                handle.forget(&service);
            }
            let began = Instant::now();
            guard.finish(SOON).await;
            println!("the guard was gone after {:?}", began.elapsed());
            assert!(!PathBuf::from(format!("/proc/{pid}")).exists(), "collected");
            assert_eq!((there(&ADDRESSES), there(&FOREIGN)), (left, 2));
        }
    });
}

#[test]
fn a_guard_that_is_killed_is_noticed_and_its_successor_knows_everything() {
    let Some(()) = namespace() else { return };
    with_runtime(async {
        let guard = Guard::start(Some(program()), false, &StallDetector::default());
        let first = up(&guard).await;
        let handle = guard.handle();
        let addresses: Vec<(u32, IpNet)> =
            ADDRESSES.map(|address| (link(), address.parse().unwrap())).to_vec();
        let kernel = Netlink::open().unwrap();
        hold(&handle, "iscsi", addresses.clone(), BootClock.now() + SOON).await;
        for (link, address) in addresses {
            kernel.put(link, address, 1000).unwrap();
        }
        let mut status = handle.status();
        status.mark_unchanged();
        kill(Pid::from_raw(first.cast_signed()), Signal::SIGKILL).unwrap();
        let why =
            tokio::time::timeout(SOON, status.wait_for(|status| matches!(status, Status::Down(_)))).await;
        assert_eq!(
            *why.unwrap().unwrap(),
            Status::Down("the process terminated with signal: 9 (SIGKILL)".to_owned())
        );
        let second = up(&guard).await;
        assert_ne!(first, second);
        // The acknowledgment for another service also covers the addresses that were held before.
        hold(&handle, "other", vec![], BootClock.now() + SOON).await;
        // A stopped guard does not acknowledge in time, and the caller continues.
        kill(Pid::from_raw(second.cast_signed()), Signal::SIGSTOP).unwrap();
        let refused =
            handle.hold(&"other".parse().unwrap(), vec![], BootClock.now() + SOON).await.unwrap_err();
        assert!(refused.to_string().contains("did not respond within 50 ms"), "{refused}");
        kill(Pid::from_raw(second.cast_signed()), Signal::SIGCONT).unwrap();
        assert_eq!((there(&ADDRESSES), there(&FOREIGN)), (2, 2));
        drop(guard);
        tokio::task::yield_now().await;
        wait("the second one removes what the first one was told", || there(&ADDRESSES) == 0);
        assert_eq!(there(&FOREIGN), 2);
    });
}

#[test]
fn a_dry_run_says_what_it_would_do_and_removes_nothing() {
    let Some(()) = namespace() else { return };
    let (mut ours, theirs) = UnixStream::pair().unwrap();
    let mut guard = Command::new(program().program)
        .arg("--dry-run")
        .stdin(OwnedFd::from(theirs))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (link, service) = (link(), "iscsi");
    let order = format!(
        r#"{{"hold":{{"seq":1,"holds":[{{"service":"{service}","until_ns":1,"addresses":[[{link},"{}"]]}}]}}}}"#,
        FOREIGN[0]
    );
    writeln!(ours, "{order}").unwrap();
    let answers: Vec<String> = BufReader::new(&ours).lines().take(2).map(Result::unwrap).collect();
    assert_eq!(answers, [r#"{"ack":0}"#, r#"{"ack":1}"#]);
    drop(ours);
    assert!(guard.wait().unwrap().success());
    let mut said = String::new();
    guard.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    let expected = format!(
        "vip-guard: dry run: would remove {} of service iscsi on interface {link}: taskd did not \
         renew the lease\n",
        FOREIGN[0]
    );
    assert_eq!((said, there(&FOREIGN)), (expected, 2));
}

/// Runs `script` as a hook of `service`. The daemon's side never stops it, as if the daemon hung.
async fn run_hook(guard: &Handle, service: &str, script: &str) -> Result<(), String> {
    let argv = ["sh", "-c", script].map(str::to_owned);
    let limits = Limits { timeout: SOON, guard, service: &service.parse().unwrap() };
    let result = run_until(None, &argv, &[], &[], limits, Box::pin(std::future::pending())).await;
    result.unwrap().map_err(|error| error.to_string())
}

#[tokio::test]
async fn a_running_hook_is_killed_when_the_lease_ends() {
    let guard = Guard::start(Some(program()), true, &StallDetector::default());
    let handle = guard.handle();
    let dir = tempfile::tempdir().unwrap();
    let later = BootClock.now() + Duration::from_secs(3_600);
    let addresses = vec![(1, "192.0.2.1/32".parse().unwrap())];
    for service in ["finished", "running"] {
        hold(&handle, service, addresses.clone(), later).await;
    }
    let pid_file = dir.path().join("pid");
    run_hook(&handle, "finished", &format!("sleep 60 & echo $! >{}", pid_file.display())).await.unwrap();
    let started = Pid::from_raw(std::fs::read_to_string(pid_file).unwrap().trim().parse().unwrap());
    let expire = async {
        // A new list of addresses must not make the guard forget the hook.
        hold(&handle, "finished", addresses.clone(), BootClock.now()).await;
        hold(&handle, "running", addresses.clone(), BootClock.now()).await;
    };
    let (result, ()) = tokio::join!(biased; run_hook(&handle, "running", "exec sleep 1000"), expire);
    assert_eq!(result.unwrap_err(), "terminated with signal: 9 (SIGKILL)");
    assert!(!gone(started), "a process that a successful hook has started must stay");
    kill(started, Signal::SIGKILL).unwrap();
    guard.finish(SOON).await;
}
