//! Serves one connection.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use lifecycle::Mutex;
use listener::{Budget, Shares};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::activity::{Activity, Poller};
use crate::backend::Backend;
use crate::browser::{self, Names};
use crate::caller::Caller;
use crate::hub::Hub;
use crate::intake::Intake;
use crate::long_polls::LongPolls;
use crate::problem::{ApiResult, Problem};
use crate::read::{Budgets, Reserved};
use crate::repoll::repoll;
use crate::rpc::{self, Upgrade};
use crate::slots::Slot;
use crate::timeout_stream::TimeoutStream;
use crate::transfers::{OpenUpload, Transfers};
use crate::{api, health, metrics, page};

/// Upper bounds on the time, on a pause and on the bytes while the rest of a rejected request is discarded.
/// The times are the defaults of nginx, and the bytes also cover a value that is well above its limit.
const LINGER_WITHIN: Duration = Duration::from_secs(30);
const LINGER_PAUSE_MAX: Duration = Duration::from_secs(5);
const LINGER_BYTES_MAX: u64 = 8 * proto::value::VALUE_BYTES_MAX;

/// The size, time and concurrency limits of the server.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Upper bound on the body of any request, in bytes. Only submissions may be this large.
    pub body_bytes_max: usize,
    /// Upper bound on the first line and the headers of a request, in bytes.
    pub head_bytes_max: usize,
    /// Time within which a request's headers have to arrive, counted from their first byte.
    pub head_within: Duration,
    /// Time after which an idle connection is closed. Longer than the 60 s for which proxies and client pools commonly keep one,
    /// so that the client closes it first and no request races with the close.
    pub idle_max: Duration,
    /// Time after which a connection is closed if its client reads nothing of the response.
    pub read_within: Duration,
    /// Upper bound on concurrent open-ended responses: event streams and followed output.
    pub streams_max: usize,
    /// Upper bound on the connections of workers, and separately on those of clients that wait for results.
    pub long_polls_max: usize,
    /// Upper bound on the connections that send output, and separately on those that read streams.
    pub output_connections_max: usize,
    /// Upper bound on the large responses to reads of streams that clients have yet to receive, in bytes.
    pub unsent_events_bytes_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes_max: 8 << 20,
            head_bytes_max: 16 << 10,
            head_within: Duration::from_secs(5),
            idle_max: Duration::from_secs(75),
            read_within: Duration::from_secs(30),
            streams_max: 64,
            long_polls_max: 4_096,
            output_connections_max: 4_096,
            unsent_events_bytes_max: 128 << 20,
        }
    }
}

/// The HTTP server of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Server {
    names: Names,
    limits: Limits,
    budgets: Budgets,
    unsent_events: Shares,
    transfers: Arc<Transfers>,
    intake: Intake,
    streams: Streams,
    long_polls: LongPolls,
    hub: Hub,
    /// The routes of regular connections. All connections share them, and add their [`Site`] to each request.
    routes: Router,
    /// The routes of connections beyond the limit of their listener.
    overflow_routes: Router,
    /// Cancelled on shutdown, to terminate open-ended responses such as event streams.
    ending: CancellationToken,
}

/// The node's state as seen from one connection, passed to every handler.
#[derive(Clone)]
pub(crate) struct Site {
    pub(crate) backend: Arc<dyn Backend>,
    names: Names,
    pub(crate) body_bytes_max: usize,
    pub(crate) budgets: Budgets,
    /// The memory for the large responses to reads of streams.
    pub(crate) unsent_events: Shares,
    pub(crate) transfers: Arc<Transfers>,
    pub(crate) intake: Intake,
    pub(crate) upload: Arc<OpenUpload>,
    /// Set if the last response has switched the connection to RPC.
    pub(crate) upgrade: Arc<Mutex<Option<Upgrade>>>,
    /// True if the last request was rejected and has a body, which the client may still be sending.
    rejected_body: Arc<AtomicBool>,
    pub(crate) activity: Arc<Activity>,
    pub(crate) streams: Streams,
    long_polls: LongPolls,
    pub(crate) hub: Hub,
    pub(crate) ending: CancellationToken,
}

