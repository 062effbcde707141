//! Serves the requests of one connection.

use futures::StreamExt;
use tarpc::server::{BaseChannel, Channel, Serve};
use tarpc::{ClientMessage, RequestName, Response};

use super::{Incoming, MessagePack};

/// Upper bound on the number of requests that one connection of a node serves at the same time. Further requests are refused and
/// can be sent again. It leaves room for a forwarded long poll from each HTTP connection of that node.
pub(super) const NODE_REQUESTS_MAX: usize = 16_384;

/// Serves the requests of one connection until the peer disconnects. All requests run inside of this future and end when it is
/// dropped, so longer work belongs in separate tasks.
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
