//! Serves a client's connection, whose large requests count against the node's [`Budget`].

use std::fmt;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use client::net::codec::{decode_frame, encode, read_with};
use client::net::{Duplex, Wire};
use futures::stream::{self, BoxStream};
use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use proto::api::{ApiRequest, ApiResponse, CallKind, declaration};
use serde::Deserialize;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use tarpc::context::Context;
use tarpc::server::{BaseChannel, Channel as _, Serve};
use tarpc::{ClientMessage, RequestName, Response, ServerError};
use tokio::io::{AsyncRead, AsyncReadExt as _, BufReader, WriteHalf};
use tokio_util::codec::FramedWrite;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::disconnect::until_disconnected;
use crate::frames::{Frames, checked};
use crate::rewound::into_stream;
use crate::unsent::Unsent;
use crate::{Budget, Incoming, Reservation, Shares};

/// The maximum number of concurrent requests on one connection. Further requests are rejected and can be retried.
const REQUESTS_MAX: usize = 1_024;

/// Time within which a frame has to arrive once the node reads it, because it holds a reservation meanwhile.
const FRAME_WITHIN: Duration = Duration::from_secs(30);

/// Upper bound on the values in a request. A value of one byte can take 50 when it is decoded. The largest valid submission has
/// about 600 in each of its 1,000 tasks.
const VALUES_MAX: usize = 1_000_000;

/// Serves the requests of one connection like [`serve`](crate::serve()), and charges large ones to `caller` until they complete.
/// Closes the connection if a request exceeds a limit, or if the budget does not become available in time.
pub async fn serve_metered<S>(incoming: Incoming, service: S, budget: Budget, caller: String)
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    let Incoming { wire, permit, .. } = incoming;
    serve_wire(wire, service, budget, caller).await;
    drop(permit);
}

/// Like [`serve_metered`], for a connection that no [`Listener`](crate::Listener) counts.
pub async fn serve_wire<S>(wire: Wire, service: S, budget: Budget, caller: String)
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    let input_ended = CancellationToken::new();
    let reading = input_ended.clone().drop_guard();
    let service =
        Release { service, unsent: budget.unsent.clone(), caller: caller.as_str().into(), input_ended };
    BaseChannel::with_defaults(Transport::<S::Req>::new(into_stream(wire), budget, caller, reading))
        .max_concurrent_requests(REQUESTS_MAX)
        .execute(service)
        .for_each_concurrent(None, |request| request)
        .await;
}

/// Reads and decodes a frame of `length` bytes.
async fn receive<R: DeserializeOwned + Send + 'static>(
    reader: &mut (impl AsyncRead + Unpin),
    length: u32,
    budget: &Budget,
    caller: &str,
) -> io::Result<ClientMessage<Metered<R>>> {
    let bytes = checked(usize::try_from(length).unwrap_or(usize::MAX))?;
    let reservation = budget.reserve(caller, bytes).await.map_err(io::Error::other)?;
    let mut frame = vec![0; bytes];
    tokio::time::timeout(FRAME_WITHIN, reader.read_exact(&mut frame)).await??;
    let decode = move || {
        if frame.len() > VALUES_MAX {
            read_with(&frame, Count(&mut { VALUES_MAX }))?;
        }
        decode_frame::<ClientMessage<Metered<R>>>(&frame)
    };
    let (message, reservation) = budget.parse(reservation, decode).await.map_err(io::Error::other)?;
    let mut message = message?;
    if let ClientMessage::Request(request) = &mut message {
        request.message.reservation = reservation;
    }
    Ok(message)
}

/// A request with its part of the budget.
#[derive(Deserialize)]
#[serde(transparent)]
struct Metered<R> {
    request: R,
    #[serde(skip)]
    reservation: Reservation,
}

impl<R: RequestName> RequestName for Metered<R> {
    fn name(&self) -> &str {
        self.request.name()
    }
}

/// A server that releases a request's reservation once the request completes or is canceled, and charges
/// the output in its response.
#[derive(Clone)]
struct Release<S> {
    service: S,
    unsent: Shares,
    caller: Arc<str>,
    /// Cancelled once the caller has closed the connection. tarpc still completes its requests.
    input_ended: CancellationToken,
}

impl<S: Serve<Req = ApiRequest, Resp = ApiResponse>> Serve for Release<S> {
    type Req = Metered<S::Req>;
    type Resp = Unsent;

