//! The trace context of submissions.

use std::fmt;
use std::sync::Arc;

use super::Client;
use crate::context::TRACEPARENT;

/// The application's function that returns the current trace context.
#[derive(Clone)]
pub(super) struct Source(Arc<dyn Fn() -> Option<String> + Send + Sync>);

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Source(..)")
    }
}

impl Client {
    /// Returns a client that calls `source` at each submission, and passes the W3C `traceparent` that it
    /// returns to the task's handler, in any language. Both clients share their connections.
    ///
    /// If `source` returns `None` or an invalid value, a submission from a handler has the trace context of
    /// its attempt, and any other has none.
    ///
    /// # Examples
    /// ```
    /// # use worker as taskd_worker;
    /// # #[derive(serde::Serialize, serde::Deserialize)]
    /// # struct Mail { user: u64 }
    /// # impl taskd_worker::Kind for Mail { const NAME: &str = "app.mail"; type Output = (); }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> anyhow::Result<()> {
    /// # let client = taskd_worker::Client::for_test();
    /// let header = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    /// client.with_traceparent(move || Some(header.to_owned())).enqueue(&Mail { user: 7 }).await?;
    /// assert_eq!(client.submitted::<Mail>()?[0].traceparent.as_deref(), Some(header));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_traceparent(&self, source: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self { backend: Arc::clone(&self.backend), traceparent: Some(Source(Arc::new(source))) }
    }

    pub(super) fn current_traceparent(&self) -> Option<String> {
        let own = self.traceparent.as_ref().and_then(|source| source.0()).filter(|text| is_valid(text));
        own.or_else(|| TRACEPARENT.try_with(Clone::clone).ok().flatten())
    }
}

/// Checks the form `VERSION-TRACE-SPAN-FLAGS` (W3C Trace Context, section 3.2). The value may be a header of
/// an untrusted request, and OpenTelemetry has IDs of zero outside of a span.
fn is_valid(text: &str) -> bool {
    let is_hex = |field: &str, digits| {
        field.len() == digits && field.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, digits| is_hex(field, digits) && field.bytes().any(|byte| byte != b'0');
    let fields: Vec<_> = text.splitn(4, '-').collect();
    let [version, trace, span, flags] = fields[..] else { return false };
    is_hex(version, 2) && version != "ff" && is_id(trace, 32) && is_id(span, 16) && is_hex(flags, 2)
}
