//! Shared helpers for tests against a coordination service.

use std::time::Duration;

use clock::BootClock;
use coord::{
    ClientRuntime, Fence, Layout, Link, LinkState, Mode, Op, Options, ReadBack, Session, Undo, Write,
};
use harness::{promptly, until};

/// The session timeout of the tests: four ticks of the harness's servers.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) const SOON: Duration = Duration::from_secs(10);

pub(crate) fn options(hosts: impl Into<String>) -> Options {
    Options {
        session_timeout: TIMEOUT,
        tick: Duration::from_millis(500),
        margin: Duration::from_millis(600),
        call_deadline: Duration::from_millis(700),
        ..Options::new(hosts, "/test/taskd")
    }
}

pub(crate) fn layout() -> Layout {
    Layout::new("/test/taskd")
}

/// Opens a session whose calls outlast the delays of a busy machine, and creates the layout's base nodes.
pub(crate) async fn session(hosts: impl Into<String>) -> Session {
    session_with(Options { call_deadline: SOON, ..options(hosts) }).await
}

/// Opens a session and creates the base nodes of the layout.
pub(crate) async fn session_with(options: Options) -> Session {
    let runtime = ClientRuntime::start().expect("threads can be started");
    let session =
        Session::connect(&options, runtime, BootClock::shared()).await.expect("a session can be opened");
    skeleton(&session.link()).await;
    session
}

/// Creates the base nodes. Retries, because a busy disk may exceed the call deadline of these tests.
pub(crate) async fn skeleton(link: &Link) {
    until("the skeleton is there", SOON * 3, async || layout().ensure(link).await.ok()).await;
}

/// Checks that the client's thread exits within a second, instead of continuing to connect.
pub(crate) async fn assert_no_thread(runtime: &ClientRuntime) {
    let exited = promptly("the exit of the client's thread", Duration::from_secs(1), runtime.shutdown(SOON));
    assert!(exited.await, "the client's thread is still running");
}

pub(crate) fn create(path: &str, mode: Mode) -> Op {
    Op::Create { path: path.to_owned(), data: Vec::new(), mode }
}

/// Returns a write that creates one ephemeral node.
pub(crate) fn ephemeral(path: &str) -> Write {
    Write {
        ops: vec![create(path, Mode::Ephemeral)],
        read_back: ReadBack::OwnEphemeral { path: path.to_owned() },
        undo: Undo::DeleteOwn,
    }
}

pub(crate) async fn reached(link: &Link, what: &str, reached: impl Fn(LinkState) -> bool) -> LinkState {
    let mut state = link.state();
    let found = tokio::time::timeout(SOON, state.wait_for(|state| reached(*state))).await;
    *found
        .unwrap_or_else(|_| panic!("the link is not {what} but {:?}", link.state().borrow()))
        .expect("the link is there")
}

pub(crate) async fn present(link: &Link, path: &str) {
    until(&format!("{path} exists"), SOON, async || {
        link.exists(path).await.expect("it can be looked at").map(|_| ())
    })
    .await;
}

pub(crate) async fn absent(link: &Link, path: &str) {
    until(&format!("{path} is gone"), SOON, async || {
        link.exists(path).await.expect("it can be looked at").is_none().then_some(())
    })
    .await;
}

/// Starts a new term and returns its fence.
pub(crate) async fn elect(link: &Link) -> Fence {
    let epoch_path = layout().epoch();
    let version =
        link.get(&epoch_path).await.expect("it can be read").expect("the skeleton is there").stat.version;
    let data = format!("for the term after {version}").into_bytes();
    let set = Op::Set { path: epoch_path.clone(), data: data.clone(), version: Some(version) };
    let read_back = ReadBack::Data { path: epoch_path.clone(), data };
    // The timeout is generous because a busy disk may be slow, and the duration is not under test.
    link.write(Write { ops: vec![set], read_back, undo: Undo::Keep }, SOON * 3)
        .await
        .expect("nobody else writes it");
    Fence { epoch_path, version: version + 1 }
}
