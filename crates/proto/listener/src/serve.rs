//! Serves the requests of one connection.

use client::net::MessagePack;
use client::net::wire::{NODE_REQUESTS_MAX, into_framed};
use futures::StreamExt;
use tarpc::server::{BaseChannel, Channel, Serve};
use tarpc::{ClientMessage, RequestName, Response};

use crate::Incoming;
use crate::frames::Frames;

/// Serves the requests of one connection until the peer disconnects. All requests run within this future and are canceled when it
/// is dropped, so longer work belongs in separate tasks.
pub async fn serve<S>(incoming: Incoming, service: S)
where
    S: Serve + Clone,
    S::Req: RequestName + serde::de::DeserializeOwned,
    S::Resp: serde::Serialize,
{
    let Incoming { wire, permit, .. } = incoming;
    let transport = tokio_serde::Framed::<_, ClientMessage<S::Req>, Response<S::Resp>, _>::new(
        into_framed(wire).map_codec(|_| Frames),
        MessagePack,
    );
    BaseChannel::with_defaults(transport)
        .max_concurrent_requests(NODE_REQUESTS_MAX)
        .execute(service)
        .for_each_concurrent(None, |request| request)
        .await;
    drop(permit);
}
