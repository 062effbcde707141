//! When the route to an IP-literal endpoint is removed, the client's session task spins forever after its deadline. This crate
//! stops the task earlier, and passes it no literals. Runs in a separate network namespace, so it needs root.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use crate::common::assert_no_thread;
use clock::BootClock;
use coord::{ClientRuntime, Ended, LinkState, Options, Session};
use harness::{Keeper, Zoo, promptly, until};
use nix::sched::{CloneFlags, unshare};
use zookeeper_client as zk;

const TIMEOUT: Duration = Duration::from_secs(2);
const SOON: Duration = Duration::from_secs(10);

/// Moves this thread and its descendants into a new network namespace with only a loopback interface.
fn own_network() -> bool {
    let Some(_) = harness::program_or_skip("ip") else { return false };
    if !nix::unistd::Uid::effective().is_root() || unshare(CloneFlags::CLONE_NEWNET).is_err() {
        harness::skip("a network namespace needs root");
        return false;
    }
    ip(&["link", "set", "lo", "up"]);
    route("add");
    true
}

const SERVER: Ipv4Addr = Ipv4Addr::new(10, 99, 0, 1);

/// Adds or deletes the server's address. Without it, connections fail immediately with `ENETUNREACH`.
fn route(change: &str) {
    ip(&["address", change, &format!("{SERVER}/32"), "dev", "lo"]);
}

fn ip(args: &[&str]) {
    let done = Command::new("ip").args(args).status().expect("ip can be started");
    assert!(done.success(), "ip {args:?}");
}

/// Starts a keeper regardless of the environment, because only an in-process server shares this network namespace.
async fn keeper() -> Keeper {
    Keeper::start_with(Zoo::at(SERVER)).await
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

/// Seconds of processor time that the threads of this name have used.
fn busy(name: &str) -> f64 {
    let tasks = std::fs::read_dir("/proc/self/task").expect("/proc is there");
    let stats = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("stat")).ok());
    let mine = stats.filter(|stat| stat.contains(&format!("({name})")));
    let ticks = |stat: String| -> f64 {
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
        fields[11..13].iter().filter_map(|ticks| ticks.parse::<f64>().ok()).sum()
    };
    mine.map(ticks).sum::<f64>() / 100.0
}

#[test]
fn our_session_ends_and_so_does_its_thread() {
    if !own_network() {
        return;
    }
    runtime().block_on(async {
        let keeper = keeper().await;
        let runtime = ClientRuntime::start().unwrap();
        let options = Options {
            session_timeout: TIMEOUT,
            tick: Duration::from_millis(500),
            margin: Duration::from_millis(600),
            ..Options::new(keeper.hosts(), "/taskd")
        };
        let session = Session::connect(&options, runtime.clone(), BootClock::shared()).await.unwrap();
        let mut state = session.link().state();
        route("del");
        let over = state.wait_for(|state| state.ended().is_some());
        let over = promptly("the expiry", TIMEOUT * 2, tokio::time::timeout(SOON, over)).await;
        let over = *over.expect("the session is given up").unwrap();
        assert_eq!(over, LinkState::Ended(Ended::Expired));
        assert_no_thread(&runtime).await;
        session.close(SOON).await.unwrap();
        // Further attempts also fail, and leave no spinning thread.
        for _ in 0..2 {
            Session::connect(&options, runtime.clone(), BootClock::shared()).await.unwrap_err();
        }
        assert_no_thread(&runtime).await;
        route("add");
        let session = Session::connect(&options, runtime, BootClock::shared()).await.unwrap();
        session.close(SOON).await.unwrap();
    });
}

/// A raw client on a named thread, which exits when the session terminates.
struct Bare {
    client: zk::Client,
    thread: std::thread::JoinHandle<()>,
}

impl Bare {
    async fn connect(name: &str, hosts: String) -> Self {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            runtime().block_on(async {
                let connector = zk::Client::connector().with_session_timeout(TIMEOUT);
                let client = connector.connect(&hosts).await.expect("it connects");
                let mut state = client.state_watcher();
                assert!(sender.send(client).is_ok());
                while !state.peek_state().is_terminated() {
                    state.changed().await;
                }
            });
        });
        let client = tokio::time::timeout(SOON, receiver).await.expect("in time").expect("it connects");
        Self { client, thread: thread.expect("a thread can be started") }
    }

    async fn has_expired(&self) {
        until("it has ended", SOON, async || self.thread.is_finished().then_some(())).await;
        assert_eq!(self.client.state(), zk::SessionState::Expired);
    }
}

/// A canary: if this fails, the client's busy loop has been fixed.
#[test]
fn the_client_itself_spins_and_never_reports_expired() {
    if !own_network() {
        return;
    }
    runtime().block_on(async {
        let keeper = keeper().await;
        let bare = Bare::connect("spinner", keeper.hosts()).await;
        route("del");
        // An idle client uses only a few milliseconds.
        until("it spins", TIMEOUT * 15, async || (busy("spinner") > 0.7).then_some(())).await;
        assert_eq!(bare.client.state(), zk::SessionState::Disconnected, "and it does not report it");
        // Once the route is restored, the client detects the expiry.
        route("add");
        bare.has_expired().await;
    });
}

/// Nothing stops the client early here, as on a machine that is too busy to run the monitor's timer.
#[test]
fn a_client_that_is_given_no_literals_gives_up_by_itself() {
    if !own_network() {
        return;
    }
    runtime().block_on(async {
        let keeper = keeper().await;
        let bare =
            Bare::connect("patient", Options::new(keeper.hosts(), "/").connect_string().unwrap()).await;
        route("del");
        bare.has_expired().await;
        assert!(busy("patient") < 0.7, "it used {} s of processor time", busy("patient"));
    });
}
