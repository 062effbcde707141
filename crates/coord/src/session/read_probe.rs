//! Lease probes that need no disk, for sessions with the keeper in the node's own process.
//!
//! A read proves nothing on an ensemble, whose server may be deposed or partitioned. The embedded keeper is the
//! only server: it extends the session for every request, executes a multi-read atomically, and responds only
//! when all earlier writes are on disk. A disk that hangs therefore stops the renewals from the next write on.

use std::time::Duration;

use zookeeper_client as zk;

use crate::Op;

/// The interval at which a probe is written nevertheless, so that an idle node notices a failed disk.
pub(super) const WRITE_INTERVAL: Duration = Duration::from_secs(10);

/// Returns true if one read shows that all checks among `ops` succeed.
pub(super) async fn checks_succeed(client: &zk::Client, ops: &[Op]) -> Result<bool, zk::Error> {
    let (mut reader, mut expected) = (client.new_multi_reader(), Vec::new());
    for op in ops {
        if let Op::Check { path, version } = op {
            reader.add_get_data(path)?;
            expected.push(Some(*version));
        }
    }
    let versions = reader.commit().await?.into_iter().map(|result| match result {
        zk::MultiReadResult::Data { stat, .. } => Some(stat.version),
        _ => None,
    });
    // The client does not send an empty request.
    Ok(!expected.is_empty() && versions.eq(expected))
}
