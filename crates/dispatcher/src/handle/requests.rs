//! Maps the requests that the dispatcher serves without other components to their implementations.

use std::time::Duration;

use futures::future::BoxFuture;
use proto::api::{ApiError, ApiErrorKind, ApiRequest as Request, ApiResponse as Response, rejection};

use super::Handle;

impl Handle {
    /// Executes an authorized request. The response to a change follows its commit.
    pub fn serve(&self, request: Request) -> BoxFuture<'_, Response> {
        // The caller's crate would compile an unboxed future, with all the generic code that it uses.
        Box::pin(self.respond(request))
    }

    async fn respond(&self, request: Request) -> Response {
        match request {
            Request::Submit { tasks, .. } => Response::Submit(self.submit(tasks).await),
            Request::CompareTasks { tasks, .. } => Response::CompareTasks(self.compare_tasks(tasks).await),
            Request::Cancel { id, .. } => Response::Cancel(self.cancel(id).await),
            Request::Retry { id, .. } => Response::Retry(self.retry(id).await),
            Request::RetryWithDependents { id, .. } => {
                Response::RetryWithDependents(self.retry_with_dependents(id).await)
            }
            Request::RetryIgnoringDependencies { id, with_dependents, .. } => {
                Response::RetryIgnoringDependencies(
                    self.retry_ignoring_dependencies(id, with_dependents).await,
                )
            }
            Request::ScheduleOrder { order, .. } => Response::ScheduleOrder(self.schedule_order(order).await),
            Request::Backfill { name, request, .. } => Response::Backfill(self.backfill(name, request).await),
            Request::RepeatRun { name, request, .. } => {
                Response::RepeatRun(self.repeat_run(name, *request).await)
            }
            Request::Schedule { name, .. } => Response::Schedule(self.schedule(name).await),
            Request::Schedules { after, .. } => Response::Schedules(self.schedules(after).await),
            Request::Operate { order, .. } => Response::Operate(self.operate(order).await),
            Request::Operations { .. } => Response::Operations(self.operations().await),
            Request::WorkerSync { session, request, .. } => {
                Response::WorkerSync(self.worker_sync(session, request).await)
            }
            Request::WriteOutput { session, request, .. } => {
                Response::WriteOutput(self.write_output(session, request).await)
            }
            Request::ReadStreams { request, access, .. } => {
                Response::ReadStreams(self.read_streams(request, access).await)
            }
            Request::Workers { .. } => Response::Workers(self.workers().await),
            Request::Changes { after, patience_ms, .. } => {
                Response::Changes(self.changes(after, Duration::from_millis(patience_ms)).await)
            }
            Request::Failures { kind, .. } => Response::Failures(
                self.query(move |driver, _| Ok(driver.core.db().failures(kind.as_deref()))).await,
            ),
            Request::PreviewCancel { id, .. } => Response::PreviewCancel(
                self.query(move |driver, now| driver.core.preview_cancel(now, &id)).await,
            ),
            Request::CancelWaiting { id, .. } => Response::CancelWaiting(self.cancel_waiting(id).await),
            Request::CancelWithoutCleanup { id, .. } => Response::CancelWithoutCleanup(
                self.change(move |driver, now| driver.core.engine.cancel_without_cleanup(now, &id)).await,
            ),
            Request::RunNow { id, .. } => {
                Response::RunNow(self.change(move |driver, now| driver.core.engine.run_now(now, &id)).await)
            }
            Request::Acknowledge { id, said, .. } => Response::Acknowledge(
                self.change(move |driver, now| driver.core.engine.acknowledge(now, &id, said)).await,
            ),
            Request::ResumeRun { id, options, .. } => Response::ResumeRun(
                self.change(move |driver, now| driver.core.resume_run(now, &id, &options)).await,
            ),
            Request::Signal { id, signal, .. } => {
                Response::Signal(self.change(move |driver, now| driver.core.signal(now, &id, &signal)).await)
            }
            Request::SendMessage { id, message, .. } => Response::SendMessage(
                self.change(move |driver, now| driver.core.send_message(now, &id, message)).await,
            ),
            Request::SendOrStart { task, message, .. } => Response::SendOrStart(
                self.change(move |driver, now| {
                    driver.with_room(|core, room| core.send_or_start(now, &task, message, room))
                })
                .await,
            ),
            Request::DeliverWebhook { request, .. } => {
                Response::DeliverWebhook(self.change(move |driver, now| driver.deliver(now, &request)).await)
            }
            Request::Replay { id, .. } => Response::Replay(self.replay(id).await),
            Request::Wake { id, step, .. } => Response::Wake(
                self.change(move |driver, now| driver.core.wake(now, &id, step.as_deref())).await,
            ),
            Request::PauseKind { kind, pause, .. } => Response::PauseKind(
                self.change(move |driver, now| driver.core.pause_kind(now, &kind, pause)).await,
            ),
            Request::RemoveOutbox { name, .. } => Response::RemoveOutbox(
                self.change(move |driver, now| driver.core.remove_outbox(now, &name)).await,
            ),
            // The node serves these. They are listed so that an RPC without a handler does not compile.
            Request::AcceptRollback { .. }
            | Request::AdoptArchive { .. }
            | Request::Audit { .. }
            | Request::Bulk { .. }
            | Request::BulkGroup { .. }
            | Request::BulkIgnoringDependencies { .. }
            | Request::BulkSearch { .. }
            | Request::ConfigApply { .. }
            | Request::ConfigChange { .. }
            | Request::ConfigGet { .. }
            | Request::ConfigHistory { .. }
            | Request::FinishUpgrade { .. }
            | Request::ForgetNode { .. }
            | Request::Handover { .. }
            | Request::Incarnation { .. }
            | Request::Jobs { .. }
            | Request::List { .. }
            | Request::Maintenance { .. }
            | Request::ExitMaintenance { .. }
            | Request::NotifyTargets { .. }
            | Request::NotifyTest { .. }
            | Request::Output { .. }
            | Request::ReleaseNode { .. }
            | Request::Restricted { .. }
            | Request::Run { .. }
            | Request::Search { .. }
            | Request::SetMaintenance { .. }
            | Request::SetPriority { .. }
            | Request::Show { .. }
            | Request::Status { .. }
            | Request::Tokens { .. }
            | Request::Trends { .. }
            | Request::VipOrder { .. }
            | Request::VipWhy { .. }
            | Request::Vips { .. }
            | Request::Wait { .. }
            | Request::Watch { .. }
            | Request::UploadValue { .. }
            | Request::WriteValue { .. }
            | Request::ReadValue { .. }
            | Request::MissingValues { .. }
            | Request::Why { .. } => {
                let message = "internal error: the request has no handler; this is a bug in taskd";
                rejection(&request, ApiError::new(ApiErrorKind::Internal, message))
            }
        }
    }
}
