//! Recording of the calls on one connection.

use std::sync::Arc;

use proto::TaskId;
use proto::api::describe::Description;
use proto::api::{self, ApiError, ApiErrorKind, ApiRequest, ApiResponse, Submitted, Via};
use proto::audit::AuditAnswer;
use proto::schedule::ScheduleOrder;
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;

use crate::outcome::{Outcome, outcome};
use crate::{Audit, Entry};

/// The client of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The caller's identity, such as `user:ada`; `unknown` if it cannot be determined.
    pub who: String,
    /// Origin of the connection: `unix`, or an address such as `127.0.0.1:41234`.
    pub from: String,
}

/// A request that is being executed. If it is dropped before [`end`](Self::end) is called, because the caller has disconnected,
/// its result is recorded as unknown.
#[derive(Debug)]
pub(crate) struct Call {
    audit: Audit,
    entry: Option<Entry>,
    /// True if the request contains parameters of a job, whose values a validation error may quote.
    has_params: bool,
}

impl Audit {
    /// Begins to record an authorized request. Returns none for read-only requests, and for those that another node has
    /// forwarded, since that node records them.
    pub(crate) fn begin(&self, caller: &Caller, request: &ApiRequest) -> Option<Call> {
        if api::via(request) == Via::Peer {
            return None;
        }
        let description = api::audited(request)?;
        let entry = Entry::new(caller, description, AuditAnswer::Unknown);
        Some(Call { audit: self.clone(), entry: Some(entry), has_params: has_params(request) })
    }

    /// Records a request that was denied because the caller lacks permission. `message` is the text that the caller receives.
    pub fn record_denial(&self, caller: &Caller, request: &ApiRequest, message: &str) {
        // `taskd task show --timeline` requests the task's entries for every user, and tolerates a denial.
        if let ApiRequest::Audit { filter, .. } = request
            && filter.on.as_ref().is_some_and(|on| on.parse::<TaskId>().is_ok())
        {
            return;
        }
        let entry = Entry::new(caller, api::description(request), AuditAnswer::Refused);
        self.record(Entry { message: Some(message.to_owned()), ..entry });
    }
}

impl Call {
    /// Records the request with its response.
    pub(crate) fn end(mut self, reply: &Result<ApiResponse, ServerError>) {
        let Some(mut entry) = self.entry.take() else { return };
        match reply {
            Ok(response) => entry.add(outcome(response)),
            Err(error) => entry.message = Some(error.to_string()),
        }
        if self.has_params && reply.as_ref().is_ok_and(is_invalid) {
            entry.message = Some("invalid job, parameters or options".to_owned());
        }
        self.audit.record(entry);
    }
}

fn has_params(request: &ApiRequest) -> bool {
    match request {
        ApiRequest::Submit { tasks, .. } => tasks.iter().any(|task| task.spec.rules().job.is_some()),
        ApiRequest::ScheduleOrder { order: ScheduleOrder::Add { spec, .. }, .. } => {
            spec.task.rules().job.is_some()
        }
        _ => false,
    }
}

/// Returns true if the response rejects a task or schedule as invalid.
fn is_invalid(response: &ApiResponse) -> bool {
    let invalid = |error: &ApiError| error.kind == ApiErrorKind::Invalid;
    match response {
        ApiResponse::Submit(Ok(tasks)) => {
            tasks.iter().any(|task| matches!(task, Submitted::Refused(error) if invalid(error)))
        }
        ApiResponse::Submit(Err(error)) | ApiResponse::ScheduleOrder(Err(error)) => invalid(error),
        _ => false,
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            let message = Some("the caller did not wait for the response".to_owned());
            self.audit.record(Entry { message, ..entry });
        }
    }
}

impl Entry {
    fn new(caller: &Caller, description: Description, response: AuditAnswer) -> Self {
        let (Caller { who, from }, call) = (caller.clone(), description.call.to_owned());
        Self {
            who,
            from,
            call,
            on: description.on,
            detail: description.detail,
            answer: response,
            message: None,
        }
    }

    /// Adds the outcome of the request. A full ID replaces its prefix.
    fn add(&mut self, outcome: Outcome) {
        self.on.retain(|known| !outcome.on.iter().any(|full| full.starts_with(known.as_str())));
        self.on.splice(0..0, outcome.on);
        let details = [self.detail.take(), outcome.detail].into_iter().flatten();
        self.detail = details.reduce(|first, second| format!("{first}; {second}"));
        (self.answer, self.message) = (outcome.answer, outcome.message);
    }
}

/// An API server that records the state-changing requests that it executes.
#[derive(Clone, Debug)]
pub struct Recorded<S> {
    inner: S,
    audit: Audit,
    caller: Arc<Caller>,
}

impl<S> Recorded<S> {
    /// Wraps the server of a connection from `caller`.
    pub fn new(inner: S, audit: Audit, caller: Caller) -> Self {
        Self { inner, audit, caller: Arc::new(caller) }
    }
}

impl<S: Serve<Req = ApiRequest, Resp = ApiResponse>> Serve for Recorded<S> {
    type Req = ApiRequest;
    type Resp = ApiResponse;

