use bytes::Bytes;

use super::ConnId;
use crate::state::Txn;

/// Result of a call to the core, for the server to execute.
#[derive(Debug, Default)]
pub struct Output {
    /// Transactions to log, in this order. The effects of this output and of all later outputs must wait until these
    /// transactions are on disk.
    pub txns: Vec<Txn>,
    /// Effects to execute in this order.
    pub effects: Vec<Effect>,
}

impl Output {
    /// Returns whether there is nothing to execute.
    pub fn is_empty(&self) -> bool {
        self.txns.is_empty() && self.effects.is_empty()
    }
}

/// An action on a connection that its client can observe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a frame to the client.
    Send {
        /// The receiving connection.
        conn: ConnId,
        /// The encoded frame, including its length prefix.
        frame: Bytes,
    },
    /// Close a connection, after all frames that were sent to it earlier.
    Close {
        /// The connection to close.
        conn: ConnId,
    },
}
