//! The gauges of the ZooKeeper ensemble, which only the leader exports.

use proto::ensemble::{EnsembleStatus, ServerHealth};

use super::snapshot::{Gauge, by, number, one, yes};

pub(super) fn gauges(ensemble: &EnsembleStatus) -> [Gauge; 4] {
    let servers = || ensemble.servers.iter();
    let known = servers().filter(|it| it.health != ServerHealth::Unknown);
    [
        by(
            "zookeeper_server_up",
            "1 if the ZooKeeper server is serving requests; absent if that is unknown",
            "server",
            known.map(|it| (&it.address, yes(it.health == ServerHealth::Up))),
        ),
        by(
            "zookeeper_server_maintenance",
            "1 if the machine of the ZooKeeper server is in maintenance or is rebooting",
            "server",
            servers().map(|it| (&it.address, yes(it.in_maintenance))),
        ),
        one(
            "zookeeper_tolerated_failures",
            "Number of further ZooKeeper servers that can fail without a loss of the quorum",
            ensemble.tolerated_failures.map(f64::from),
        ),
        by(
            "zookeeper_certificate_expiry_timestamp_seconds",
            "Expiration time of the certificate that the ZooKeeper server presents",
            "server",
            servers().filter_map(|it| Some((&it.address, number(it.certificate_expires_ms? / 1_000)))),
        ),
    ]
}