impl Site {
    /// Returns the site of a request's connection.
    ///
    /// # Errors
    /// The request did not come through [`Server::serve`], which is a bug.
    pub(crate) fn of(parts: &Parts) -> ApiResult<&Self> {
        parts.extensions.get().ok_or_else(|| {
            let detail = "internal error: the request has no connection; this is a bug in taskd";
            Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
        })
    }

    /// Counts the connection against the limit for `poller`. The caller must be authorized.
    ///
    /// # Errors
    /// That limit has been reached.
    pub(crate) fn admit(&self, poller: Poller, caller: &Caller) -> ApiResult<()> {
        self.long_polls.admit(&self.activity, poller, &caller.0.who)
    }
}

/// The slots for open-ended responses.
#[derive(Clone, Debug)]
pub(crate) struct Streams(Arc<Semaphore>);

impl Streams {
    fn new(max: usize) -> Self {
        Self(Arc::new(Semaphore::new(max)))
    }

    /// Acquires a slot, which must be held while the response is sent.
    ///
    /// # Errors
    /// All slots are in use.
    pub(crate) fn begin(&self) -> ApiResult<OwnedSemaphorePermit> {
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
            budgets: Budgets::default(),
            unsent_events: Shares::new(limits.unsent_events_bytes_max),
            transfers: Arc::default(),
            intake: Intake::default(),
            streams: Streams::new(limits.streams_max),
            long_polls: LongPolls::new(limits),
            hub: Hub::default(),
            routes: tracked(routes()),
            overflow_routes: tracked(overflow_routes()),
            ending: CancellationToken::new(),
        }
    }

    /// Accepts every `Host` without a dot, because `curl` needs an arbitrary host name for a Unix socket.
    #[must_use]
    pub fn for_unix_socket(self) -> Self {
        Self { names: self.names.with_short_names(), ..self }
    }

    /// Returns the budget for large requests, which the node's RPC clients share.
    pub fn budget(&self) -> Budget {
        self.budgets.of(None).clone()
    }

    /// Starts a graceful shutdown: closes streams and idle connections, and lets other responses complete.
    pub fn end(&self) {
        self.ending.cancel();
    }

    /// Serves a connection until its client closes it, it is idle for too long, or the server shuts down.
    ///
    /// # Cancel safety
    /// Canceling the call closes the connection.
    pub async fn serve<S>(&self, mut stream: S, backend: Arc<dyn Backend>, slot: &Slot)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let site = self.site(backend, slot);
        self.run(&mut stream, site.clone(), slot).await;
        self.ending.run_until_cancelled(site.upload.abort()).await;
        let upgrade = site.upgrade.lock().take();
        if let Some(upgrade) = upgrade {
            let served = Box::pin(upgrade.serve(Box::new(stream), self.budget(), self.limits.idle_max));
            self.ending.run_until_cancelled(served).await;
        } else if site.rejected_body.load(Ordering::Relaxed) {
            self.ending.run_until_cancelled(tokio::time::timeout(LINGER_WITHIN, linger(stream))).await;
        }
    }

    fn site(&self, backend: Arc<dyn Backend>, slot: &Slot) -> Site {
        Site {
            backend,
            names: self.names.clone(),
            body_bytes_max: self.limits.body_bytes_max,
            budgets: self.budgets.clone(),
            unsent_events: self.unsent_events.clone(),
            transfers: Arc::clone(&self.transfers),
            intake: self.intake.clone(),
            upload: Arc::default(),
            upgrade: Arc::default(),
            rejected_body: Arc::default(),
            activity: Arc::clone(&slot.activity),
            streams: self.streams.clone(),
            long_polls: self.long_polls.clone(),
            hub: self.hub.clone(),
            ending: self.ending.clone(),
        }
    }

    async fn run<S>(&self, stream: S, site: Site, slot: &Slot)
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        let routes = if slot.is_overflow { &self.overflow_routes } else { &self.routes };
        let routes = TowerToHyperService::new(routes.clone());
        let service = service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(site.clone());
            routes.call(request)
        });
        let connection = http1::Builder::new()
            .keep_alive(!slot.is_overflow)
            .header_read_timeout(None)
            .max_buf_size(self.limits.head_bytes_max)
            .serve_connection(
                TokioIo::new(TimeoutStream::new(stream, self.limits.read_within, Arc::clone(&slot.activity))),
                service,
            );
        tokio::pin!(connection);
        let served = pin!(async {
            if let Some(ended) = self.ending.run_until_cancelled(&mut connection).await {
                return ended;
            }
            connection.as_mut().graceful_shutdown();
            connection.await
        });
        let ended = tokio::select! {
            biased;
            ended = repoll(served) => ended,
            () = slot.activity.timed_out(self.limits.idle_max, self.limits.head_within) => Ok(()),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "HTTP connection closed with an error");
        }
    }
}

