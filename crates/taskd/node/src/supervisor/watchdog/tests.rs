use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc;

use clock::{BootClock, Clock, ManualClock, WallMs};
use failpoints::Failpoints;

use super::*;

#[derive(Debug)]
struct Tell(mpsc::Sender<Wedge>);

impl HangPolicy for Tell {
    fn abandon(&self, wedge: &Wedge) {
        self.0.send(wedge.clone()).expect("the test listens");
    }
}

const SOON: Duration = Duration::from_secs(20);

fn start(end: Duration) -> (Watchdog, StallDetectors, mpsc::Receiver<Wedge>) {
    let (tell, told) = mpsc::channel();
    let (clock, stalls) = (BootClock::shared(), StallDetectors::new(&Failpoints::none()));
    let limits = Limits { give_up: end / 4, end, work: end * 2 };
    let dog = Watchdog::start(clock, limits, stalls.clone(), Arc::new(Tell(tell))).unwrap();
    (dog, stalls, told)
}

fn flag() -> LeaseFlag {
    let clock = BootClock::shared();
    LeaseFlag::fixed_for_tests(clock.now() + Duration::from_secs(600), clock)
}

/// Polls a future that blocks its thread until the other end is dropped.
fn block(stalls: &StallDetectors) -> (mpsc::Sender<()>, JoinHandle<bool>) {
    let (release, released) = mpsc::channel::<()>();
    stalls.runner.phase("Running", BootClock::shared().now());
    let task = stalls.runner.watch("its loop", async move { released.recv().is_err() });
    let thread = std::thread::spawn(move || {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(task)
    });
    (release, thread)
}

#[test]
fn a_silent_loop_is_noticed_and_named() {
    let (dog, _, told) = start(Duration::from_millis(400));
    dog.handle().turned("booting the runner");
    let wedge = told.recv_timeout(SOON).unwrap();
    assert!(matches!(&wedge, Wedge::Loop { at, .. } if at == "booting the runner"), "{wedge}");
}

/// A manual clock that counts the watchdog's reads.
#[derive(Debug, Default)]
struct Counted {
    time: ManualClock,
    reads: AtomicU64,
}

impl Clock for Counted {
    fn now(&self) -> Instant {
        let is_watchdog = std::thread::current().name() == Some("taskd-watchdog");
        self.reads.fetch_add(u64::from(is_watchdog), Ordering::SeqCst);
        self.time.now()
    }

    fn wall(&self) -> WallMs {
        self.time.wall()
    }
}

#[test]
fn a_late_stop_is_noticed_at_its_deadline_although_the_loop_turns() {
    let (tell, told) = mpsc::channel();
    let clock = Arc::new(Counted::default());
    let limits = Limits { give_up: SOON, end: SOON, work: SOON };
    let stalls = StallDetectors::new(&Failpoints::none());
    let dog = Watchdog::start(clock.clone(), limits, stalls, Arc::new(Tell(tell))).unwrap();
    let handle = dog.handle();
    let within = Duration::from_millis(10);
    let deadline = within * STOP_BY / 100;
    let left = Duration::from_millis(1);
    handle.stopping(within);
    clock.time.advance(deadline - left);
    // The watchdog sleeps only for the time that is left. At its regular interval, this many checks would
    // take longer than `SOON`.
    let checks = SOON.div_duration_f64(CHECK_INTERVAL) as u64 + 10;
    let begun = std::time::Instant::now();
    while clock.reads.load(Ordering::SeqCst) < checks {
        assert!(begun.elapsed() < SOON, "the watchdog sleeps past the deadline");
        assert_eq!(told.recv_timeout(Duration::from_millis(5)).ok(), None);
    }
    handle.turned("draining the runner");
    clock.time.advance(left);
    let expected = Wedge::Stop { at: "draining the runner".to_owned(), took: deadline };
    assert_eq!(told.recv_timeout(SOON).unwrap(), expected);
}

#[test]
fn a_blocked_component_costs_the_lease_first_and_then_the_process_and_is_named() {
    let (dog, stalls, told) = start(Duration::from_secs(2));
    let (lease, later) = (flag(), flag());
    let handle = dog.handle();
    handle.guard(Some(lease.clone()));
    let (release, thread) = block(&stalls);
    let begun = std::time::Instant::now();
    while lease.holds() {
        assert!(begun.elapsed() < SOON);
        handle.turned("running");
        std::thread::sleep(Duration::from_millis(5));
    }
    // The lease of a term that begins during the hang is invalidated too.
    handle.guard(Some(later.clone()));
    assert!(told.try_recv().is_err() && !later.holds());
    let hang = handle.hang().unwrap().to_string();
    assert!(hang.starts_with("the runner is hung: its loop has blocked a thread for "), "{hang}");
    let wedge = loop {
        handle.turned("running");
        if let Ok(wedge) = told.recv_timeout(Duration::from_millis(5)) {
            break wedge;
        }
        assert!(begun.elapsed() < SOON);
    };
    let named = matches!(&wedge, Wedge::Component { component: "runner", phase: "Running", what: "its loop", blocked_for, .. } if *blocked_for >= Duration::from_secs(2));
    assert!(named, "{wedge:?}");
    drop(release);
    thread.join().unwrap();
}

