//! The calls that concern large values. The node's storage executes what they decide.

use std::sync::Arc;

use proto::TaskId;
use proto::api::{ApiError, ApiErrorKind};
use proto::value::{Inventory, MissingValues, Sweep, Upload, UploadStep, ValuesStatus};
use rand::TryRng as _;
use rand::rngs::SysRng;
use task_engine::{Now, Values};

use super::{CALL_DEADLINE, Handle, immediately};
use crate::driver::Class;
use crate::event::not_leading;

impl Handle {
    /// Executes a step of an upload. The caller checks that the storage has every part before it finishes
    /// one.
    ///
    /// # Errors
    /// The cluster cannot store values or has no space, the upload is not open, or this node is not the
    /// leader.
    pub async fn upload_value(&self, step: UploadStep) -> Result<Upload, ApiError> {
        let random = if matches!(step, UploadStep::Begin { .. }) { random_bits()? } else { 0 };
        // Uploads exist only in memory, so no step waits for a commit.
        self.execute(Class::Any, immediately, move |driver, now| {
            if !driver.parts.lease.holds() || driver.parts.drain.is_cancelled() {
                return Err(not_leading(&driver.parts.node));
            }
            driver.core.upload_value(now, step, random)
        })
        .await
    }

    /// Returns the serial for an [`Inventory`]. Call this before the listing begins.
    ///
    /// # Errors
    /// This node has no storage for values, or is not the leader.
    pub async fn begin_inventory(&self) -> Result<u64, ApiError> {
        self.with_values(|values, _| values.begin_inventory()).await
    }

    /// Records a complete listing of the storage. It has no effect if a later one has been recorded.
    ///
    /// # Errors
    /// See [`begin_inventory`](Self::begin_inventory).
    pub async fn finish_inventory(&self, inventory: Inventory) -> Result<(), ApiError> {
        let (serial, count) = (inventory.serial, inventory.values.len());
        let inventory = Arc::new(inventory);
        for from in (0..count.max(1)).step_by(Values::SLICE_MAX) {
            let inventory = Arc::clone(&inventory);
            self.with_values(move |values, now| {
                let slice = &inventory.values[from..count.min(from + Values::SLICE_MAX)];
                values.record_inventory(now, serial, &inventory.owned, slice);
            })
            .await?;
        }
        let mut after = None;
        loop {
            after = self.with_values(move |values, _| values.review_inventory(serial, after)).await?;
            if after.is_none() {
                return Ok(());
            }
        }
    }

    /// Returns the next changes to the storage, once the state that allows them has committed. Each is
    /// repeated until it is [confirmed](Self::swept). `room_bytes` is the free space on the storage's disk,
    /// if it has one.
    ///
    /// # Errors
    /// The task log does not commit, or there is one of the errors of
    /// [`begin_inventory`](Self::begin_inventory).
    pub async fn next_sweep(&self, room_bytes: Option<u64>) -> Result<Sweep, ApiError> {
        self.request(Class::Any, CALL_DEADLINE, move |driver, now, reply| {
            let sweep = driver.core.engine.large_values(now).map(|(values, _)| values.next_sweep(room_bytes));
            if sweep.as_ref().is_ok_and(|sweep| *sweep != Sweep::default()) {
                // Unlike a query, this also waits while ZooKeeper rejects writes.
                driver.reply(reply, sweep);
            } else {
                immediately(driver, reply, sweep);
            }
        })
        .await
    }

    /// Confirms the part of a sweep that has succeeded.
    ///
    /// # Errors
    /// See [`begin_inventory`](Self::begin_inventory).
    pub async fn swept(&self, done: Sweep) -> Result<(), ApiError> {
        self.with_values(move |values, _| values.swept(&done)).await
    }

    /// Returns the space that values occupy, or `None` if the cluster cannot store any.
    ///
    /// # Errors
    /// This node is not the leader.
    pub async fn values_status(&self) -> Result<Option<ValuesStatus>, ApiError> {
        self.execute(Class::Any, immediately, |driver, now| Ok(driver.core.values_status(now))).await
    }

    /// Returns a page of the tasks whose values the latest inventory lacked. A page can be empty without
    /// being the last.
    ///
    /// # Errors
    /// See [`begin_inventory`](Self::begin_inventory).
    pub async fn missing_values(&self, after: Option<TaskId>) -> Result<MissingValues, ApiError> {
        self.query(move |driver, now| {
            driver.core.engine.large_values(now).map(|(values, db)| values.missing(db, after))
        })
        .await
    }

    /// Runs a handler that changes nothing in the log.
    async fn with_values<T: Send + 'static>(
        &self,
        run: impl FnOnce(&mut Values, Now) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.execute(Class::Any, immediately, |driver, now| {
            driver.core.engine.large_values(now).map(|(values, _)| run(values, now))
        })
        .await
    }
}

/// Returns bits from the operating system. Those of the dispatcher's seeded generator could be predicted.
fn random_bits() -> Result<u128, ApiError> {
    let mut bytes = [0; 16];
    SysRng.try_fill_bytes(&mut bytes).map_err(|error| {
        ApiError::new(ApiErrorKind::Internal, format!("cannot generate the ID of the value: {error}"))
    })?;
    Ok(u128::from_le_bytes(bytes))
}
