//! The calls for schedules, the cluster configuration and the requests of operators.

use proto::NodeId;
use proto::api::ApiError;
use proto::backfill::{BackfillPlan, BackfillRequest, NewBackfill, Repetition};
use proto::config::Workload;
use proto::operate::{NodeReleased, OperateDone, OperateOrder, Operations};
use proto::schedule::{ScheduleDone, ScheduleName, ScheduleOrder, SchedulePage, ScheduleView};
use schedules::TickRange;

use super::{Handle, kib, spec_bytes};
use crate::core::{Configuration, Examined, Step};
use crate::driver::Class;

impl Handle {
    /// Adds, changes, triggers or removes a schedule. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The command is invalid, or this node is not the leader. With [`ApiErrorKind::Unknown`], the command may have been
    /// executed. It can safely be sent again with the same IDs.
    pub async fn schedule_order(&self, order: ScheduleOrder) -> Result<ScheduleDone, ApiError> {
        let bytes = match &order {
            ScheduleOrder::Add { spec, .. } => spec_bytes(&spec.task),
            _ => 0,
        };
        let (reservation, left) = self.reserve(kib(bytes), "changed").await?;
        let permit = self.permit.clone();
        self.request(Class::Change, left, move |driver, now, reply| {
            let done = driver.with_room(|core, room| {
                core.authorize_schedule_order(permit.as_deref(), &order)?;
                core.schedule_order(now, order, room)
            });
            driver.acknowledge(reply, done);
            drop(reservation);
        })
        .await
    }

    /// Starts, previews or cancels the backfill of a schedule. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The request is invalid, or this node is not the leader. After [`ApiErrorKind::Unknown`], it can safely be sent again.
    pub async fn backfill(
        &self,
        name: ScheduleName,
        request: BackfillRequest,
    ) -> Result<BackfillPlan, ApiError> {
        let range = match &request {
            BackfillRequest::Start(new) => self.tick_range(name.clone(), new.clone()).await?,
            BackfillRequest::Cancel => TickRange::default(),
        };
        let permit = self.permit.clone();
        self.change(move |driver, now| {
            driver.with_room(|core, room| core.backfill(now, permit.as_deref(), &name, &request, range, room))
        })
        .await
    }

    /// Runs a schedule's current definition for the time of an earlier run. Returns once the task is stored.
    ///
    /// # Errors
    /// The request is invalid, or this node is not the leader. It can safely be sent again.
    pub async fn repeat_run(
        &self,
        name: ScheduleName,
        request: Repetition,
    ) -> Result<ScheduleDone, ApiError> {
        let permit = self.permit.clone();
        self.change(move |driver, now| {
            driver.with_room(|core, room| core.repeat_run(now, permit.as_deref(), &name, request, room))
        })
        .await
    }

    /// Lists the ticks of a new backfill on a blocking thread.
    async fn tick_range(&self, name: ScheduleName, new: NewBackfill) -> Result<TickRange, ApiError> {
        let found =
            self.query(move |driver, now| Ok((driver.core.schedule_view(now, &name)?.spec, now.wall_ms)));
        let (spec, now_ms) = found.await?;
        let listed = lifecycle::spawn_blocking(move || TickRange::list(spec.cron, spec.zone, &new, now_ms));
        listed.await.map_err(|_| crate::event::not_leading(&self.node))?
    }

    /// Returns one schedule.
    ///
    /// # Errors
    /// There is no schedule with this name, or this node is not the leader.
    pub async fn schedule(&self, name: ScheduleName) -> Result<ScheduleView, ApiError> {
        self.query(move |driver, now| driver.core.schedule_view(now, &name)).await
    }

    /// Returns a page of schedules in the order of their names. The page starts after the name `after`, or with the first
    /// schedule.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn schedules(&self, after: Option<ScheduleName>) -> Result<SchedulePage, ApiError> {
        self.query(move |driver, now| Ok(driver.core.schedule_page(now, after.as_ref()))).await
    }

    /// Executes an operator's command, such as draining a node or setting a quota. Returns once the change is stored durably.
    ///
    /// # Errors
    /// The command is invalid, or this node is not the leader. With [`ApiErrorKind::Unknown`], the command may have been
    /// executed. It can safely be sent again.
    pub async fn operate(&self, order: OperateOrder) -> Result<OperateDone, ApiError> {
        self.change(move |driver, now| driver.core.operate(now, order)).await
    }

    /// Abandons all attempts on a node that an operator has powered off. Returns once that is stored durably.
    ///
    /// # Errors
    /// The node is a member or sends heartbeats, or this node is not the leader. With [`ApiErrorKind::Unknown`], the attempts may
    /// have been abandoned. The request can safely be sent again.
    pub async fn release_node(&self, node: NodeId) -> Result<NodeReleased, ApiError> {
        self.change(move |driver, now| driver.core.engine.release_node(now, &node)).await
    }

    /// Compares the workload of a configuration with the current one, and checks whether it can be applied.
    ///
    /// # Errors
    /// The cluster's feature level is too low, or this node is not the leader.
    pub async fn examine(&self, workload: Workload) -> Result<Examined, ApiError> {
        self.query(move |driver, _| driver.core.examine_workload(&workload, driver.room())).await
    }

    /// Reconciles the workload with a revision of the cluster's configuration. Returns the changes that failed, one line each,
    /// once all others are stored durably. Repeating the request is safe, unless it reverts manual changes.
    ///
    /// # Errors
    /// The cluster's feature level is too low, or this node is not the leader. With [`ApiErrorKind::Unknown`], the request may
    /// have been executed.
    pub async fn configure(&self, mut order: Configuration) -> Result<Vec<String>, ApiError> {
        loop {
            let next = order.clone();
            let Step { problems, more } = self
                .change(move |driver, now| driver.with_room(|core, room| core.configure(now, next, room)))
                .await?;
            if !more {
                return Ok(problems);
            }
            // The first turn has recorded in the log that the reconciliation is incomplete.
            order.again = false;
        }
    }

    /// Returns the operator settings (drains, the pause and quotas) and the state of every known node.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn operations(&self) -> Result<Operations, ApiError> {
        self.query(move |driver, now| Ok(driver.core.operations(now))).await
    }
}
