//! The task of one client connection: reads requests, writes replies.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::yield_now;

use super::connections::{Connections, Flushed, Progress};
use crate::core::ConnId;

/// Upper bound on consecutive reads from one connection before other connections are served.
const READS_PER_TURN: usize = 4;

/// The task that serves one client connection.
pub(super) struct Connection<S> {
    conn: ConnId,
    stream: S,
    connections: Rc<RefCell<Connections>>,
    /// Received bytes of requests that were not executed yet.
    input: BytesMut,
    /// Result of the last attempt to execute requests from `input`. After `Blocked`, `input` may hold complete requests that a
    /// limit has deferred.
    progress: Progress,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<S> {
    pub(super) fn new(conn: ConnId, stream: S, connections: Rc<RefCell<Connections>>) -> Self {
        Self { conn, stream, connections, input: BytesMut::new(), progress: Progress::NeedsBytes }
    }

    /// Serves the client until it or the server closes the connection.
    pub(super) async fn serve(mut self) {
        poll_fn(|context| self.turn(context)).await;
        self.connections.borrow_mut().closed(self.conn);
    }

    fn turn(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let connections = &mut *self.connections.borrow_mut();
        connections.control.hold_while_paused();
        connections.awake(self.conn);
        for _ in 0..READS_PER_TURN {
            match connections.flush(self.conn, self.progress, &mut self.stream, context) {
                Flushed::Ended => return Poll::Ready(()),
                Flushed::Waiting => {
                    connections.wake_later(self.conn, context.waker());
                    return Poll::Pending;
                }
                Flushed::Readable => {}
            }
            // Requests that a limit has deferred are executed before new ones are read.
            if self.progress == Progress::Blocked {
                self.progress = connections.execute(self.conn, &mut self.input);
                connections.return_buffer(self.conn, &mut self.input, false);
                if connections.leaves_disk_idle() {
                    break;
                }
                continue;
            }
            let shared = connections.lend_buffer(&mut self.input);
            let read = pin!(self.stream.read_buf(&mut self.input)).poll(context);
            if matches!(read, Poll::Ready(Ok(1..))) {
                self.progress = connections.execute(self.conn, &mut self.input);
            }
            connections.return_buffer(self.conn, &mut self.input, shared);
            match read {
                // Yields, so that the disk task writes these changes while this connection continues to read.
                Poll::Ready(Ok(1..)) if connections.leaves_disk_idle() => break,
                Poll::Ready(Ok(1..)) => {}
                Poll::Ready(Ok(0) | Err(_)) => return Poll::Ready(()),
                Poll::Pending => {
                    connections.wake_later(self.conn, context.waker());
                    return Poll::Pending;
                }
            }
        }
        // `yield_now` queues this task behind connections whose sockets have become ready. Waking it directly would run it
        // before the runtime polls the sockets.
        let _ = pin!(yield_now()).poll(context);
        Poll::Pending
    }
}
