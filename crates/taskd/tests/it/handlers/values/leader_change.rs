//! A change of leader between an upload and the request that names it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use client::net::Peers;
use proto::PAYLOAD_BYTES_MAX;
use proto::api::{self, ApiRequest, ApiResponse};
use proto::value::Reference;
use taskd::net::{Identity, Tcp};
use taskd::worker::{Client, Worker};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

use super::{Repeat, document, general_client, repeat};
use crate::handlers::{SOON, fake_node, soon};
use crate::support::Cluster;

/// A request that names a value. It is forwarded when this is dropped.
struct Held {
    reference: Reference,
    _release: oneshot::Sender<()>,
}

/// Forwards requests to a node, and holds those that name a value.
#[derive(Clone)]
struct Relay {
    peers: Peers,
    node: String,
    held: mpsc::Sender<Held>,
}

impl Relay {
    async fn serve(
        self,
        context: tarpc::context::Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, tarpc::ServerError> {
        let reference = match &request {
            ApiRequest::Submit { tasks, .. } => Reference::parse(&tasks[0].spec.payload),
            ApiRequest::WorkerSync { request, .. } => {
                request.ends.first().and_then(|end| Reference::parse(end.result.as_ref()?))
            }
            _ => None,
        };
        if let Some(reference) = reference {
            let (release, released) = oneshot::channel();
            drop(self.held.send(Held { reference, _release: release }).await);
            drop(released.await);
        }
        let node = self.peers.api(&self.node).await.unwrap();
        let response = api::channel(&node).call(context, request).await;
        response.map_err(|error| tarpc::ServerError::new(std::io::ErrorKind::Other, error.to_string()))
    }

    /// Starts the relay, and returns its address.
    async fn start(self, servers: &mut JoinSet<()>) -> String {
        fake_node::start(servers, move |context, request| self.clone().serve(context, request)).await
    }
}

#[tokio::test]
async fn a_new_leader_gets_new_uploads_and_the_handler_runs_once() {
    let archive = tempfile::tempdir().unwrap();
    let cluster = Cluster::start_with(2, |config| config.set_quoted("archive.url", archive.path())).await;
    let mut servers = JoinSet::new();
    let (held, mut requests) = mpsc::channel(1);
    let peers = Peers::new(Tcp::shared(), Identity::client(), SOON);
    let relay = Relay { peers, node: cluster.node("n1").address.clone(), held };
    let client = Client::new(&relay.start(&mut servers).await).unwrap();
    let runs = Arc::new(AtomicU32::new(0));
    let counted = async |runs: Arc<AtomicU32>, context, request| {
        runs.fetch_add(1, SeqCst);
        repeat(context, request).await
    };
    let _worker = Worker::new(client.clone()).handler_with(Arc::clone(&runs), counted).start().await.unwrap();

    let text = document(PAYLOAD_BYTES_MAX);
    let admin = general_client(&cluster.addresses());
    let mut references: Vec<Reference> = Vec::new();
    let change_leaders = async {
        while let Some(held) = requests.recv().await {
            // The payload and the result have different digests.
            if references.iter().all(|reference| reference.digest != held.reference.digest) {
                admin.handover(None).await.unwrap();
            }
            if !references.contains(&held.reference) {
                references.push(held.reference);
            }
        }
    };
    // Applications spawn these futures, so they must be `Send`.
    let round_trip: Pin<Box<dyn Future<Output = _> + Send>> =
        Box::pin(async { client.enqueue(&Repeat(text.clone(), 2)).await.unwrap().result().await });
    tokio::select! {
        () = change_leaders => unreachable!("the relay has a sender"),
        result = soon(round_trip) => assert!(result.unwrap() == text.repeat(2)),
    }
    assert_eq!((references.len(), runs.load(SeqCst)), (4, 1));
}
