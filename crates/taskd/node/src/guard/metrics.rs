//! Counters of API calls, by method and result.

use instruments::{ByName, ByValue, Registry, Value};
use proto::api::{ApiError, ApiErrorKind, ApiRequest};
use tarpc::RequestName;

/// The maximum number of methods that are counted separately. It must cover all methods of the API.
const METHODS_MAX: usize = 64;

/// Results of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
enum CallResult {
    Done,
    /// The call was denied.
    Refused,
    Failed,
    /// The call may or may not have been executed.
    Unknown,
}

impl Value for CallResult {
    const LABEL: &'static str = "result";
}

impl From<Option<&ApiError>> for CallResult {
    fn from(failure: Option<&ApiError>) -> Self {
        match failure {
            None => Self::Done,
            Some(error) if error.is_forbidden() => Self::Refused,
            Some(error) if error.kind == ApiErrorKind::Unknown => Self::Unknown,
            Some(_) => Self::Failed,
        }
    }
}

/// Counters of client calls over RPC and HTTP. Clones share the counters.
#[derive(Clone, Debug)]
pub(crate) struct Requests(ByName<ByValue<CallResult>>);

impl Default for Requests {
    fn default() -> Self {
        Self(ByName::new("method", [], METHODS_MAX, ByValue::default))
    }
}

/// A call in progress.
#[derive(Debug)]
pub(crate) struct Call(ByValue<CallResult>);

impl Requests {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("api_requests", "Number of client requests handled by this node", self.0.clone());
    }

    /// Starts tracking a call, which is counted once its result is known.
    pub(crate) fn begin(&self, request: &ApiRequest) -> Call {
        let name = request.name();
        self.begin_named(name.strip_prefix("Api.").unwrap_or(name))
    }

    /// Starts tracking a call of the RPC `method`.
    pub(crate) fn begin_named(&self, method: &str) -> Call {
        Call(self.0.of(method).clone())
    }
}

impl Call {
    /// Counts the call. `failure` is the error in its response, if any.
    pub(crate) fn end(&self, failure: Option<&ApiError>) {
        self.0.of(failure.into()).inc();
    }
}
