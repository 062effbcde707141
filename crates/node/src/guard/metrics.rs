//! Calls of the API, by method and result.

use instruments::{ByName, ByValue, Registry, Value};
use proto::api::{ApiError, ApiErrorKind, ApiRequest};
use tarpc::RequestName;

/// Upper bound on the methods that are counted apart. The API has fewer than fifty.
const METHODS_MAX: usize = 64;

/// Results of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
enum CallResult {
    Done,
    /// The caller may not make the call.
    Refused,
    Failed,
    /// It is not known whether the call was carried out.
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

/// Counters of the calls that clients make, over RPC and HTTP. Cheap to clone: clones count together.
#[derive(Clone, Debug)]
pub(crate) struct Requests(ByName<ByValue<CallResult>>);

impl Default for Requests {
    fn default() -> Self {
        Self(ByName::new("method", [], METHODS_MAX, ByValue::default))
    }
}

/// A call that is being answered.
#[derive(Debug)]
pub(crate) struct Call(ByValue<CallResult>);

impl Requests {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("api_requests", "Number of client requests handled by this node", self.0.clone());
    }

    /// Begins to count a call, which counts once its answer is known.
    pub(crate) fn begin(&self, request: &ApiRequest) -> Call {
        let name = request.name();
        self.begin_named(name.strip_prefix("Api.").unwrap_or(name))
    }

    /// Begins to count a call of the RPC `method`.
    pub(crate) fn begin_named(&self, method: &str) -> Call {
        Call(self.0.of(method).clone())
    }
}

impl Call {
    /// Counts the call. `failure` is the error that it was answered with, if any.
    pub(crate) fn end(&self, failure: Option<&ApiError>) {
        self.0.of(failure.into()).inc();
    }
}