    async fn serve(self, context: Context, request: ApiRequest) -> Result<ApiResponse, ServerError> {
        let call = self.audit.begin(&self.caller, &request);
        let is_sync = matches!(request, ApiRequest::WorkerSync { via: Via::Client, .. });
        let session = is_sync.then(|| api::description(&request));
        let reply = self.inner.serve(context, request).await;
        // Only the sync that starts a session is recorded.
        if let (Some(session), Ok(response @ ApiResponse::WorkerSync(Ok(synced)))) = (session, &reply)
            && synced.registered
        {
            let mut entry = Entry::new(&self.caller, session, AuditAnswer::Done);
            entry.add(outcome(response));
            self.audit.record(entry);
        }
        if let Some(call) = call {
            call.end(&reply);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::Duration;

    use clock::BootClock;
    use proto::api::{ApiError, ApiErrorKind};
    use proto::audit::{AuditEntry, AuditFilter};

    use super::*;
    use crate::{Limits, Writer};

    fn start(directory: &Path) -> Writer {
        let node = "n1".parse().unwrap();
        Writer::start(node, directory.to_owned(), BootClock::shared(), Limits::default()).unwrap()
    }

    fn ada() -> Caller {
        Caller { who: "user:ada".to_owned(), from: "unix".to_owned() }
    }

    /// Stops the writer and returns the log's entries, oldest first.
    async fn entries(writer: Writer) -> Vec<AuditEntry> {
        let audit = writer.audit();
        assert!(writer.stop(Duration::from_secs(10)).await);
        let mut page = audit.search(AuditFilter::default()).await;
        assert_eq!(page.missing, []);
        page.entries.reverse();
        page.entries
    }

    async fn serve(
        server: &Recorded<impl Serve<Req = ApiRequest, Resp = ApiResponse> + Clone>,
        request: ApiRequest,
    ) {
        server.clone().serve(tarpc::context::current(), request).await.unwrap();
    }

    #[tokio::test]
    async fn orders_are_recorded_by_the_node_that_the_client_called() {
        let dir = tempfile::tempdir().unwrap();
        let writer = start(dir.path());
        let full = TaskId::from_u128(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef);
        let inner = tarpc::server::serve(move |_, request| async move {
            Ok(match request {
                ApiRequest::RetryWithDependents { id, .. } if id == "0123" => {
                    ApiResponse::RetryWithDependents(Ok(vec![full, TaskId::from_u128(1)]))
                }
                ApiRequest::RetryWithDependents { .. } => ApiResponse::RetryWithDependents(Err(
                    ApiError::new(ApiErrorKind::NotFound, "there is no such task"),
                )),
                _ => ApiResponse::ConfigHistory(Ok(Vec::new())),
            })
        });
        let server = Recorded::new(inner, writer.audit(), ada());
        let retry = |via, id: &str| ApiRequest::RetryWithDependents { via, id: id.to_owned() };
        serve(&server, retry(Via::Client, "0123")).await;
        serve(&server, retry(Via::Peer, "0123")).await;
        serve(&server, ApiRequest::ConfigHistory { via: Via::Client }).await;
        serve(&server, retry(Via::Client, "4567")).await;
        let entries = entries(writer).await;
        assert_eq!(entries.len(), 2, "neither the forwarded call nor the one that reads: {entries:?}");
        assert_eq!((entries[0].who.as_str(), entries[0].from.as_str()), ("user:ada", "unix"));
        assert_eq!(entries[0].call, "retry_with_dependents");
        assert_eq!(entries[0].on, [full.to_string(), TaskId::from_u128(1).to_string()]);
        assert_eq!(entries[0].answer, AuditAnswer::Done);
        assert_eq!(
            (entries[1].answer, entries[1].on.as_slice()),
            (AuditAnswer::Failed, &["4567".to_owned()][..])
        );
        assert_eq!(entries[1].message.as_deref(), Some("there is no such task"));
    }

    #[tokio::test]
    async fn a_caller_that_disconnects_leaves_an_entry_and_so_does_one_that_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let writer = start(dir.path());
        let inner = tarpc::server::serve(|_, _: ApiRequest| std::future::pending());
        let server = Recorded::new(inner, writer.audit(), ada());
        let cancel = ApiRequest::Cancel { via: Via::Client, id: "0123".to_owned() };
        let answer = tokio::time::timeout(Duration::from_millis(10), serve(&server, cancel)).await;
        assert!(answer.is_err());
        let show = ApiRequest::Show { via: Via::Client, id: "4567".to_owned() };
        writer.audit().record_denial(&ada(), &show, "ada may not see this task");
        let audit = |on: String| {
            let filter = AuditFilter { on: Some(on), ..AuditFilter::default() };
            ApiRequest::Audit { via: Via::Client, filter }
        };
        writer.audit().record_denial(&ada(), &audit("backup".to_owned()), "ada may not read the audit log");
        writer.audit().record_denial(
            &ada(),
            &audit(TaskId::from_u128(7).to_string()),
            "nor that of a timeline",
        );
        let entries = entries(writer).await;
        let told = entries.iter().map(|entry| (entry.call.as_str(), entry.on.concat(), entry.answer));
        let expected = [
            ("cancel", "0123".to_owned(), AuditAnswer::Unknown),
            ("show", "4567".to_owned(), AuditAnswer::Refused),
            ("audit", String::new(), AuditAnswer::Refused),
        ];
        assert_eq!(told.collect::<Vec<_>>(), expected);
    }
}
