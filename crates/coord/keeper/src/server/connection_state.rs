//! The engine's bookkeeping for one connection.

use std::net::SocketAddr;
use std::task::Waker;

use clock::Instant;

use super::Options;
use super::outbox::Outbox;
use crate::core::{ConnId, Effect};

/// The engine thread's state for a connection, except for the socket, which belongs to the connection's task.
#[derive(Debug)]
pub(super) struct ConnectionState {
    pub(super) peer: SocketAddr,
    pub(super) outbox: Outbox,
    /// Time since which the client has accepted none of the bytes in `outbox`.
    pub(super) stalled: Option<Instant>,
    pub(super) opened: Instant,
    /// Set once the client has sent its first request or command.
    pub(super) greeted: bool,
    /// Number of executed requests whose replies wait for the disk.
    pub(super) outstanding: usize,
    /// Received bytes that are not executed yet, because the request is incomplete or a limit has deferred it.
    pub(super) partial: usize,
    pub(super) phase: Phase,
    pub(super) waker: Option<Waker>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// The core has closed the connection, but earlier transactions are not on disk yet. Nothing more is read. Replies that
    /// wait for these transactions are still sent.
    Leaving,
    /// The connection closes once `outbox` is empty. Nothing more is read.
    Closing,
    /// The connection closes immediately, and unsent bytes are dropped.
    Cut,
}

impl ConnectionState {
    pub(super) fn new(peer: SocketAddr, opened: Instant) -> Self {
        Self {
            peer,
            outbox: Outbox::default(),
            stalled: None,
            opened,
            greeted: false,
            outstanding: 0,
            partial: 0,
            phase: Phase::Open,
            waker: None,
        }
    }

    /// Returns the bytes held for this connection: unsent replies and partial requests.
    pub(super) fn buffered(&self) -> usize {
        self.outbox.len() + self.partial
    }

    /// Closes the connection immediately. Returns the number of buffered bytes that were dropped.
    pub(super) fn cut(&mut self) -> usize {
        let held = self.buffered();
        self.outbox = Outbox::default();
        self.partial = 0;
        self.phase = Phase::Cut;
        self.wake();
        held
    }

    /// Returns whether the connection has reached its limit of requests that wait for the disk, and must not be read.
    pub(super) fn waits_for_the_disk(&self, options: &Options) -> bool {
        self.outstanding >= options.requests_outstanding_max
    }

    /// Wakes the connection's task, unless it is running already.
    pub(super) fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    /// Executes an effect of the core on this connection: queues a frame for sending, or begins to close the connection.
    pub(super) fn apply(&mut self, effect: Effect) {
        match effect {
            Effect::Send { frame, .. } => {
                // A connection that is closing sends nothing more.
                if matches!(self.phase, Phase::Open | Phase::Leaving) {
                    self.outbox.push(&frame);
                }
            }
            Effect::Close { .. } => {
                if self.phase != Phase::Cut {
                    self.phase = Phase::Closing;
                }
            }
        }
    }
}

impl Effect {
    /// Returns the connection that the effect applies to.
    pub(super) fn conn(&self) -> ConnId {
        match self {
            Self::Send { conn, .. } | Self::Close { conn } => *conn,
        }
    }
}
