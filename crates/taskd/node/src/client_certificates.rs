//! Tracks the certificates that clients present, so that their expiry can be announced.

use std::collections::BTreeMap;
use std::sync::Arc;

use lifecycle::Mutex;
use proto::notify::EXPIRY_WARNING_MS;

/// The time for which a certificate counts as in use after a connection with it, in milliseconds.
const IN_USE_MS: u64 = 25 * 3_600_000;

/// Upper bound on the tracked certificates. Those that expire last are dropped.
const TRACKED_MAX: usize = 1_024;

/// Upper bound on the clients in a status.
const REPORTED_MAX: usize = 32;

/// A guard that marks a certificate as in use while its connection is open.
#[derive(Clone, Debug, Default)]
pub(crate) struct InUse(Arc<()>);

#[derive(Debug, Default)]
struct Usage {
    connections: InUse,
    /// The time until which the certificate is reported without a connection, in Unix milliseconds.
    until_ms: u64,
}

impl Usage {
    fn is_current(&self, now_ms: u64) -> bool {
        Arc::strong_count(&self.connections.0) > 1 || now_ms < self.until_ms
    }
}

/// The certificates in use, by expiry and name. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCertificates(Arc<Mutex<BTreeMap<(u64, String), Usage>>>);

impl ClientCertificates {
    /// Records a connection. It supersedes the client's older certificates, unless they are still connected.
    pub(crate) fn observe(&self, name: &str, expires_ms: u64, now_ms: u64) -> InUse {
        let mut all = self.0.lock();
        let older = all.iter_mut().filter(|((other_ms, other), _)| *other_ms < expires_ms && other == name);
        older.for_each(|(_, usage)| usage.until_ms = 0);
        all.retain(|_, usage| usage.is_current(now_ms));
        let usage = all.entry((expires_ms, name.to_owned())).or_default();
        usage.until_ms = now_ms.saturating_add(IN_USE_MS);
        let guard = usage.connections.clone();
        if all.len() > TRACKED_MAX {
            all.pop_last();
        }
        guard
    }

    /// Returns the clients whose certificates expire soon, each with the earliest expiry.
    pub(crate) fn expiring(&self, now_ms: u64) -> BTreeMap<String, u64> {
        let all = self.0.lock();
        let soon = all.iter().take_while(|((ms, _), _)| ms.saturating_sub(now_ms) < EXPIRY_WARNING_MS);
        let mut expiring = BTreeMap::new();
        for ((expires_ms, name), _) in soon.filter(|(_, usage)| usage.is_current(now_ms)).take(REPORTED_MAX) {
            expiring.entry(name.clone()).or_insert(*expires_ms);
        }
        expiring
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    #[test]
    fn a_certificate_is_reported_while_it_is_in_use() {
        let clients = ClientCertificates::default();
        let names = |day| Vec::from_iter(clients.expiring(day * DAY_MS).into_keys()).join(" ");
        let connection = clients.observe("worker", 30 * DAY_MS, 0);
        assert_eq!([names(0), names(20)], ["", "worker"]);
        clients.observe("cron", 30 * DAY_MS, 20 * DAY_MS);
        assert_eq!([names(21), names(22)], ["cron worker", "worker"]);
        for name in ["cron", "worker"] {
            clients.observe(name, 400 * DAY_MS, 20 * DAY_MS);
        }
        assert_eq!(names(20), "worker", "one process still uses the old certificate");
        drop(connection);
        assert_eq!(names(20), "");
    }
}
