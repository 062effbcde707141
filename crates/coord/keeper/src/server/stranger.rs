//! Sends arbitrary bytes over an in-memory connection to a server without a disk. Used by the fuzz target in `tests/fuzz` and by
//! the tests below.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use bytes::{Bytes, BytesMut};
use clock::{ManualClock, SharedClock};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Notify;

use super::Options;
use super::admin_commands::AdminCommand;
use super::connection::Connection;
use super::connections::{self, Connections};
use crate::core::Core;
use crate::state::State;
use crate::wire::{ConnectRequest, ConnectResponse, ReplyHeader, connect_request_frame, take_frame};

/// Upper bound on a response, in bytes. The longest ones list children or the results of a multi, which the input has to create.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Runs one input. Its first byte selects the meaning of the rest: the client's whole byte stream (0), its first frame (1), or,
/// after a valid connect request, the next frame (2) or the remaining stream (3). If the highest bit is set, the bytes arrive in
/// small pieces.
///
/// # Panics
/// If the server panics, keeps the connection open after the client has closed it, or sends anything other than frames or the
/// response to a four-letter word.
pub fn check(input: &[u8]) {
    let Some((form, bytes)) = input.split_first() else { return };
    let frame =
        |bytes: &[u8]| [&u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes()[..], bytes].concat();
    let connect = connect_request_frame(&ConnectRequest { timeout_ms: 5_000, ..ConnectRequest::default() });
    let sent = match form % 4 {
        0 => bytes.to_vec(),
        1 => frame(bytes),
        2 => [&connect[..], &frame(bytes)].concat(),
        _ => [&connect[..], bytes].concat(),
    };
    let received = converse(&sent, if form & 0x80 == 0 { 1 << 16 } else { 7 });
    let is_command = sent.first_chunk().is_some_and(|first| AdminCommand::parse(*first).is_some());
    if is_command {
        assert!(std::str::from_utf8(&received).is_ok_and(|text| !text.is_empty()), "{received:?}");
    } else {
        assert_valid_frames(&received);
    }
}

/// Checks that `received` consists of valid frames. The last may be truncated, because the server does not flush after a protocol
/// violation.
fn assert_valid_frames(received: &[u8]) {
    let mut rest = BytesMut::from(received);
    let mut next =
        || -> Option<Bytes> { take_frame(&mut rest, RESPONSE_BYTES_MAX).expect("a possible length") };
    if let Some(greeting) = next() {
        ConnectResponse::decode(&greeting).expect("the first frame answers the connect request");
    }
    while let Some(response) = next() {
        ReplyHeader::split(&response).expect("a reply or an event");
    }
}

/// Sends `sent`, closes the connection once the server is idle, and returns the bytes that the server sent.
fn converse(sent: &[u8], pipe_bytes: usize) -> Vec<u8> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 2181));
    let options = Options::new("/dev/null", address);
    let clock: SharedClock = Arc::new(ManualClock::default());
    let core = Core::new(options.core.clone(), State::new(), [3; 32], connections::now(&*clock));
    let commit = Rc::new(Notify::new());
    let connections = Connections::new(core, options, address, Arc::default(), clock, Rc::clone(&commit));
    let connections = Rc::new(RefCell::new(connections));
    let conn = connections.borrow_mut().open(address).expect("room for one connection");

    let (client, server) = tokio::io::duplex(pipe_bytes);
    let serving = Connection::new(conn, server, Rc::clone(&connections)).serve();
    let syncing = async {
        loop {
            commit.notified().await;
            let written = connections.borrow_mut().commit();
            if let Some((txns, _)) = written {
                connections.borrow_mut().synced(1, txns, false);
            }
        }
    };
    let leaves = Cell::new(false);
    let mut received = Vec::new();
    let talking = async {
        let (mut ear, mut mouth) = tokio::io::split(client);
        let send = async {
            // An error means that the server has closed the connection.
            if mouth.write_all(sent).await.is_ok() {
                poll_fn(|_| if leaves.get() { Poll::Ready(()) } else { Poll::Pending }).await;
                let _ = mouth.shutdown().await;
            }
        };
        let (read_result, ()) = tokio::join!(ear.read_to_end(&mut received), send);
        read_result.expect("an end without an error");
    };
    let server = async {
        tokio::select! {
            biased;
            () = serving => {}
            () = syncing => {}
        }
    };
    {
        let mut conversation = pin!(async { tokio::join!(server, talking) });
        if run(conversation.as_mut()).is_pending() {
            leaves.set(true);
            assert!(
                run(conversation.as_mut()).is_ready(),
                "the server keeps a connection that its client has closed"
            );
        }
    }
    assert_eq!(connections.borrow().count(), 0);
    assert_eq!(connections.borrow().core.connection_count(), 0);
    received
}