    async fn serve(self, context: Context, metered: Self::Req) -> Result<Unsent, ServerError> {
        let Metered { request, reservation } = metered;
        // Live output has its own limits, so that it cannot delay the large submissions of its caller.
        let is_output = matches!(declaration(&request).leader, Some(CallKind::Output | CallKind::Stream));
        let _held = (!is_output).then_some(reservation);
        let waits_for_work =
            matches!(&request, ApiRequest::WorkerSync { request, .. } if request.wait_ms > 0);
        let disconnected = waits_for_work.then_some(&self.input_ended);
        let response = until_disconnected(disconnected, pin!(self.service.serve(context, request))).await;
        let aborted =
            || ServerError::new(io::ErrorKind::ConnectionAborted, "the worker has disconnected".into());
        let response = response.ok_or_else(aborted)??;
        Ok(Unsent::charge(response, &self.unsent, &self.caller))
    }
}

/// Both directions of a connection as one value, as tarpc needs them.
struct Transport<R> {
    requests: BoxStream<'static, io::Result<ClientMessage<Metered<R>>>>,
    responses: FramedWrite<WriteHalf<Box<dyn Duplex>>, Frames>,
}

impl<R> Transport<R> {
    /// Returns a transport that drops `reading` at the end of its input.
    fn new(stream: Box<dyn Duplex>, budget: Budget, caller: String, reading: DropGuard) -> Self
    where
        R: DeserializeOwned + Send + 'static,
    {
        let (reader, writer) = tokio::io::split(stream);
        let state = (BufReader::new(reader), budget, caller, reading);
        let requests = stream::unfold(state, |(mut reader, budget, caller, reading)| async move {
            // An error here means that the connection is closed.
            let length = reader.read_u32().await.ok()?;
            Some((receive(&mut reader, length, &budget, &caller).await, (reader, budget, caller, reading)))
        });
        Self { requests: requests.fuse().boxed(), responses: FramedWrite::new(writer, Frames) }
    }
}

impl<R> Stream for Transport<R> {
    type Item = io::Result<ClientMessage<Metered<R>>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Option<Self::Item>> {
        self.requests.poll_next_unpin(context)
    }
}

impl<R, T: serde::Serialize> Sink<Response<T>> for Transport<R> {
    type Error = io::Error;

    fn poll_ready(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        self.responses.poll_ready_unpin(context)
    }

    fn start_send(mut self: Pin<&mut Self>, response: Response<T>) -> io::Result<()> {
        self.responses.start_send_unpin(encode(&response)?)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        self.responses.poll_flush_unpin(context)
    }

    fn poll_close(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        self.responses.poll_close_unpin(context)
    }
}

/// Walks a message without storing it, and fails once its lists and maps have more values than the given number.
struct Count<'a>(&'a mut usize);

impl<'de> DeserializeSeed<'de> for Count<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<(), D::Error> {
        let too_many = || de::Error::custom(format_args!("the request has more than {VALUES_MAX} values"));
        *self.0 = self.0.checked_sub(1).ok_or_else(too_many)?;
        from.deserialize_any(self)
    }
}

/// Generates `Visitor` methods that accept a scalar.
macro_rules! accept {
    ($($method:ident($($value:ty)?)),*) => {
        $(fn $method<E>(self $(, _: $value)?) -> Result<(), E> {
            Ok(())
        })*
    };
}

impl<'de> Visitor<'de> for Count<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    accept! {
        visit_unit(), visit_bool(bool), visit_i64(i64), visit_u64(u64), visit_f64(f64), visit_str(&str), visit_bytes(&[u8])
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        while items.next_element_seed(Count(self.0))?.is_some() {}
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        while entries.next_key_seed(Count(self.0))?.is_some() {
            entries.next_value_seed(Count(self.0))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    /// Receives a request that is a list of `count` empty strings.
    async fn strings(budget: &Budget, count: usize) -> io::Result<ClientMessage<Metered<Vec<String>>>> {
        let context = tarpc::context::current();
        let request = tarpc::Request { context, id: 1, message: vec![""; count] };
        let frame = encode(&ClientMessage::Request(request)).unwrap();
        receive(&mut &frame[..], frame.len().try_into().unwrap(), budget, "a").await
    }

    #[tokio::test]
    async fn a_large_request_holds_its_reservation_and_has_a_bounded_number_of_values() {
        let budget = Budget::default();
        let error = strings(&budget, VALUES_MAX).await.err().unwrap();
        assert!(error.to_string().contains("more than 1000000 values"), "{error}");
        let _other = budget.reserve("a", usize::MAX).await.unwrap();
        let request = strings(&budget, 20_000).await.unwrap();
        assert!(budget.reserve("a", usize::MAX).now_or_never().is_none());
        drop(request);
        assert!(budget.reserve("a", usize::MAX).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_frame_that_stalls_times_out() {
        let (_sender, mut reader) = tokio::io::duplex(1);
        let error = receive::<()>(&mut reader, 1 << 20, &Budget::default(), "a").await.err().unwrap();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }
}
