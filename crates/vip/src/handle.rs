//! The [`Handle`] to a node's virtual IPs, and the requests that it sends to the owner's loop.

use std::sync::Arc;

use coord::WriteError;
use proto::vip::VipOrder;
use tokio::sync::{mpsc, oneshot, watch};

use crate::config::Config;
use crate::impact::Trial;
use crate::options::{Control, Facts};
use crate::store::{ReadError, StoreError};
use crate::view::View;

/// Upper bound on the queued operator commands. Further callers wait until a command has been processed.
pub(crate) const QUEUE_MAX: usize = 64;

/// A request to the loop, with the channel for its response.
#[derive(Debug)]
pub(crate) enum Request {
    /// An operator command, such as moving a service.
    Order { order: VipOrder, reply: oneshot::Sender<Result<String, OrderError>> },
    /// See [`try_services`].
    Trial { config: Config, run_scripts: bool, reply: oneshot::Sender<Trial> },
}

/// Error of [`Handle::order`], which executes an operator command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    /// This node is not the cluster's leader, and only the leader can execute this command.
    #[error("this node is not the leader")]
    NotLeader,
    /// The command is invalid, for example because it names an unknown service. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The command cannot be executed at present, for example because the coordination service does not respond. Nothing was
    /// changed.
    #[error("{0}")]
    NotDone(String),
    /// The outcome is unknown: the command may have been executed, or may still be.
    #[error("{0}")]
    Unknown(String),
    /// This node is stopping, and accepts no more commands. Nothing was changed.
    #[error("the virtual IP manager on this node is stopping")]
    Ended,
}

impl From<&StoreError> for OrderError {
    fn from(error: &StoreError) -> Self {
        match error {
            StoreError::Read(ReadError::Call(_)) => {
                Self::NotDone(format!("nothing was changed: {error}; check taskd cluster status"))
            }
            StoreError::Write { source: WriteError::Unknown | WriteError::Ended(_), .. } => {
                Self::Unknown(format!("{error}; check taskd vip list"))
            }
            StoreError::Read(ReadError::Garbage(_))
            | StoreError::Write { .. }
            | StoreError::Contended { .. }
            | StoreError::TooLarge { .. }
            | StoreError::TooMany { .. }
            | StoreError::NotOurs { .. } => Self::Refused(error.to_string()),
        }
    }
}

/// Sends operator commands to the loop that manages a node's virtual IPs, and reads its state. Clones are cheap, and dropping
/// them does not stop the loop.
#[derive(Clone, Debug)]
pub struct Handle {
    pub(crate) requests: mpsc::Sender<Request>,
    pub(crate) control: watch::Sender<Option<Control>>,
    pub(crate) facts: watch::Sender<Facts>,
    pub(crate) view: watch::Receiver<Arc<View>>,
}

impl Handle {
    /// Sets the node's session with the coordination service, or `None` if it has none. Call this whenever the session or the
    /// node's leadership changes.
    pub fn control(&self, control: Option<Control>) {
        self.control.send_replace(control);
    }

    /// Replaces the settings that come from this node's own configuration file.
    pub fn facts(&self, facts: Facts) {
        self.facts.send_if_modified(|known| {
            let changed = *known != facts;
            *known = facts;
            changed
        });
    }

    /// Returns a receiver of the latest [`View`], a snapshot of everything that this node knows about virtual IPs.
    pub fn view(&self) -> watch::Receiver<Arc<View>> {
        self.view.clone()
    }

    /// Executes an operator command, and returns a sentence that describes the result. `Move` and `Release` work only on the
    /// leader.
    ///
    /// # Errors
    /// See [`OrderError`].
    ///
    /// # Cancel safety
    /// The command may still be executed, but its response is lost.
    pub async fn order(&self, order: VipOrder) -> Result<String, OrderError> {
        let (reply, receiver) = oneshot::channel();
        self.requests.send(Request::Order { order, reply }).await.map_err(|_| OrderError::Ended)?;
        receiver.await.unwrap_or_else(|_| {
            let what = "the virtual IP manager on this node stopped before the command finished; the outcome is \
                 unknown, check taskd vip list";
            Err(OrderError::Unknown(what.to_owned()))
        })
    }

    /// Returns whether the loop that manages the virtual IPs has exited, because of a stop or a crash.
    pub fn has_ended(&self) -> bool {
        self.requests.is_closed()
    }
}

/// Evaluates the services that `config` would change on this node, without applying it. New script checks run only with
/// `run_scripts`. Returns `None` if the node is stopping, or busy with other trials.
///
/// # Cancel safety
/// The checks still run to completion.
pub async fn try_services(handle: &Handle, config: Config, run_scripts: bool) -> Option<Trial> {
    let (reply, receiver) = oneshot::channel();
    handle.requests.send(Request::Trial { config, run_scripts, reply }).await.ok()?;
    receiver.await.ok()
}

#[cfg(test)]
mod tests {
    use coord::{CallError, CallFailure, Ended, Rejection};

    use super::*;
    use crate::store::Garbage;

    /// An error reports "nothing was changed" only if that is certain, and an unknown outcome only if it is not.
    #[test]
    fn what_is_known_of_an_order_whose_write_failed() {
        let write = |source| StoreError::Write { what: "drain n1".to_owned(), source };
        let failure = CallFailure::Ended(Ended::Expired);
        let call = CallError { operation: "read", path: "/vip/drain".to_owned(), failure };
        let garbage = Garbage { path: "/vip/drain".to_owned(), reason: "no JSON".to_owned() };
        let not_done = |error: OrderError| matches!(error, OrderError::NotDone(_));
        let unknown = |error: OrderError| matches!(error, OrderError::Unknown(_));
        let refused = |error: OrderError| matches!(error, OrderError::Refused(_));
        let of = |error: StoreError| OrderError::from(&error);
        assert!(not_done(of(StoreError::Read(ReadError::Call(call)))));
        assert!(unknown(of(write(WriteError::Unknown))));
        assert!(unknown(of(write(WriteError::Ended(Ended::Expired)))));
        assert!(refused(of(write(WriteError::Rejected { op: 0, reason: Rejection::NoNode }))));
        assert!(refused(of(StoreError::Read(ReadError::Garbage(garbage)))));
        assert!(refused(of(StoreError::Contended { path: "/vip/drain".to_owned() })));
    }
}
