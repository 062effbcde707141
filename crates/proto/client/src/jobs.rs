//! Jobs, runs, acknowledgments and notification targets.

use std::time::Duration;

use proto::api::call;
use proto::gate::{Signal, SignalReceipt};
use proto::job::{JobList, JobName, Resume, ResumePlan, RunQuery, RunView};
use proto::notify::TargetStatus;
use proto::operate::Annotation;
use proto::task::TaskView;
use proto::workflow::{Message, MessageReceipt};

use super::{CallError, Client, Repeat, TimeLimits};

/// The time that the leader may need to deliver a test message, in addition to the usual timeout of a call.
const DELIVERY_WITHIN: Duration = Duration::from_secs(30);

/// The calls for jobs and notifications. They are not methods of [`Client`], which would make their types public API.
///
/// Each call fails if the leader or the contacted node runs a release before 0.3.0. See [`CallError`] for other errors.
pub trait JobCalls {
    /// Lists the jobs, or only the one with this name.
    fn jobs(&self, name: Option<JobName>) -> impl Future<Output = Result<JobList, CallError>>;

    /// Returns the run with the given ID or unique ID prefix, with the states of its steps.
    fn run(&self, id: &str, query: RunQuery) -> impl Future<Output = Result<RunView, CallError>>;

    /// Cancels a run together with its cleanups. Requires release 0.4.0.
    fn cancel_without_cleanup(&self, id: &str) -> impl Future<Output = Result<TaskView, CallError>>;

    /// Resumes a run with options, or only returns the plan for doing so. Requires release 0.4.0.
    fn resume_run(&self, id: &str, options: Resume) -> impl Future<Output = Result<ResumePlan, CallError>>;

    /// Sends a signal to a run or to its waiting step. The node sets [`Signal::by`] to the caller. Requires release 0.4.0.
    fn signal(&self, id: &str, signal: Signal) -> impl Future<Output = Result<SignalReceipt, CallError>>;

    /// Sends a message to a workflow. The node sets [`Message::by`] to the caller. Requires release 0.5.0.
    fn send_message(
        &self,
        id: &str,
        message: Message,
    ) -> impl Future<Output = Result<MessageReceipt, CallError>>;

    /// Ends a sleep early, and returns its task. Requires release 0.5.0.
    fn wake(&self, id: &str, step: Option<String>) -> impl Future<Output = Result<TaskView, CallError>>;

    /// Records that a task's failure needs no further attention. The node sets [`Annotation::by`] to the caller.
    fn acknowledge(
        &self,
        id: &str,
        annotation: Annotation,
    ) -> impl Future<Output = Result<TaskView, CallError>>;

    /// Lists the notification targets with their delivery states.
    fn notify_targets(&self) -> impl Future<Output = Result<Vec<TargetStatus>, CallError>>;

    /// Has the leader send a test message to a notification target, and returns a description of the receiver's response.
    fn notify_test(&self, target: &str) -> impl Future<Output = Result<String, CallError>>;
}

impl JobCalls for Client {
    async fn jobs(&self, name: Option<JobName>) -> Result<JobList, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::jobs(name)).await
    }

    async fn run(&self, id: &str, query: RunQuery) -> Result<RunView, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::run(id.to_owned(), query)).await
    }

    async fn cancel_without_cleanup(&self, id: &str) -> Result<TaskView, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::cancel_without_cleanup(id.to_owned())).await
    }

    async fn resume_run(&self, id: &str, options: Resume) -> Result<ResumePlan, CallError> {
        let repeat = if options.dry_run { Repeat::Yes } else { Repeat::No };
        self.call(TimeLimits::short(), repeat, call::resume_run(id.to_owned(), options)).await
    }

    async fn signal(&self, id: &str, signal: Signal) -> Result<SignalReceipt, CallError> {
        // A resent signal could approve the next gate with this name.
        self.call(TimeLimits::short(), Repeat::No, call::signal(id.to_owned(), signal)).await
    }

    async fn send_message(&self, id: &str, message: Message) -> Result<MessageReceipt, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::send_message(id.to_owned(), message)).await
    }

    async fn wake(&self, id: &str, step: Option<String>) -> Result<TaskView, CallError> {
        // A resent request could end the next sleep.
        self.call(TimeLimits::short(), Repeat::No, call::wake(id.to_owned(), step)).await
    }

    async fn acknowledge(&self, id: &str, annotation: Annotation) -> Result<TaskView, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::acknowledge(id.to_owned(), annotation)).await
    }

    async fn notify_targets(&self) -> Result<Vec<TargetStatus>, CallError> {
        self.call(TimeLimits::short(), Repeat::Yes, call::notify_targets()).await
    }

    async fn notify_test(&self, target: &str) -> Result<String, CallError> {
        self.call(TimeLimits::poll(DELIVERY_WITHIN), Repeat::No, call::notify_test(target.to_owned())).await
    }
}