/// Discards input until the client closes the connection. Closing it with unread input would reset it, and a client that sends its
/// whole body before it reads would never see the response.
async fn linger(mut stream: impl AsyncRead + AsyncWrite + Unpin) {
    // An error means that the client has disconnected.
    let _ = stream.shutdown().await;
    let mut rest = stream.take(LINGER_BYTES_MAX);
    let mut buffer = vec![0; 16 << 10];
    while let Ok(Ok(1..)) = tokio::time::timeout(LINGER_PAUSE_MAX, rest.read(&mut buffer)).await {}
}

fn tracked(routes: Router) -> Router {
    // Without `with_state`, axum would build the route of a handler again for each request.
    routes.layer(middleware::from_fn(track)).with_state(())
}

fn overflow_routes() -> Router {
    // Workers must be able to renew their leases while other callers occupy all slots.
    let long_polls = api::long_poll_routes().merge(rpc::routes()).route_layer(middleware::from_fn(guard));
    health::routes().merge(long_polls).fallback(async || {
        Problem::full("too many connections to this node: retry later, or use another node")
    })
}

fn routes() -> Router {
    let app = Router::new()
        .merge(metrics::routes())
        .merge(page::routes())
        .merge(api::routes())
        .merge(rpc::routes())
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
        .layer(middleware::from_fn(guard));
    // Health checks bypass the guard, because load balancers may send any `Host` or none.
    health::routes().merge(app)
}

/// Keeps the connection busy until the response has been sent, and records whether a request body was left unread.
async fn track(Extension(site): Extension<Site>, request: Request, next: Next) -> Response {
    let responding = site.activity.respond();
    let has_body = !request.body().is_end_stream();
    let response = next.run(request).await;
    responding.begin();
    site.rejected_body.store(has_body && !response.status().is_success(), Ordering::Relaxed);
    // The body owns the guard. Unlike `map_frame`, `map_err` preserves the length.
    response.map(|body| {
        Body::new(body.map_err(move |error| {
            let _ = &responding;
            error
        }))
    })
}

/// Rejects cross-site requests, and adds security headers that confine browsers to the web UI's own resources. Holds the budget
/// that a request's body reserves until its handler has finished.
async fn guard(Extension(site): Extension<Site>, mut request: Request, next: Next) -> Response {
    let reserved = Reserved::default();
    request.extensions_mut().insert(reserved.clone());
    let host = request.uri().authority().map(|authority| authority.as_str().to_owned());
    let is_own =
        |host: &str| site.names.has(host) || browser::covers(&site.backend.certificate_names(), host);
    let mut response = match browser::check(request.method(), host.as_deref(), request.headers(), is_own) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    drop(reserved);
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
