//! Records when a pooled connection was last used, and for how long its peer has been silent.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use super::Duplex;

/// The activity of one connection. Clones share it.
#[derive(Clone, Debug)]
pub(super) struct Traffic(Arc<Mutex<Times>>);

#[derive(Debug)]
struct Times {
    used_at: Instant,
    /// The first write after the last read.
    awaiting_since: Option<Instant>,
}

impl Traffic {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(Times { used_at: Instant::now(), awaiting_since: None })))
    }

    /// Returns `stream`, whose reads and writes are recorded here.
    pub(super) fn observe(&self, stream: Box<dyn Duplex>) -> Box<dyn Duplex> {
        Box::new(Observed { stream, traffic: self.clone() })
    }

    pub(super) fn mark_used(&self) {
        self.times().used_at = Instant::now();
    }

    pub(super) fn used_at(&self) -> Instant {
        self.times().used_at
    }

    /// Returns the time for which nothing has arrived although something was sent.
    pub(super) fn silence(&self) -> Duration {
        self.times().awaiting_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Observed {
    stream: Box<dyn Duplex>,
    traffic: Traffic,
}

impl AsyncRead for Observed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if read.is_ready() {
            self.traffic.times().awaiting_since = None;
        }
        read
    }
}

impl AsyncWrite for Observed {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let now = Instant::now();
        let mut times = self.traffic.times();
        times.used_at = now;
        times.awaiting_since.get_or_insert(now);
        drop(times);
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
