//! Implements the log's [`Store`] for a ZooKeeper session.
//!
//! Segments bypass the session's write actor. The actor resolves each lost response separately, but the log has to do it for a
//! whole chain of segments.
//!
//! Reads accept late responses. A timeout would make a new leader read the whole log again from a server that is already slow.

use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use zookeeper_client as zk;

use super::DirectWriter;
use super::store::{Connection, ReadError, Step, Store, Stored, SubmitError, Why};
use crate::{CallError, CallFailure, Limit, Link, LinkState};

/// Upper bound on waiting for the client to notice a lost connection that a [`DirectWriter`] has reported.
const NOTICE: Duration = Duration::from_millis(100);

impl Store for Link {
    fn writer(&self) -> u64 {
        self.session_id().0 as u64
    }

    fn submit(&self, steps: Vec<Step>) -> BoxFuture<'static, Result<(), SubmitError>> {
        let Ok(client) = self.client() else { return ready(Err(SubmitError::Ended)).boxed() };
        let (link, mut state) = (self.clone(), self.state());
        let committed = async move {
            if let Some(writer) = link.direct_writer() {
                let result = commit_directly(&link, writer, steps.clone()).await;
                // The socket confirms an unusual error, because a new connection may not have authenticated yet.
                if !matches!(result, Err(SubmitError::Rejected { why: Why::Other(_), .. })) {
                    return result;
                }
            }
            commit(&client, &steps, link.acls()).await
        };
        async move {
            // The client handle is dropped with this future, at the latest when the session terminates: it must not keep the
            // session open.
            tokio::select! {
                biased;
                result = committed => result,
                _ = state.wait_for(|state| state.ended().is_some()) => Err(SubmitError::Ended),
            }
        }
        .boxed()
    }

    fn sync(&self, path: &str) -> BoxFuture<'_, Result<(), ReadError>> {
        let path = path.to_owned();
        async move { Link::sync(&self.accepting_late_responses(), &path).await.map_err(read_error) }.boxed()
    }

    fn children(&self, path: &str) -> BoxFuture<'_, Result<Vec<String>, ReadError>> {
        let path = path.to_owned();
        async move {
            match Link::children(&self.accepting_late_responses(), &path).await {
                Err(CallError { failure: CallFailure::NoNode, .. }) => Ok(Vec::new()),
                result => result.map_err(read_error),
            }
        }
        .boxed()
    }

    fn get(&self, path: &str) -> BoxFuture<'_, Result<Option<Stored>, ReadError>> {
        let path = path.to_owned();
        async move {
            let node = Link::get(&self.accepting_late_responses(), &path).await.map_err(read_error)?;
            Ok(node.map(|node| Stored { data: node.data, version: node.stat.version }))
        }
        .boxed()
    }

    fn connection(&self) -> Connection {
        connection(&self.state().borrow())
    }

    fn up(&self) -> BoxFuture<'static, bool> {
        let mut state = self.state();
        async move {
            let settled = state.wait_for(|state| connection(state) != Connection::Down).await;
            settled.is_ok_and(|state| connection(&state) == Connection::Up)
        }
        .boxed()
    }

    fn down(&self) -> BoxFuture<'static, ()> {
        let mut state = self.state();
        async move {
            // An error means that the session is gone, so it is not connected.
            state.wait_for(|state| connection(state) != Connection::Up).await.ok();
        }
        .boxed()
    }
}

fn connection(state: &LinkState) -> Connection {
    match state {
        LinkState::Connected { .. } => Connection::Up,
        LinkState::Disconnected { .. } => Connection::Down,
        LinkState::Ended(_) => Connection::Ended,
    }
}

async fn commit_directly(
    link: &Link,
    writer: &dyn DirectWriter,
    steps: Vec<Step>,
) -> Result<(), SubmitError> {
    let result = writer.commit(link.session_id(), steps, link.protects_new_nodes()).await;
    if result == Err(SubmitError::Unanswered) {
        // Callers retry without a pause for as long as the session appears to be connected.
        let _ = tokio::time::timeout(NOTICE, link.down()).await;
    }
    result
}

/// Commits one transaction, which is sent when the future is first polled. Does not read back the metadata that ZooKeeper omits
/// from its response (ZOOKEEPER-4026), because other segments would have to wait for that read.
async fn commit(client: &zk::Client, steps: &[Step], acls: zk::Acls<'static>) -> Result<(), SubmitError> {
    let mut writer = client.new_multi_writer();
    for (at, step) in steps.iter().enumerate() {
        match step {
            Step::Check { path, version } => writer.add_check_version(path, *version),
            Step::Create { path, data } => {
                writer.add_create(path, data, &zk::CreateMode::Persistent.with_acls(acls))
            }
            Step::Set { path, data, version } => writer.add_set_data(path, data, Some(*version)),
            Step::Delete { path } => writer.add_delete(path, None),
        }
        .map_err(|error| submit_error(at, error))?;
    }
    match writer.commit().await {
        Ok(_) => Ok(()),
        Err(zk::MultiWriteError::RequestFailed { source }) => Err(submit_error(0, source)),
        Err(zk::MultiWriteError::OperationFailed { index, source }) => Err(submit_error(index, source)),
    }
}

fn submit_error(step: usize, error: zk::Error) -> SubmitError {
    let why = match error {
        _ if crate::limit::is_silence(&error) => return SubmitError::Unanswered,
        zk::Error::NodeExists => Why::NodeExists,
        zk::Error::NoNode => Why::NoNode,
        zk::Error::BadVersion => Why::BadVersion,
        zk::Error::SessionExpired | zk::Error::AuthFailed | zk::Error::ClientClosed => {
            return SubmitError::Ended;
        }
        // The request may or may not have reached the server. A moved session has just reconnected.
        zk::Error::ConnectionLoss
        | zk::Error::SessionMoved
        | zk::Error::Timeout
        | zk::Error::Throttled
        | zk::Error::UnexpectedError(_)
        | zk::Error::UnmarshalError { .. }
        | zk::Error::Custom(_) => return SubmitError::Lost,
        other => Limit::of(&other).map_or_else(|| Why::Other(other.to_string()), Why::Limit),
    };
    SubmitError::Rejected { step, why }
}

fn read_error(error: CallError) -> ReadError {
    match error.failure {
        CallFailure::Deadline(_) => ReadError::Lost,
        CallFailure::Ended(_) => ReadError::Ended,
        CallFailure::NoNode | CallFailure::NoAuth | CallFailure::Other(_) => {
            ReadError::Rejected(error.to_string())
        }
    }
}
