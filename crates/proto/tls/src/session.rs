//! An encrypted connection.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustls_pki_types::UnixTime;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;
use tokio_rustls::TlsStream;

use crate::Certificate;
use crate::credentials::Part;
use crate::handle::Accepted;

/// An encrypted connection that fails with an error once its peer is no longer accepted.
pub struct Session<S> {
    stream: TlsStream<S>,
    other: Certificate,
    rejection: Option<String>,
    /// Resolves to the reason once the peer is no longer accepted.
    rejected: Pin<Box<dyn Future<Output = io::Error> + Send>>,
    is_rejected: bool,
}

impl<S> std::fmt::Debug for Session<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("other", &self.other).finish_non_exhaustive()
    }
}

impl<S> Session<S> {
    /// Creates a session with the peer `other`, which was checked against `accepted` at the time `since`.
    pub(crate) fn new(
        stream: TlsStream<S>,
        other: Certificate,
        part: Part,
        since: UnixTime,
        accepted: watch::Receiver<Accepted>,
        rejection: Option<String>,
    ) -> Self {
        let error = Box::pin(rejected(other.clone(), part, since, accepted));
        Self { stream, other, rejection, rejected: error, is_rejected: false }
    }

    /// Returns the reason to send to the peer if it was rejected right after the handshake. `None` if it was accepted.
    pub fn rejection(&self) -> Option<&str> {
        self.rejection.as_deref()
    }

    /// Returns the peer's certificate.
    pub fn other(&self) -> &Certificate {
        &self.other
    }
}

/// Waits until `other` is no longer accepted.
async fn rejected(
    other: Certificate,
    part: Part,
    since: UnixTime,
    mut accepted: watch::Receiver<Accepted>,
) -> io::Error {
    loop {
        if accepted.changed().await.is_err() {
            // All senders are dropped, so the state can no longer change.
            std::future::pending::<()>().await;
        }
        if let Err(error) = accepted.borrow_and_update().check(&other, part, since) {
            return error;
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Session<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.is_rejected {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        if let Poll::Ready(error) = self.rejected.as_mut().poll(context) {
            self.is_rejected = true;
            return Poll::Ready(Err(error));
        }
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Session<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_rejected {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
