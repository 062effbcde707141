//! Scheduling of container deletion.

use super::*;

fn container(path: &str) -> Request {
    Request::CreateContainer(Create { path: path.to_owned(), data: None, acl: Acl::open(), flags: 4 })
}

/// Advances to the next deadline `times` times. Returns the times of the resulting transactions, in milliseconds since `server`
/// started.
fn made(server: &mut Server, times: usize) -> Vec<u64> {
    let began = Instant::from_nanos(7_000_000_123);
    let mut made = Vec::new();
    for _ in 0..times {
        let Some(deadline) = server.core.next_deadline() else { break };
        let before = server.core.state().last_zxid();
        let wait = deadline.since(server.now.monotonic).as_nanos().div_ceil(1_000_000) as u64;
        server.advance(wait);
        if server.core.state().last_zxid() > before {
            made.push(server.now.monotonic.since(began).as_millis() as u64);
        }
    }
    made
}

/// Returns a server with a client whose session does not expire during the test.
fn patient(settings: Settings) -> (Server, Client) {
    let forever = Some(Duration::from_secs(1_000_000));
    let mut server =
        Server::with(Settings { session_timeout_min: forever, session_timeout_max: forever, ..settings });
    let client = server.connect();
    (server, client)
}

#[test]
fn empty_containers_are_deleted_in_rounds_one_by_one() {
    let (mut server, client) = patient(Settings { containers_per_minute_max: 600, ..Settings::default() });
    for path in ["/a", "/b", "/c", "/kept"] {
        server.ask(client, &container(path)).unwrap();
        server.ask(client, &create(&format!("{path}/x"))).unwrap();
    }
    server.advance(150_000);
    for path in ["/a/x", "/b/x", "/c/x"] {
        server.ask(client, &delete(path)).unwrap();
    }
    server.ask(client, &exists("/b", true)).unwrap();
    server.ask(client, &children("/", true)).unwrap();
    // A container that has just lost its last child remains until the next round.
    server.advance(0);
    assert!(server.core.state().stat("/a").is_some());
    let made = made(&mut server, 4);
    assert_eq!(made, [180_000, 180_100, 180_200]);
    assert_eq!(server.told(client), ["NodeChildrenChanged /", "NodeDeleted /b"]);
    let left: Vec<_> =
        ["/a", "/b", "/c", "/kept"].map(|path| server.core.state().stat(path).is_some()).into();
    assert_eq!(left, [false, false, false, true]);
}

#[test]
fn unused_containers_stay_by_default() {
    let (mut server, client) = patient(Settings::default());
    server.ask(client, &container("/new")).unwrap();
    assert_eq!(made(&mut server, 10), []);

    let unused = Some(Duration::from_secs(90));
    let (mut server, client) = patient(Settings { container_unused_max: unused, ..Settings::default() });
    server.advance(40_000);
    server.ask(client, &container("/new")).unwrap();
    assert_eq!(made(&mut server, 4), [180_000], "140 s after it was made, and no round before");
}

#[test]
fn a_restart_still_deletes_empty_containers() {
    let (mut server, client) = patient(Settings::default());
    server.ask(client, &container("/a")).unwrap();
    server.tell(client, &[create_mode("/a/x", 1), Request::CloseSession]);
    let mut server = Server::over(Settings::default(), server.core.state().clone());
    assert_eq!(made(&mut server, 10), [60_000]);
    assert_eq!(server.core.next_deadline(), None, "nothing is left to do");
}