/// Polls a future until it completes or is pending without a wakeup.
fn run<F: Future>(mut future: Pin<&mut F>) -> Poll<F::Output> {
    #[derive(Default)]
    struct Woken(AtomicBool);
    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    loop {
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        if polled.is_ready() || !woken.0.swap(false, Ordering::Relaxed) {
            return polled;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::wire::{Acl, Create, MultiOp, Request, request_frame};

    fn corpus() -> &'static Path {
        Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fuzz/corpus/stranger"))
    }

    /// Returns named inputs that resemble the traffic of real clients.
    fn conversations() -> Vec<(&'static str, Vec<u8>)> {
        let create = Create { path: "/a".to_owned(), data: Some("1".into()), acl: Acl::open(), flags: 0 };
        let requests = [
            Request::Create(create.clone()),
            Request::GetData { path: "/a".to_owned(), watch: true },
            Request::Multi(vec![
                MultiOp::Create(Create { flags: 3, ..create }),
                MultiOp::Check { path: "/a".to_owned(), version: 0 },
            ]),
            Request::SetData { path: "/a".to_owned(), data: None, version: -1 },
            Request::GetChildren2 { path: "/".to_owned(), watch: false },
            Request::Auth { kind: 0, scheme: "digest".to_owned(), auth: Some("user:secret".into()) },
            Request::Ping,
            Request::CloseSession,
        ];
        let frames = requests.iter().zip(1..).map(|(request, xid)| request_frame(xid, request));
        let session = [&[3][..], &frames.collect::<Vec<_>>().concat()].concat();
        let words = [
            "ruok", "srvr", "stat", "mntr", "conf", "isro", "envi", "cons", "dump", "dirs", "wchs", "crst",
            "hash",
        ];
        let words = words.map(|word| (word, [&[0][..], word.as_bytes()].concat()));
        [("session", session)].into_iter().chain(words).collect()
    }

    /// With `FUZZ_SEEDS` set, also writes the inputs to the fuzz corpus.
    #[test]
    fn clients_are_answered() {
        let conversations = conversations();
        for (name, input) in &conversations {
            check(input);
            if std::env::var_os("FUZZ_SEEDS").is_some() {
                fs::write(corpus().join(name), input).unwrap();
            }
        }
        let connect =
            connect_request_frame(&ConnectRequest { timeout_ms: 5_000, ..ConnectRequest::default() });
        let (_, session) = &conversations[0];
        for pipe_bytes in [7, 1 << 16] {
            let mut heard =
                BytesMut::from(&converse(&[&connect[..], &session[1..]].concat(), pipe_bytes)[..]);
            let answers = std::iter::from_fn(|| take_frame(&mut heard, RESPONSE_BYTES_MAX).unwrap()).skip(1);
            let errors: Vec<_> = answers
                .map(|answer| ReplyHeader::split(&answer).unwrap().0)
                .map(|reply| (reply.xid, reply.err))
                .collect();
            let all_well = [(1, 0), (2, 0), (3, 0), (-1, 0), (4, 0), (5, 0), (6, 0), (-2, 0), (8, 0)];
            assert_eq!(errors, all_well, "-1 is the watch event, -2 the ping");
        }
    }

    #[test]
    fn strangers_are_answered_or_closed() {
        let mut tried = 0;
        for entry in fs::read_dir(corpus()).unwrap() {
            let path = entry.unwrap().path();
            eprintln!("{}", path.display());
            check(&fs::read(path).unwrap());
            tried += 1;
        }
        assert!(tried > 10, "{tried}");
    }
}
