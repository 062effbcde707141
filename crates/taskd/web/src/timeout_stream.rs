//! A stream wrapper that times out stalled writes and supports half-closed connections.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use crate::activity::Activity;

/// The maximum input that is read ahead of hyper during a response, in bytes.
const AHEAD_BYTES_MAX: usize = 16 << 10;

/// A stream whose writes fail if the peer reads nothing for too long.
///
/// A client may shut down its write side after the request, as `nc -N` does, and still wait for the response. hyper would then
/// close the connection, so the EOF is withheld until the response has started. For a download and for
/// output, it is withheld until the response is complete.
#[derive(Debug)]
pub(crate) struct TimeoutStream<S> {
    stream: S,
    within: Duration,
    activity: Arc<Activity>,
    /// The timer of a blocked write.
    waits: Option<Pin<Box<Sleep>>>,
    /// True from the first byte of a request to the first byte of its final response.
    owes: bool,
    /// Whether an EOF from the client is being withheld from hyper.
    closed: bool,
    /// The input that was read ahead of hyper.
    ahead: Vec<u8>,
}

impl<S> TimeoutStream<S> {
    pub(crate) const fn new(stream: S, within: Duration, activity: Arc<Activity>) -> Self {
        Self { stream, within, activity, waits: None, owes: false, closed: false, ahead: Vec::new() }
    }

    fn bounded<T>(&mut self, context: &mut Context<'_>, done: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if done.is_ready() {
            self.waits = None;
            // hyper also flushes without having written anything. Waking it then would start an endless loop.
            if self.closed && !self.owes && !self.activity.withholds_eof() {
                self.closed = false;
                context.waker().wake_by_ref();
            }
            return done;
        }
        let within = self.within;
        let waits = self.waits.get_or_insert_with(|| Box::pin(sleep(within)));
        waits.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> TimeoutStream<S> {
    /// Watches for the client's EOF. hyper stops reading once it has a byte of a pipelined request, so a
    /// response that writes nothing would never notice a disconnect.
    fn read_ahead(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        while !self.closed {
            let mut buffer = [0; 1 << 10];
            let mut input = ReadBuf::new(&mut buffer);
            if Pin::new(&mut self.stream).poll_read(context, &mut input)?.is_pending() {
                break;
            }
            if input.filled().is_empty() {
                self.closed = true;
                self.activity.input_ended.cancel();
            }
            self.ahead.extend_from_slice(input.filled());
            if self.ahead.len() > AHEAD_BYTES_MAX {
                return Err(io::Error::other("the client has sent too much input during a response"));
            }
            // hyper may be waiting for this input.
            context.waker().wake_by_ref();
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TimeoutStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = into.filled().len();
        if self.ahead.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, into))?;
        } else {
            let count = self.ahead.len().min(into.remaining());
            into.put_slice(self.ahead.drain(..count).as_slice());
        }
        if into.filled().len() > before {
            self.owes = true;
            self.activity.received();
        } else if self.owes || self.waits.is_some() || self.activity.withholds_eof() {
            self.closed = true;
            self.activity.input_ended.cancel();
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for TimeoutStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.owes &= done.is_pending() || self.activity.is_handling();
        self.bounded(context, done)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let done = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.owes &= done.is_pending() || self.activity.is_handling();
        self.bounded(context, done)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // hyper flushes whenever it is polled.
        if self.activity.is_open_ended() {
            self.read_ahead(context)?;
        }
        let done = Pin::new(&mut self.stream).poll_flush(context);
        if done.is_ready() {
            self.activity.flushed();
        }
        self.bounded(context, done)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let done = Pin::new(&mut self.stream).poll_shutdown(context);
        self.bounded(context, done)
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::tests::Wakes;

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_takes_nothing_is_given_up() {
        let within = Duration::from_secs(30);
        let (mut client, stream) = tokio::io::duplex(10);
        let mut server = TimeoutStream::new(stream, within, Arc::default());
        let slow = async {
            let mut byte = [0];
            for _ in 0..20 {
                sleep(Duration::from_secs(20)).await;
                client.read_exact(&mut byte).await.unwrap();
            }
        };
        let (written, ()) = tokio::join!(server.write_all(&[0; 30]), slow);
        written.unwrap();
        assert_eq!(server.write_all(&[0; 30]).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[tokio::test]
    async fn a_client_that_only_stops_sending_gets_its_answer() {
        let (mut client, stream) = tokio::io::duplex(10);
        let mut server = TimeoutStream::new(stream, Duration::from_secs(30), Arc::default());
        client.write_all(b"ask").await.unwrap();
        client.shutdown().await.unwrap();
        let mut request = [0; 8];
        assert_eq!(server.read(&mut request).await.unwrap(), 3);
        assert!(server.read(&mut request).now_or_never().is_none(), "the answer is due");
        server.write_all(b"yes").await.unwrap();
        assert_eq!(server.read(&mut request).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn withheld_eof_wakes_the_connection_only_after_the_response_starts() {
        let (mut client, stream) = tokio::io::duplex(10);
        let mut server = TimeoutStream::new(stream, Duration::from_secs(30), Arc::default());
        client.write_all(b"request").await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0; 8]).await.unwrap(), 7);

        let wakes = Arc::new(Wakes::default());
        let waker = Waker::from(Arc::clone(&wakes));
        let context = &mut Context::from_waker(&waker);
        let mut server = Pin::new(&mut server);
        assert!(server.as_mut().poll_read(context, &mut ReadBuf::new(&mut [0; 8])).is_pending());
        assert!(server.as_mut().poll_flush(context).is_ready());
        assert_eq!(wakes.count(), 0);
        assert!(server.as_mut().poll_write(context, b"response").is_ready());
        assert_eq!(wakes.count(), 1);
    }
}
