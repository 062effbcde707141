//! Sends the requests of the S3 client through hyper, rustls and ring. It follows no redirects and uses no proxy.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::{self, Client, connect};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse,
    HttpResponseBody, HttpService,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::{self, ClientConfig, RootCertStore};

use super::Error;
use crate::format::FILE_BYTES_MAX;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for which an unused connection is kept. Amazon S3 closes it after about 20 s.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);
const IDLE_CONNECTIONS_MAX: usize = 8;
/// The maximum size of `archive.ca_file`, in bytes.
const CA_BYTES_MAX: usize = 4 << 20;

/// Creates the HTTP clients for the bucket and for the credential services.
#[derive(Debug)]
pub(super) struct Connector(ClientConfig);

impl Connector {
    /// Loads the certificate authorities, if `uses_tls` is set. Blocks.
    #[expect(
        deprecated,
        reason = "ring has no post-quantum key exchange, but it is the only provider in the build"
    )]
    pub(super) fn new(ca_file: Option<&Path>, uses_tls: bool) -> Result<Self, Error> {
        let roots = if uses_tls { roots(ca_file)? } else { RootCertStore::empty() };
        let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions().map_err(Error::other)?;
        Ok(Self(builder.with_root_certificates(roots).with_no_client_auth()))
    }
}

fn roots(ca_file: Option<&Path>) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    let missing = if let Some(path) = ca_file {
        let pem = text::read_utf8(path, CA_BYTES_MAX).map_err(|error| {
            Error::other(format!("cannot use {}: {}", path.display(), text::with_causes(&error)))
        })?;
        roots.add_parsable_certificates(CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok));
        format!("{} contains no PEM certificate", path.display())
    } else {
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        "the node has no root certificates: install ca-certificates, or set archive.ca_file".to_owned()
    };
    if roots.is_empty() { Err(Error::other(missing)) } else { Ok(roots) }
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut tcp = connect::HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        let tls = HttpsConnectorBuilder::new().with_tls_config(self.0.clone());
        let allows_http = options.get_config_value(&ClientConfigKey::AllowHttp).as_deref() == Some("true");
        let tls = if allows_http { tls.https_or_http() } else { tls.https_only() };
        // The tasks of the connections end with the archive's runtime.
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_CONNECTIONS_MAX)
            .build(tls.enable_http1().wrap_connector(tcp));
        Ok(HttpClient::new(Service(client)))
    }
}

#[derive(Debug)]
struct Service(Client<HttpsConnector<connect::HttpConnector>, HttpRequestBody>);

#[async_trait]
impl HttpService for Service {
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