#[test]
fn a_spinning_thread_is_hung() {
    let (dog, stalls, told) = start(Duration::from_millis(800));
    let (release, released) = mpsc::channel::<()>();
    let task = stalls.runner.watch("its loop", async move {
        while released.try_recv() == Err(mpsc::TryRecvError::Empty) {
            std::hint::spin_loop();
        }
    });
    let thread = std::thread::spawn(move || futures::FutureExt::now_or_never(task));
    let begun = std::time::Instant::now();
    let wedge = loop {
        dog.handle().turned("running");
        if let Ok(wedge) = told.recv_timeout(Duration::from_millis(5)) {
            break wedge;
        }
        assert!(begun.elapsed() < SOON);
    };
    assert!(matches!(wedge, Wedge::Component { component: "runner", .. }), "{wedge}");
    drop(release);
    thread.join().unwrap();
}

/// Starts a loop that reports progress in a single poll, until the other end is dropped. It begins after a
/// timer, so that it occupies the worker that was waiting for timers.
fn work(stalls: &StallDetectors) -> (mpsc::Sender<()>, lifecycle::OwnerLoop<()>) {
    let (release, released) = mpsc::channel::<()>();
    let progress = LongPoll::loop_progress(&stalls.dispatcher);
    let run = async move {
        tokio::time::sleep(Duration::from_millis(20)).await;
        while released.recv_timeout(Duration::from_millis(1)) == Err(mpsc::RecvTimeoutError::Timeout) {
            progress.step();
        }
    };
    (release, lifecycle::OwnerLoop::start(stalls.dispatcher.clone(), BootClock::shared(), run))
}

