//! Requests for the status of other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use client::net::{ConnectError, Peers};
use futures::FutureExt;
use futures::future::{BoxFuture, WeakShared};
use lifecycle::Mutex;
use proto::api::Via;
use proto::status::ClusterStatus;

/// The timeout of a request to one member.
const TIMEOUT: Duration = Duration::from_millis(700);

/// A member's status, or an error with the reason from the member or from the verification of its certificate, if there is one.
type Response = Result<ClusterStatus, Option<String>>;

/// The requests in progress, by address. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Requests(Arc<Mutex<BTreeMap<String, WeakShared<BoxFuture<'static, Response>>>>>);

impl Requests {
    /// Like [`send`], but shares a request that is in progress. Any number of clients therefore cost a member one request at a time.
    pub(super) async fn join(&self, peers: &Peers, address: &str) -> Response {
        let request = {
            let mut requests = self.0.lock();
            requests.retain(|_, request| request.upgrade().is_some_and(|it| it.peek().is_none()));
            requests.get(address).and_then(WeakShared::upgrade).unwrap_or_else(|| {
                let (peers, target) = (peers.clone(), address.to_owned());
                let request = async move { send(&peers, &target).await }.boxed().shared();
                requests.extend(request.downgrade().map(|request| (address.to_owned(), request)));
                request
            })
        };
        request.await
    }
}

/// Returns the status that the member at `address` reports.
pub(super) async fn send(peers: &Peers, address: &str) -> Response {
    let response = async {
        let client = peers.api(address).await.map_err(rejection)?;
        let mut context = tarpc::context::current();
        context.deadline = std::time::Instant::now() + TIMEOUT;
        let response = client.status(context, Via::Peer).await.map_err(|_| None)?;
        response.map_err(|error| Some(error.message))
    };
    tokio::time::timeout(TIMEOUT, response).await.map_err(|_| None)?
}

/// Returns the reason why a node, or the check of its certificate, has rejected a connection.
fn rejection(error: ConnectError) -> Option<String> {
    match error {
        ConnectError::Refused { reason, .. } => Some(reason),
        ConnectError::Unreachable { source, .. } => Some(source.get_ref()?.to_string()),
        _ => None,
    }
}
