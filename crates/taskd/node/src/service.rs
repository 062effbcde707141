//! Task services written in Rust: typed payload in, typed output out.
//!
//! `crates/taskd/src/service.rs` documents the guarantees, and lists the items that are public API.

mod context;
mod error;

use std::fmt;
use std::sync::Arc;

use runner::{InvalidPayload, Work};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use context::{Context, SaveError, Token};
pub use error::TaskError;

/// Executes tasks of one kind in this process. See the `taskd::service` module for an example and the guarantees.
pub trait Service: Send + Sync + 'static {
    /// The task's payload, deserialized from JSON. An empty payload is treated as `null`, which `()` and `Option` accept.
    type Payload: DeserializeOwned + Send + 'static;
    /// The task's output, serialized as JSON. Use `()` if there is none. An output of up to 256 KiB is also
    /// stored as the task's result.
    type Output: Serialize + Send + 'static;

    /// Executes one attempt.
    ///
    /// A future that blocks its thread delays nothing else, but cannot be stopped until it yields. Check
    /// [`Context::is_cancelled`] in long computations.
    ///
    /// # Errors
    /// An error fails the attempt. The task is retried if it has retries left, unless the error is
    /// [permanent](TaskError::permanent).
    ///
    /// # Cancel safety
    /// When the attempt is cancelled, the future must return within the task's stop grace (`stop_grace`, or else the node's
    /// `tasks.kill_grace`). After that, it may be dropped at any await point.
    fn run(
        &self,
        context: Context,
        payload: Self::Payload,
    ) -> impl Future<Output = Result<Self::Output, TaskError>> + Send;
}

/// Adapts a [`Service`], whose payload has a type, to the runner, which passes payloads as bytes.
pub(crate) struct Typed<S> {
    kind: Arc<str>,
    service: Arc<S>,
}

impl<S> Typed<S> {
    pub(crate) fn new(kind: String, service: S) -> Self {
        Self { kind: kind.into(), service: Arc::new(service) }
    }
}

impl<S> fmt::Debug for Typed<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Typed").field("kind", &self.kind).finish_non_exhaustive()
    }
}

impl<S: Service> runner::TaskService for Typed<S> {
    fn prepare(&self, mut task: runner::Task) -> Result<Work, InvalidPayload> {
        let kind = Arc::clone(&self.kind);
        let service = Arc::clone(&self.service);
        // Deserialization is application code, so it must not run on the runner's loop.
        Ok(Work::InProcess(Box::pin(async move {
            let payload = parse::<S::Payload>(&std::mem::take(&mut task.payload))
                .map_err(|what| TaskError::permanent(format!("invalid payload for kind {kind:?}: {what}")))?;
            let output = service.run(Context::begin(task), payload).await?;
            let output = serde_json::to_vec(&output).map_err(|error| {
                TaskError::permanent(format!("cannot serialize the task output as JSON: {error}"))
            })?;
            Ok(if output == b"null" { Vec::new() } else { output })
        })))
    }
}

/// Parses the payload, or describes the invalid field.
fn parse<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    let payload = if payload.is_empty() { b"null" } else { payload };
    let mut json = serde_json::Deserializer::from_slice(payload);
    let parsed = serde_path_to_error::deserialize(&mut json).map_err(|error| {
        let path = error.path().to_string();
        if path == "." { error.inner().to_string() } else { format!("field `{path}`: {}", error.inner()) }
    })?;
    json.end().map_err(|error| error.to_string())?;
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    #[expect(dead_code, reason = "it is only parsed")]
    struct Scrub {
        volume: String,
        chunk: Option<Chunk>,
    }

    #[derive(Debug, Deserialize)]
    #[expect(dead_code, reason = "it is only parsed")]
    struct Chunk {
        bytes: u32,
    }

    #[test]
    fn what_does_not_fit_is_named() {
        for (payload, says) in [
            (r"{}", "missing field `volume`"),
            (r#"{"volume": 7}"#, "field `volume`: invalid type: integer `7`, expected a string"),
            (
                r#"{"volume": "v", "chunk": {"bytes": -1}}"#,
                "field `chunk.bytes`: invalid value: integer `-1`",
            ),
            (r#"{"volume": "v", "size": 1}"#, "unknown field `size`"),
            (r#"{"volume": "v"} x"#, "trailing characters"),
            ("", "invalid type: null"),
            ("scrub it", "expected value"),
        ] {
            let what = parse::<Scrub>(payload.as_bytes()).unwrap_err();
            assert!(what.contains(says), "{what:?} should say {says:?}");
        }
        assert!(parse::<Scrub>(br#"{"volume": "v"}"#).is_ok() && parse::<()>(b"").is_ok());
    }
}