#[test]
fn a_working_loop_is_hung_only_after_the_limit_for_work() {
    // With one worker, the supervisor's loop is queued behind the working one.
    for workers in [1, 2] {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(workers)
            .enable_time()
            .build()
            .unwrap();
        let _entered = runtime.enter();
        let (dog, stalls, told) = start(Duration::from_secs(3));
        let (handle, turns) = (dog.handle(), Arc::new(AtomicU64::new(0)));
        let (supervisor, turned) = (handle.clone(), Arc::clone(&turns));
        let mut tasks = tokio::task::JoinSet::new();
        tasks.spawn(async move {
            loop {
                supervisor.turned("running");
                turned.fetch_add(1, Ordering::SeqCst);
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        });
        let begun = std::time::Instant::now();
        let (release, _loop) = work(&stalls);
        while handle.hang().is_none() {
            assert!(begun.elapsed() < SOON * 3);
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(begun.elapsed() >= Duration::from_secs(6), "{workers}: {:?}", handle.hang());
        assert!(workers == 1 || turns.load(Ordering::SeqCst) > 5, "the idle worker did not run the timers");
        let wedge = told.recv_timeout(SOON * 3).unwrap();
        assert!(matches!(wedge, Wedge::Component { component: "dispatcher", .. }), "{wedge}");
        drop(release);
    }
}

#[test]
fn a_working_loop_does_not_hide_a_blocked_component() {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_time().build().unwrap();
    let _entered = runtime.enter();
    let (dog, stalls, told) = start(Duration::from_secs(2));
    let (_working, (release, thread)) = (work(&stalls), block(&stalls));
    let begun = std::time::Instant::now();
    let wedge = loop {
        dog.handle().turned("running");
        if let Ok(wedge) = told.recv_timeout(Duration::from_millis(5)) {
            break wedge;
        }
        assert!(begun.elapsed() < SOON);
    };
    assert!(matches!(wedge, Wedge::Component { component: "runner", .. }), "{wedge}");
    drop(release);
    thread.join().unwrap();
}

#[test]
fn what_comes_back_in_time_is_forgiven() {
    let (dog, stalls, told) = start(Duration::from_secs(8));
    let handle = dog.handle();
    let (release, thread) = block(&stalls);
    let begun = std::time::Instant::now();
    let mut release = Some(release);
    let mut seen = false;
    while !seen || handle.hang().is_some() {
        if handle.hang().is_some() {
            seen = true;
            release.take();
        }
        handle.turned("running");
        assert!(begun.elapsed() < SOON && told.try_recv().is_err());
        std::thread::sleep(Duration::from_millis(5));
    }
    thread.join().unwrap();
}

/// A clock that jumps by an hour before each of two consecutive reads by the watchdog, wherever its thread is at that point.
#[derive(Debug, Default)]
struct Leaps(AtomicU64);

impl Clock for Leaps {
    fn now(&self) -> Instant {
        let mine = std::thread::current().name() == Some("taskd-watchdog");
        let looks = self.0.fetch_add(u64::from(mine), Ordering::SeqCst);
        BootClock.now() + Duration::from_secs(3_600) * looks.saturating_sub(4).min(2) as u32
    }

    fn wall(&self) -> WallMs {
        BootClock.wall()
    }
}

#[test]
fn a_pause_counts_for_nobody_wherever_it_finds_the_watchdog() {
    let (tell, told) = mpsc::channel();
    let clock = Arc::new(Leaps::default());
    let limits = Limits { give_up: SOON, end: SOON, work: SOON };
    let stalls = StallDetectors::new(&Failpoints::none());
    let dog = Watchdog::start(clock.clone(), limits, stalls, Arc::new(Tell(tell))).unwrap();
    let handle = dog.handle();
    handle.stopping(Duration::from_secs(600));
    while clock.0.load(Ordering::SeqCst) < 12 {
        handle.turned("stopping");
        assert_eq!(told.recv_timeout(Duration::from_millis(5)).ok(), None);
    }
    drop(dog);
}

#[test]
fn a_last_rung_that_lets_the_node_go_on_is_told_once_and_what_comes_back_then_is_forgiven() {
    let (dog, stalls, told) = start(Duration::from_millis(800));
    let handle = dog.handle();
    let (release, thread) = block(&stalls);
    let begun = std::time::Instant::now();
    while told.try_recv().is_err() {
        handle.turned("running");
        assert!(begun.elapsed() < SOON);
        std::thread::sleep(Duration::from_millis(5));
    }
    assert!(handle.hang().is_some(), "leadership stays given up while it lasts");
    drop(release);
    while handle.hang().is_some() {
        handle.turned("running");
        assert!(begun.elapsed() < SOON && told.try_recv().is_err());
        std::thread::sleep(Duration::from_millis(5));
    }
    thread.join().unwrap();
}

/// A clock that counts the watchdog's reads, and advances by an extra check interval on each, so that it runs twice as fast.
#[derive(Debug, Default)]
struct Fast(AtomicU64);

impl Clock for Fast {
    fn now(&self) -> Instant {
        let mine = std::thread::current().name() == Some("taskd-watchdog");
        let looks = self.0.fetch_add(u64::from(mine), Ordering::SeqCst);
        BootClock.now() + CHECK_INTERVAL * u32::try_from(looks).unwrap()
    }

    fn wall(&self) -> WallMs {
        BootClock.wall()
    }
}

/// Counts the calls to `alive` and `abandon`.
#[derive(Debug, Default)]
struct Count {
    alive: AtomicU64,
    hangs: AtomicU64,
}

impl HangPolicy for Count {
    fn abandon(&self, _: &Wedge) {
        self.hangs.fetch_add(1, Ordering::SeqCst);
    }

    fn alive(&self) {
        self.alive.fetch_add(1, Ordering::SeqCst);
    }
}

#[test]
fn a_node_that_hangs_gives_no_sign_of_life() {
    let (clock, policy) = (Arc::new(Fast::default()), Arc::new(Count::default()));
    let limits = Limits { give_up: Duration::from_millis(500), end: Duration::from_secs(2), work: SOON };
    let stalls = StallDetectors::new(&Failpoints::none());
    let dog = Watchdog::start(clock.clone(), limits, stalls, policy.clone()).unwrap();
    let begun = std::time::Instant::now();
    let wait = |done: &dyn Fn() -> bool| {
        while !done() {
            assert!(begun.elapsed() < SOON);
            std::thread::sleep(Duration::from_millis(5));
        }
    };
    wait(&|| {
        dog.handle().turned("running");
        policy.alive.load(Ordering::SeqCst) > 2
    });
    assert_eq!(policy.hangs.load(Ordering::SeqCst), 0);
    wait(&|| policy.hangs.load(Ordering::SeqCst) == 1);
    let (alive, looks) = (policy.alive.load(Ordering::SeqCst), clock.0.load(Ordering::SeqCst));
    // Wait for several times the interval between calls to `alive`.
    wait(&|| clock.0.load(Ordering::SeqCst) > looks + 20);
    assert_eq!(policy.alive.load(Ordering::SeqCst), alive);
}

#[test]
fn an_ended_node_is_not_watched() {
    let (dog, _, told) = start(Duration::from_millis(400));
    drop(dog);
    assert!(told.try_recv().is_err());
}
