//! Admission to a private server: only root and the server's own user may connect from this machine.
//!
//! User lookups run on blocking threads, so that a slow lookup delays neither the sessions nor other connections.

use std::io;
use std::net::SocketAddr;

use access::Opener;
use clock::{Instant, LogLimiter};
use tokio::task::{JoinError, JoinSet};
use tracing::{info, warn};

use super::LOG_PERIOD;
use super::net::Stream;

/// Upper bound on concurrent user lookups. At the bound, no further connection is accepted.
const LOOKUPS_MAX: usize = 16;

/// A function that looks up the user who opened the connection from an address.
type Question = fn(&Stream, SocketAddr) -> io::Result<Opener>;

/// Accepted connections of a private server that may not be served yet. Dropping it closes them.
#[derive(Debug)]
pub(super) struct Admission {
    own_user: Option<u32>,
    question: Question,
    lookups: JoinSet<Lookup>,
    rejection_log: LogLimiter,
    gone: LogLimiter,
}

/// A connection and the result of its user lookup.
#[derive(Debug)]
pub(super) struct Lookup {
    stream: Stream,
    peer: SocketAddr,
    opener: io::Result<Opener>,
}

impl Admission {
    /// Returns an admission for root and, if it is known, the server's own user.
    pub(super) fn new(own_user: Option<u32>, question: Question) -> Self {
        Self {
            own_user,
            question,
            lookups: JoinSet::new(),
            rejection_log: LogLimiter::new(LOG_PERIOD),
            gone: LogLimiter::new(LOG_PERIOD),
        }
    }

    /// Returns whether another connection may be accepted.
    pub(super) fn has_room(&self) -> bool {
        self.lookups.len() < LOOKUPS_MAX
    }

    /// Starts the user lookup for a connection.
    pub(super) fn start_lookup(&mut self, stream: Stream, peer: SocketAddr) {
        let question = self.question;
        self.lookups.spawn_blocking(move || {
            let opener = question(&stream, peer);
            Lookup { stream, peer, opener }
        });
    }

    /// Waits for the next lookup to finish; `None` if none is pending. An error means that the lookup panicked.
    ///
    /// # Cancel safety
    /// Cancel safe: no connection is lost.
    pub(super) async fn finished_lookup(&mut self) -> Option<Result<Lookup, JoinError>> {
        self.lookups.join_next().await
    }

    /// Returns the connection if it may be served. Otherwise closes and logs it.
    pub(super) fn admit(&mut self, lookup: Lookup, now: Instant) -> Option<(Stream, SocketAddr)> {
        let Lookup { stream, peer, opener } = lookup;
        match opener {
            Ok(Opener::User(user)) if user == 0 || Some(user) == self.own_user => Some((stream, peer)),
            // Reachable only if the operator trusts the network; see `Options::private`.
            Ok(Opener::Elsewhere) => Some((stream, peer)),
            Ok(Opener::User(user)) => {
                if let Some(suppressed) = self.rejection_log.due(now) {
                    warn!(user, %peer, suppressed, "rejected a connection: only root and the keeper's user may connect");
                }
                None
            }
            // This includes probes that only check whether the port is open.
            Ok(Opener::Unknown) => {
                if let Some(suppressed) = self.gone.due(now) {
                    info!(%peer, suppressed, "rejected a connection: it was closed before its user could be identified, or the kernel lacks the tcp_diag module");
                }
                None
            }
            Err(error) => {
                if let Some(suppressed) = self.rejection_log.due(now) {
                    warn!(%error, %peer, suppressed, "rejected a connection: cannot identify the connecting user");
                }
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use access::OVERFLOW_USER;
    use clock::BootClock;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    async fn stream() -> Stream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        TcpStream::connect(listener.local_addr().unwrap()).await.unwrap()
    }

    fn peer(port: u16) -> SocketAddr {
        SocketAddr::from(([127, 0, 0, 1], port))
    }

    #[tokio::test]
    async fn root_and_the_own_user_are_admitted() {
        let now = BootClock::shared().now();
        for (own_user, opener, admitted) in [
            (Some(7), Ok(Opener::User(0)), true),
            (Some(7), Ok(Opener::User(7)), true),
            (Some(7), Ok(Opener::User(8)), false),
            (Some(0), Ok(Opener::User(OVERFLOW_USER)), false),
            (None, Ok(Opener::User(OVERFLOW_USER)), false),
            (None, Ok(Opener::User(0)), true),
            (Some(7), Ok(Opener::Elsewhere), true),
            (Some(7), Ok(Opener::Unknown), false),
            (Some(7), Err(io::Error::other("no answer")), false),
        ] {
            let mut admission = Admission::new(own_user, |_, _| Ok(Opener::Unknown));
            let case = format!("{own_user:?} {opener:?}");
            let answered = Lookup { stream: stream().await, peer: peer(1), opener };
            assert_eq!(admission.admit(answered, now).is_some(), admitted, "{case}");
        }
    }

    #[tokio::test]
    async fn a_slow_answer_delays_no_other_connection() {
        const SLOW: u16 = 1;
        let mut admission = Admission::new(None, |_, peer| {
            if peer.port() == SLOW {
                thread::sleep(Duration::from_millis(500));
            }
            Ok(Opener::User(0))
        });
        for port in [SLOW, 2, 3] {
            admission.start_lookup(stream().await, peer(port));
        }
        let mut order = Vec::new();
        while let Some(answered) = admission.finished_lookup().await {
            order.push(answered.unwrap().peer.port());
        }
        assert_eq!((order.len(), order.last()), (3, Some(&SLOW)), "{order:?}");

        for _ in 0..LOOKUPS_MAX {
            assert!(admission.has_room());
            admission.start_lookup(stream().await, peer(2));
        }
        assert!(!admission.has_room());
    }
}
