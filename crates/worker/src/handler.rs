//! The application's handlers. Everything here that concerns an attempt runs on the executor.

use std::fmt;
use std::sync::Arc;

use client::values::Value;
use executor::{Executor, Scope};
use futures::future::BoxFuture;
use proto::value::Reference;
use proto::worker::WorkerStart;
use serde::Serialize;
use tracing::Instrument;

use crate::children::Children;
use crate::context::{ATTEMPT, Context, Details, Shared, TRACEPARENT};
use crate::download::{DownloadError, Downloads};
use crate::error::FailedTask;
use crate::failure::{BoxError, Raised, Retry};
use crate::kind::Kind;
use crate::payload::Payload;

/// The way in which a handler or the upload of its result has ended.
#[derive(Debug)]
pub(crate) enum Returned {
    /// The result as JSON, unless it is `null`.
    Result(Option<String>),
    /// The result is stored as a large value.
    Uploaded {
        reference: String,
        value: Value,
    },
    Error(Raised),
    /// The handler was not called, because a large value cannot be downloaded at present.
    Unavailable(String),
    /// The handler was not called, because it cannot parse the arguments.
    Mismatch(String),
    /// The handler returned after it was cancelled, so its work may be incomplete.
    Interrupted,
}

impl Returned {
    /// Fails the task without a retry.
    pub(crate) fn permanent(message: &str) -> Self {
        Self::Error(Raised::new(Retry::Never, message))
    }
}

impl From<DownloadError> for Returned {
    fn from(error: DownloadError) -> Self {
        match error {
            DownloadError::Temporary(message) => Self::Unavailable(message),
            DownloadError::Permanent(message) => Self::permanent(&message),
        }
    }
}

type Handler = Arc<dyn Fn(Context, Payload) -> BoxFuture<'static, Returned> + Send + Sync>;

/// The handlers of a worker, sorted by kind.
#[derive(Default)]
pub struct Handlers(Vec<(&'static str, Handler)>);

impl Handlers {
    /// Adds the handler of `K`.
    pub fn add<K, F, E>(&mut self, handler: impl Fn(Context, K) -> F + Send + Sync + 'static)
    where
        K: Kind,
        F: Future<Output = Result<K::Output, E>> + Send + 'static,
        E: Into<BoxError> + 'static,
    {
        let erased: Handler = Arc::new(move |context, payload| {
            let cancelled = context.scope.cancelled.clone();
            let running = payload.decode().map(|request| Box::pin(handler(context, request)));
            Box::pin(async move {
                match running {
                    Ok(running) => match running.await {
                        _ if cancelled.is_cancelled() => Returned::Interrupted,
                        Ok(output) => succeeded(&output),
                        Err(error) => Returned::Error(Raised::of(error)),
                    },
                    Err(error) => Returned::Mismatch(format!("invalid arguments for {}: {error}", K::NAME)),
                }
            })
        });
        let position = self.0.partition_point(|(kind, _)| *kind < K::NAME);
        self.0.insert(position, (K::NAME, erased));
    }

    /// Returns true if there is no handler.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the kinds in alphabetical order, including duplicates.
    pub(crate) fn kinds(&self) -> Vec<String> {
        self.0.iter().map(|(kind, _)| (*kind).to_owned()).collect()
    }

    /// Returns the future of an attempt, or `None` if its kind has no handler.
    pub(crate) fn prepare(
        &self,
        start: WorkerStart,
        shared: Arc<Shared>,
        scope: Scope,
        executor: Executor,
        downloads: Arc<Downloads>,
    ) -> Option<BoxFuture<'static, Returned>> {
        let position = self.0.binary_search_by_key(&start.kind.as_str(), |(kind, _)| kind).ok()?;
        let results = start.inputs.iter().filter_map(|input| input.result.as_ref());
        if results.chain([&start.payload]).all(|text| Reference::parse(text).is_none()) {
            // The attempt must not count as transferring while it waits for a thread.
            shared.start();
        }
        Some(Box::pin(run(Arc::clone(&self.0[position].1), start, shared, scope, executor, downloads)))
    }
}

impl fmt::Debug for Handlers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kinds().fmt(f)
    }
}

/// Downloads and parses the arguments of an attempt. Takes them out of `start`, so that they are freed.
async fn arguments(start: &mut WorkerStart, downloads: &Downloads) -> Result<Payload, Returned> {
    let invalid = |error| Returned::permanent(&format!("invalid payload: {error}"));
    let mut inputs = std::mem::take(&mut start.inputs);
    downloads.resolve("the arguments", vec![&mut start.payload]).await?;
    let mut payload = Payload::parse(&std::mem::take(&mut start.payload)).map_err(invalid)?;
    if payload.uses_inputs() {
        let results = inputs.iter_mut().filter_map(|input| input.result.as_mut()).collect();
        downloads.resolve("the results of the dependencies", results).await?;
        payload.pass(inputs).map_err(invalid)?;
    }
    Ok(payload)
}

async fn run(
    handler: Handler,
    mut start: WorkerStart,
    shared: Arc<Shared>,
    scope: Scope,
    executor: Executor,
    downloads: Arc<Downloads>,
) -> Returned {
    let parsed = tokio::select! {
        biased;
        parsed = arguments(&mut start, &downloads) => parsed,
        () = scope.cancelled.cancelled() => Err(Returned::Interrupted),
    };
    let mut payload = match parsed {
        Ok(payload) => payload,
        Err(returned) => return returned,
    };
    shared.start();
    let traceparent = payload.traceparent.take();
    let span = tracing::info_span!(
        target: "taskd_worker",
        "task",
        kind = %start.kind,
        id = %start.attempt.task,
        attempt = start.attempt.number,
        traceparent,
    );
    let details = Details {
        token: start.token,
        retries_left: start.retries_left,
        checkpoint: start.checkpoint,
        traceparent: traceparent.clone(),
        headers: payload.headers.take().unwrap_or_default(),
        failed_task: start.failure.map(|task| FailedTask::new(*task)),
        nominal: start.nominal,
    };
    // This reference keeps the children running if the handler drops its context.
    let children = Arc::new(Children::new(&scope, executor, shared.clone()));
    let context = Context {
        shared: Arc::clone(&shared),
        details: Arc::new(details),
        scope,
        children: Arc::clone(&children),
    };
    let handled = TRACEPARENT.scope(traceparent, async { handler(context, payload).await });
    ATTEMPT.scope(shared, handled.instrument(span)).await
}

fn succeeded(output: &impl Serialize) -> Returned {
    match serde_json::to_string(output) {
        Ok(json) => Returned::Result((json != "null").then_some(json)),
        Err(error) => Returned::permanent(&format!("cannot serialize the result: {error}")),
    }
}
