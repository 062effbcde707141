//! Checks stored tasks and schedules against the caller's permit, in the same turn that starts them. Operators need no permit.

use proto::TaskId;
use proto::api::ApiError;
use proto::permit::Permit;
use proto::schedule::ScheduleOrder;
use task_spec::authorize;

use super::Core;

impl Core {
    pub(crate) fn authorize_retry(&self, permit: Option<&Permit>, prefix: &str) -> Result<(), ApiError> {
        permit.map_or(Ok(()), |permit| authorize::retry(permit, &self.db.find(prefix)?.spec))
    }

    pub(super) fn authorize_dependents(
        &self,
        permit: Option<&Permit>,
        ids: &[TaskId],
    ) -> Result<(), ApiError> {
        let Some(permit) = permit else { return Ok(()) };
        ids.iter().try_for_each(|id| authorize::dependent(permit, &self.task(*id)?.spec))
    }

    pub(crate) fn authorize_schedule_order(
        &self,
        permit: Option<&Permit>,
        order: &ScheduleOrder,
    ) -> Result<(), ApiError> {
        let Some((permit, stored)) = permit.zip(self.db.schedule(order.name())) else { return Ok(()) };
        authorize::schedule_order(permit, order, &stored.spec.task)
    }
}
