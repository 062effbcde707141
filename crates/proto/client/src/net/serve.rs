//! Serves the requests of one connection.

use futures::StreamExt;
use tarpc::server::{BaseChannel, Channel, Serve};
use tarpc::{ClientMessage, RequestName, Response};

use super::{Incoming, MessagePack};

/// The maximum number of concurrent requests on one connection from a node. Further requests are rejected and can be retried. The
/// limit allows a forwarded long poll for each HTTP connection of that node.
pub(super) const NODE_REQUESTS_MAX: usize = 16_384;

/// Serves the requests of one connection until the peer disconnects. All requests run within this future and are canceled when it
/// is dropped, so longer work belongs in separate tasks.
pub async fn serve<S>(incoming: Incoming, answers: S)
where
    S: Serve + Clone,
    S::Req: RequestName + serde::de::DeserializeOwned,
    S::Resp: serde::Serialize,
{
    let Incoming { wire, permit, .. } = incoming;
    let transport = tokio_serde::Framed::<_, ClientMessage<S::Req>, Response<S::Resp>, _>::new(
        wire.requests(),
        MessagePack,
    );
    BaseChannel::with_defaults(transport)
        .max_concurrent_requests(NODE_REQUESTS_MAX)
        .execute(answers)
        .for_each_concurrent(None, |request| request)
        .await;
    drop(permit);
}
