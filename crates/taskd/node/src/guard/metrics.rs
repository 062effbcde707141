//! Counters of API calls, by method and result.

use std::sync::Arc;

use instruments::{ByName, ByValue, Registry, Value};
use proto::api::{ApiError, ApiErrorKind, Method};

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
        Self(ByName::new("method", [], Method::ALL.len(), ByValue::default))
    }
}

/// A call in progress.
#[derive(Debug)]
pub(crate) struct Call(Arc<ByValue<CallResult>>);

impl Requests {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("api_requests", "Number of client requests handled by this node", self.0.clone());
    }

    /// Starts tracking a call, which is counted once its result is known.
    pub(crate) fn begin(&self, method: Method) -> Call {
        Call(self.0.of(method.declaration().name))
    }
}

impl Call {
    /// Counts the call. `failure` is the error in its response, if any.
    pub(crate) fn end(&self, failure: Option<&ApiError>) {
        self.0.of(failure.into()).inc();
    }
}
