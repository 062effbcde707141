//! Sends the requests of the S3 client through hyper, rustls and ring. It follows no redirects and uses no proxy.

use std::io;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use hyper::Uri;
use hyper_util::client::legacy::{self, Client, connect};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tls::outbound::{self, Stream, Trust};
use tower::BoxError;

use super::Error;
use crate::format::FILE_BYTES_MAX;

/// The time for which an unused connection is kept. Amazon S3 closes it after about 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 8;
/// The maximum size of `archive.ca_file`, in bytes.
const CA_BYTES_MAX: usize = 4 << 20;

/// Creates the HTTP clients for the bucket and for the credential services.
#[derive(Debug)]
pub(super) struct Connector(Option<Trust>);

impl Connector {
    /// Loads the certificate authorities, if `uses_tls` is set. Blocks.
    pub(super) fn new(ca_file: Option<&Path>, uses_tls: bool) -> Result<Self, Error> {
        uses_tls.then(|| trust(ca_file)).transpose().map(Self).map_err(Error::other)
    }
}

fn trust(ca_file: Option<&Path>) -> Result<Trust, String> {
    let missing = "the node has no root certificates: install ca-certificates, or set archive.ca_file";
    let Some(path) = ca_file else {
        return Trust::new("archive.ca_file", None).ok_or_else(|| missing.to_owned());
    };
    let pem = text::read_utf8(path, CA_BYTES_MAX)
        .map_err(|error| format!("cannot use {}: {}", path.display(), text::with_causes(&error)))?;
    Trust::new("archive.ca_file", Some(pem.as_bytes()))
        .ok_or_else(|| format!("{} contains no PEM certificate", path.display()))
}

/// A stream that the connection pool accepts.
trait Pooled: Stream {}

impl<S: Stream> Pooled for S {}

impl connect::Connection for Box<dyn Pooled> {
    fn connected(&self) -> connect::Connected {
        connect::Connected::new()
    }
}

async fn open(uri: Uri, trust: Option<Trust>, plain: bool) -> Result<TokioIo<Box<dyn Pooled>>, BoxError> {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let tcp = |default_port| outbound::connect(host, uri.port_u16().unwrap_or(default_port));
    Ok(TokioIo::<Box<dyn Pooled>>::new(match (uri.scheme_str().unwrap_or_default(), trust) {
        ("https", Some(trust)) => Box::new(trust.encrypt(host, Box::new(tcp(443).await?)).await?),
        ("http", _) if plain => Box::new(tcp(80).await?),
        (scheme, _) => return Err(format!("unsupported scheme {scheme}").into()),
    }))
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let trust = self.0.clone();
        // The tasks of the connections stop with the archive's runtime.
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(tower::service_fn(move |uri| Box::pin(open(uri, trust.clone(), allows_http))));
        Ok(HttpClient::new(Service(client)))
    }
}

#[derive(Debug)]
struct Service<C>(Client<C, HttpRequestBody>);

#[async_trait]
impl<C: connect::Connect + Clone + std::fmt::Debug + Send + Sync + 'static> HttpService for Service<C> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let server = request.uri().authority().map(ToString::to_string).unwrap_or_default();
        let response = self.0.request(request).await.map_err(|error| request_error(&server, &error))?;
        // The S3 client allocates the length that a response announces.
        if hyper::body::Body::size_hint(response.body()).lower() > 16 * FILE_BYTES_MAX {
            return Err(HttpError::new(HttpErrorKind::Decode, io::Error::other("the response is too large")));
        }
        Ok(response.map(|body| {
            let body = Limited::new(body, FILE_BYTES_MAX as usize);
            HttpResponseBody::new(
                body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error)),
            )
        }))
    }
}

fn request_error(server: &str, error: &legacy::Error) -> HttpError {
    let mut root: &dyn std::error::Error = error;
    while let Some(source) = root.source() {
        root = source;
    }
    // The S3 client repeats requests after both kinds. That is safe because every request of the archive is idempotent.
    let (kind, message) = if error.is_connect() {
        (HttpErrorKind::Connect, format!("cannot connect to {server}: {root}"))
    } else {
        (HttpErrorKind::Request, format!("the request to {server} failed: {root}"))
    };
    HttpError::new(kind, io::Error::other(message))
}
