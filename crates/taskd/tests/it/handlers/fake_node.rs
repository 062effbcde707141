//! An RPC server whose responses a test provides.

use std::sync::Arc;

use futures::future::BoxFuture;
use proto::api::{ApiRequest, ApiResponse};
use tarpc::ServerError;
use tarpc::context::Context;
use taskd::net::{Identity, Limits, Listener, Tcp, serve};
use tokio::task::JoinSet;

type Response = Result<ApiResponse, ServerError>;

#[derive(Clone)]
struct Service(Arc<dyn Fn(Context, ApiRequest) -> BoxFuture<'static, Response> + Send + Sync>);

impl tarpc::server::Serve for Service {
    type Req = ApiRequest;
    type Resp = ApiResponse;

    async fn serve(self, context: Context, request: ApiRequest) -> Response {
        (self.0)(context, request).await
    }
}

/// Starts a server that passes each request to `respond`, and returns its address.
pub(super) async fn start<F: Future<Output = Response> + Send + 'static>(
    servers: &mut JoinSet<()>,
    respond: impl Fn(Context, ApiRequest) -> F + Send + Sync + 'static,
) -> String {
    let service = Service(Arc::new(move |context, request| Box::pin(respond(context, request))));
    let identity = Identity::node("fake".parse().unwrap());
    let listen = "127.0.0.1:0".parse().unwrap();
    let mut listener = Listener::bind(&Tcp::shared(), listen, identity, Limits::default()).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    servers.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            connections.spawn(serve(listener.accept().await, service.clone()));
        }
    });
    address
}
