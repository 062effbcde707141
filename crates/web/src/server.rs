//! Serves one connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::HttpBody as _;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use client::net::Budget;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::backend::Backend;
use crate::browser::{self, Names};
use crate::hub::Hub;
use crate::patient::Patient;
use crate::problem::{Answer, Problem};
use crate::read::Reserved;
use crate::{api, health, metrics, page};

/// Upper bounds on the time and the bytes for discarding the rest of a rejected request.
const LINGER_WITHIN: Duration = Duration::from_secs(5);
const LINGER_BYTES_MAX: u64 = 32 << 20;

/// Limits of what one client may send.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Upper bound on the body of any request, in bytes. Only submissions may be this large.
    pub body_bytes_max: usize,
    /// Upper bound on the first line and the headers of a request, in bytes.
    pub head_bytes_max: usize,
    /// Time within which a request's headers have to arrive. An idle connection is closed after the same time.
    pub head_within: Duration,
    /// Time after which a client that takes nothing of its answer loses the connection.
    pub read_within: Duration,
    /// Upper bound on the answers without an end of their own that are sent at a time: events, and output that is followed.
    pub streams_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 8 << 20,
            head_bytes_max: 16 << 10,
            head_within: Duration::from_secs(5),
            read_within: Duration::from_secs(30),
            streams_max: 64,
        }
    }
}

/// The HTTP server of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Server {
    names: Names,
    limits: Limits,
    budget: Budget,
    streams: Streams,
    hub: Hub,
    /// Ends live events and other streams, which have no end of their own.
    ending: CancellationToken,
}

/// What handlers get: the node as one connection sees it.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) backend: Arc<dyn Backend>,
    names: Names,
    pub(crate) body_bytes_max: usize,
    pub(crate) budget: Budget,
    /// True if the last request was rejected and has a body, which the client may still be sending.
    rejected_body: Arc<AtomicBool>,
    pub(crate) streams: Streams,
    pub(crate) hub: Hub,
    pub(crate) ending: CancellationToken,
}

/// Places for answers without an end of their own.
#[derive(Clone, Debug)]
pub(crate) struct Streams(Arc<Semaphore>);

impl Streams {
    fn new(max: usize) -> Self {
        Self(Arc::new(Semaphore::new(max)))
    }

    /// Takes a place, for as long as the answer is sent.
    ///
    /// # Errors
    /// All places are taken.
    pub(crate) fn begin(&self) -> Answer<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_owned().map_err(|_| {
            let detail =
                "too many event and output streams are open on this node: close some, or use another node";
            Problem::full(detail)
        })
    }
}

impl Server {
    /// Creates the server of a node that browsers may also reach by `names`.
    pub fn new(names: &[String], limits: Limits) -> Self {
        Self {
            names: Names::new(names),
            limits,
            budget: Budget::default(),
            streams: Streams::new(limits.streams_max),
            hub: Hub::default(),
            ending: CancellationToken::new(),
        }
    }

    /// Takes requests for every `Host` without a dot: for Unix sockets, where `curl` needs some name.
    #[must_use]
    pub fn for_unix_socket(self) -> Self {
        Self { names: self.names.and_short_ones(), ..self }
    }

    /// Returns the budget for large requests, which the node's RPC clients share.
    pub fn budget(&self) -> Budget {
        self.budget.clone()
    }

    /// Ends streams and idle connections, and lets other answers be sent to their end.
    pub fn end(&self) {
        self.ending.cancel();
    }

    /// Serves a connection until its client closes it, it is idle for too long, or the server ends.
    ///
    /// # Cancel safety
    /// Cancelling the call closes the connection.
    pub async fn serve<S>(&self, mut stream: S, backend: Arc<dyn Backend>)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let site = self.site(backend);
        self.run(&mut stream, app(site.clone()), true).await;
        if site.rejected_body.load(Ordering::Relaxed) {
            self.ending.run_until_cancelled(tokio::time::timeout(LINGER_WITHIN, linger(stream))).await;
        }
    }

    /// Answers one request, which has to be a health check: for clients that find all places taken.
    ///
    /// # Cancel safety
    /// Cancelling the call closes the connection.
    pub async fn serve_check<S>(&self, stream: S, backend: Arc<dyn Backend>)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let others =
            async || Problem::full("too many connections to this node: retry later, or use another node");
        self.run(stream, health::routes().fallback(others).with_state(self.site(backend)), false).await;
    }

    fn site(&self, backend: Arc<dyn Backend>) -> Site {
        Site {
            backend,
            names: self.names.clone(),
            body_bytes_max: self.limits.body_bytes_max,
            budget: self.budget(),
            rejected_body: Arc::default(),
            streams: self.streams.clone(),
            hub: self.hub.clone(),
            ending: self.ending.clone(),
        }
    }

    async fn run<S>(&self, stream: S, app: Router, keep_alive: bool)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .keep_alive(keep_alive)
            .header_read_timeout(self.limits.head_within)
            .max_buf_size(self.limits.head_bytes_max)
            .serve_connection(
                TokioIo::new(Patient::new(stream, self.limits.read_within)),
                TowerToHyperService::new(app),
            );
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = &mut connection => ended,
            () = self.ending.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "HTTP connection closed with an error");
        }
    }
}

/// Discards input until the client closes the connection. Closing it with unread input would reset it, and a client that sends its
/// whole body before it reads would never see the response.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // Errors mean that the client is gone.
    let _ = stream.shutdown().await;
    let _ = tokio::io::copy(&mut stream.take(LINGER_BYTES_MAX), &mut tokio::io::sink()).await;
}

fn app(site: Site) -> Router {
    let app = Router::new()
        .merge(metrics::routes())
        .merge(page::routes())
        .merge(api::routes())
        .fallback(async || {
            Problem::not_found(
                "path not found: the web UI is at /, and /openapi.json lists the API endpoints",
            )
        })
        .method_not_allowed_fallback(async || {
            Problem::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "invalid",
                "method not allowed for this path: see /openapi.json",
            )
        })
        .layer(middleware::from_fn_with_state(site.clone(), guard));
    // Load balancers may name no host, or any.
    health::routes().merge(app).with_state(site)
}

/// Refuses requests from other web sites, and tells browsers to run and load nothing else than the page. Holds the budget
/// that a request's body reserves until its handler has finished.
async fn guard(State(site): State<Site>, mut request: Request, next: Next) -> Response {
    let reserved = Reserved::default();
    request.extensions_mut().insert(reserved.clone());
    let has_body = !request.body().is_end_stream();
    let host = request.uri().authority().map(|authority| authority.as_str().to_owned());
    let mut response = match browser::check(request.method(), host.as_deref(), request.headers(), &site.names)
    {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    drop(reserved);
    site.rejected_body.store(has_body && !response.status().is_success(), Ordering::Relaxed);
    let headers = response.headers_mut();
    for (name, value) in [
        (
            header::CONTENT_SECURITY_POLICY,
            "default-src 'self'; frame-ancestors 'none'; base-uri 'none'; form-action 'self'",
        ),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
    ] {
        headers.entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}
