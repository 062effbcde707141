//! Detects two simultaneous leaders by asking each node on its loopback address, which no partition affects.
//!
//! A production build records no history, so this relies on the gauges `taskd_leader` and `taskd_epoch`. The rule needs no clock:
//! once a node has responded that it leads, no later request may find a valid lease of an earlier epoch.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use harness::{Interrupt, lock};

use crate::installed::HTTP_PORT;
use crate::installed::journal::Journal;

const INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a request. It exceeds every pause, so that a request is waiting when a paused leader resumes.
const WITHIN: Duration = Duration::from_secs(20);

/// The terms that the nodes have reported.
#[derive(Debug, Default)]
pub(super) struct Leaders(Mutex<Terms>);

#[derive(Debug, Default)]
struct Terms {
    /// The index of the leader of each epoch.
    nodes: BTreeMap<u64, usize>,
    /// The number of responses that claimed leadership.
    claims: usize,
    current: Option<usize>,
}

impl Leaders {
    /// Polls one node until `stop` is set. The calling thread must be in the node's network namespace.
    pub(super) fn watch(&self, node: usize, journal: &Journal, stop: &Interrupt) {
        while stop.sleep(INTERVAL).is_ok() {
            let known = self.newest();
            let metrics = metrics(WITHIN);
            let epoch =
                figure(&metrics, "taskd_epoch").filter(|_| figure(&metrics, "taskd_leader") == Some(1.0));
            if let Some(violation) = self.record(node, epoch.map(|epoch| epoch as u64), known) {
                journal.violation(violation);
            }
        }
    }

    fn newest(&self) -> u64 {
        lock(&self.0).nodes.last_key_value().map_or(0, |(epoch, _)| *epoch)
    }

    /// Records the epoch in which a node claims to lead, if any. `known` was the newest epoch before the request was sent.
    fn record(&self, node: usize, epoch: Option<u64>, known: u64) -> Option<String> {
        let mut terms = lock(&self.0);
        let Some(epoch) = epoch else {
            terms.current.take_if(|current| *current == node);
            return None;
        };
        (terms.claims, terms.current) = (terms.claims + 1, Some(node));
        let first = *terms.nodes.entry(epoch).or_insert(node);
        let (name, other) = (node + 1, first + 1);
        if first != node {
            return Some(format!("TwoLeaders: n{other} and n{name} both led in epoch {epoch}"));
        }
        (epoch < known)
            .then(|| format!("TwoLeaders: n{name} still led in epoch {epoch} after epoch {known} had begun"))
    }

    /// Returns the index of the node whose latest response claimed leadership.
    pub(super) fn current(&self) -> Option<usize> {
        lock(&self.0).current
    }

    pub(super) fn terms(&self) -> usize {
        lock(&self.0).nodes.len()
    }

    pub(super) fn claims(&self) -> usize {
        lock(&self.0).claims
    }
}

/// Returns the metrics of the node in the calling thread's network namespace, or nothing if it does not respond.
pub(super) fn metrics(within: Duration) -> String {
    let request =
        format!("GET /metrics HTTP/1.1\r\nHost: localhost:{HTTP_PORT}\r\nConnection: close\r\n\r\n");
    exchange((Ipv4Addr::LOCALHOST, HTTP_PORT).into(), &request, within).unwrap_or_default()
}

/// Sends a request, and reads until the server closes the connection.
pub(super) fn exchange(server: SocketAddr, request: &str, within: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&server, within)?;
    stream.set_read_timeout(Some(within))?;
    stream.write_all(request.as_bytes())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// Returns the value in the line `NAME VALUE`.
pub(super) fn figure(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix([' ', '\t'])?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stale_or_shared_epoch_is_a_violation() {
        let leaders = Leaders::default();
        for (node, epoch, known, is_violation) in [
            (0, Some(1), 0, false),
            (1, Some(2), 1, false),
            // This request was sent before the second leader responded.
            (0, Some(1), 1, false),
            (0, None, 2, false),
            (0, Some(1), 2, true),
            (2, Some(2), 1, true),
        ] {
            assert_eq!(
                leaders.record(node, epoch, known).is_some(),
                is_violation,
                "{node} {epoch:?} {known}"
            );
        }
    }
}
