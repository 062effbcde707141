//! Requests of clients that involve a controller.

use std::collections::BTreeMap;

use notices::Notices;
use proto::api::ApiError;
use proto::backfill::{BackfillPlan, BackfillRequest, Repetition};
use proto::gate::{Signal, SignalReceipt};
use proto::job::{Resume, ResumePlan, RunQuery, RunView};
use proto::notify::{CertificateExpiry, DeliveryError, TargetState};
use proto::permit::Permit;
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use proto::task::{TaskSpec, TaskView};
use proto::worker::SyncResponse;
use proto::workflow::{Message, MessageReceipt, Recipient};
use proto::{NodeId, TaskId};
use task_engine::{InStart, Incomplete, Now, Unmet};
use task_spec::authorize;

use super::Core;

impl Core {
    /// Requeues a task that has finished unsuccessfully, with all of its retries. The task waits for unfinished dependencies.
    ///
    /// # Errors
    /// The task does not exist or cannot be retried, a dependency is unmet, or the queue or quota is full.
    pub(crate) fn retry(&mut self, now: Now, prefix: &str) -> Result<TaskView, ApiError> {
        let id = self.db().find(prefix)?.id();
        self.engine.retry_task(now, id, Unmet::Reject)?;
        self.runs.observe(&mut self.engine.control());
        self.engine.view(id)
    }

    pub(crate) fn resume_run(
        &mut self,
        now: Now,
        prefix: &str,
        options: &Resume,
    ) -> Result<ResumePlan, ApiError> {
        self.runs.resume(&mut self.engine.control(), now, prefix, options)
    }

    pub(crate) fn signal(
        &mut self,
        now: Now,
        prefix: &str,
        signal: &Signal,
    ) -> Result<SignalReceipt, ApiError> {
        runs::signal(&mut self.engine.control(), now, prefix, signal)
    }

    pub(crate) fn send_message(
        &mut self,
        now: Now,
        prefix: &str,
        message: Message,
    ) -> Result<MessageReceipt, ApiError> {
        self.runs.send_message(&mut self.engine.control(), now, prefix, message)
    }

    pub(crate) fn send_or_start(
        &mut self,
        now: Now,
        spec: &TaskSpec,
        message: Message,
        room: &mut u64,
    ) -> Result<Recipient, ApiError> {
        self.runs.send_or_start(&mut self.engine.control(), now, spec, message, room).map(Recipient::from)
    }

    pub(crate) fn next_replay(&self, prefix: &str) -> Result<Incomplete<SyncResponse, InStart>, ApiError> {
        runs::next_replay(&self.engine, prefix)
    }

    pub(crate) fn wake(&mut self, now: Now, prefix: &str, step: Option<&str>) -> Result<TaskView, ApiError> {
        let id = runs::wake(&mut self.engine.control(), now, prefix, step)?;
        self.engine.view(id)
    }

    pub(crate) fn authorize_schedule_order(
        &self,
        permit: Option<&Permit>,
        order: &ScheduleOrder,
    ) -> Result<(), ApiError> {
        let Some((permit, stored)) = permit.zip(self.db().schedule(order.name())) else { return Ok(()) };
        authorize::schedule_order(permit, order, &stored.spec.task)
    }

    pub(crate) fn schedule_order(
        &mut self,
        now: Now,
        order: ScheduleOrder,
        room: &mut u64,
    ) -> Result<ScheduleDone, ApiError> {
        self.schedules.execute(&mut self.engine.control(), now, order, room)
    }

    /// Starts, previews or cancels a backfill if `permit` covers the schedule.
    pub(crate) fn backfill(
        &mut self,
        now: Now,
        permit: Option<&Permit>,
        name: &ScheduleName,
        request: &BackfillRequest,
        range: schedules::TickRange,
        room: &mut u64,
    ) -> Result<BackfillPlan, ApiError> {
        if let Some((permit, stored)) = permit.zip(self.db().schedule(name)) {
            authorize::backfill(permit, name, request, &stored.spec.task)?;
        }
        self.schedules.backfill(&mut self.engine.control(), now, name, request, range, room)
    }

    /// Runs a schedule's current definition for the time of an earlier run, if `permit` covers the schedule.
    pub(crate) fn repeat_run(
        &mut self,
        now: Now,
        permit: Option<&Permit>,
        name: &ScheduleName,
        request: Repetition,
        room: &mut u64,
    ) -> Result<ScheduleDone, ApiError> {
        if let Some((permit, stored)) = permit.zip(self.db().schedule(name)) {
            authorize::repeat_run(permit, name, &stored.spec.task)?;
        }
        self.schedules.repeat_run(&mut self.engine.control(), now, name, request, room)
    }

    pub(crate) fn schedule_view(&self, now: Now, name: &ScheduleName) -> Result<ScheduleView, ApiError> {
        self.schedules.schedule_view(&self.engine, now, name)
    }

    pub(crate) fn schedule_page(&self, now: Now, after: Option<&ScheduleName>) -> SchedulePage {
        self.schedules.schedule_page(&self.engine, now, after)
    }

    pub(crate) fn run_view(&self, prefix: &str, query: &RunQuery) -> Result<RunView, ApiError> {
        self.runs.run_view(&self.engine, prefix, query)
    }

    pub(crate) fn notices(&self) -> &Notices {
        &self.notices
    }

    pub(crate) fn notices_delivered(&mut self, target: &str, delivered: &[(u64, u64)], deferred: &[u32]) {
        self.notices.notices_delivered(&mut self.engine.control(), target, delivered, deferred);
    }

    pub(crate) fn discard_notices(&mut self, target: &str, notices: &[(u64, u64)]) {
        self.notices.discard_notices(&mut self.engine.control(), target, notices);
    }

    pub(crate) fn update_targets(
        &mut self,
        errors: BTreeMap<String, Option<DeliveryError>>,
    ) -> BTreeMap<String, TargetState> {
        self.notices.update_targets(&mut self.engine.control(), errors)
    }

    pub(crate) fn observe_health(&mut self, now: Now, problems: &[String]) {
        self.notices.observe_health(&mut self.engine.control(), now, problems);
    }

    pub(crate) fn observe_certificates(&mut self, now: Now, certificates: &[CertificateExpiry]) {
        self.notices.observe_certificates(&mut self.engine.control(), now, certificates);
    }

    pub(crate) fn observe_vip(&mut self, service: String, holder: Option<NodeId>, reason: &str) {
        self.notices.observe_vip(&mut self.engine.control(), service, holder, reason);
    }

    /// See [`Engine::requeue`](task_engine::Engine::requeue).
    pub(crate) fn requeue(
        &mut self,
        now: Now,
        prefix: &str,
        with_dependents: bool,
        unmet: Unmet,
        permit: Option<&Permit>,
    ) -> Result<Vec<TaskId>, ApiError> {
        let ids = self.engine.requeue(now, prefix, with_dependents, unmet, permit);
        self.runs.observe(&mut self.engine.control());
        ids
    }
}
