//! The calls for jobs, runs and notifications.

use std::collections::BTreeMap;

use proto::NodeId;
use proto::api::ApiError;
use proto::job::{JobList, JobName, RunQuery, RunView};
use proto::notify::{CertificateExpiry, DeliveryError, Notice, TargetState};

use super::{Handle, immediately};
use crate::driver::{Class, Driver};

impl Handle {
    /// Lists all jobs, or the one with this name.
    ///
    /// # Errors
    /// No job has this name, or this node is not the leader.
    pub async fn jobs(&self, name: Option<JobName>) -> Result<JobList, ApiError> {
        self.query(move |driver, _| runs::job_list(&driver.core.engine, name.as_ref())).await
    }

    /// Returns a run with its steps.
    ///
    /// # Errors
    /// The task is not a run or has no such step, or there is one of the errors of [`show`](Self::show).
    pub async fn run(&self, id: String, query: RunQuery) -> Result<RunView, ApiError> {
        self.query(move |driver, _| {
            let view = driver.core.run_view(&id, &query)?;
            Ok(RunView { task: driver.as_recorded(view.task), ..view })
        })
        .await
    }

    /// Returns the number of undelivered notices of each target that has any.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn pending_notices(&self) -> Result<BTreeMap<String, u64>, ApiError> {
        self.execute(Class::Any, immediately, move |driver, _| Ok(driver.core.notices().pending_notices()))
            .await
    }

    /// Returns the undelivered notices of a target, oldest first. They have committed, unless ZooKeeper is rejecting writes.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn notices(&self, target: String) -> Result<Vec<Notice>, ApiError> {
        self.execute(Class::Serving, Driver::reply_to_read, move |driver, _| {
            Ok(driver.core.notices().notices_of(&target))
        })
        .await
    }

    /// Deletes notices that a target has accepted, each given by its ID and its count. They remain for the `deferred`
    /// recipients, if any. Repeating the call is safe.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn notices_delivered(
        &self,
        target: String,
        delivered: Vec<(u64, u64)>,
        deferred: Vec<u32>,
    ) -> Result<(), ApiError> {
        self.execute(Class::Any, immediately, move |driver, _| {
            // If this change is lost, a notice is repeated.
            driver.core.notices_delivered(&target, &delivered, &deferred);
            Ok(())
        })
        .await
    }

    /// Deletes notices that cannot be delivered, each given by its ID and its count, and counts their events. Repeating the call
    /// is safe.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn discard_notices(&self, target: String, notices: Vec<(u64, u64)>) -> Result<(), ApiError> {
        self.execute(Class::Any, immediately, move |driver, _| {
            driver.core.discard_notices(&target, &notices);
            Ok(())
        })
        .await
    }

    /// Sets or clears the `errors` of some notification targets, and returns the states of all.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn update_targets(
        &self,
        errors: BTreeMap<String, Option<DeliveryError>>,
    ) -> Result<BTreeMap<String, TargetState>, ApiError> {
        self.execute(Class::Any, immediately, move |driver, _| Ok(driver.core.update_targets(errors))).await
    }

    /// Describes the notification targets whose patterns match no schedule or job, or too many kinds.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn route_problems(&self) -> Result<Vec<String>, ApiError> {
        self.execute(Class::Any, immediately, move |driver, _| {
            Ok(driver.core.notices().route_problems(&driver.core.engine))
        })
        .await
    }

    /// Records the problems that degrade the cluster, and raises a notice if a change has lasted long enough.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn observe_health(&self, problems: Vec<String>) -> Result<(), ApiError> {
        self.execute(Class::Serving, immediately, move |driver, now| {
            driver.core.observe_health(now, &problems);
            Ok(())
        })
        .await
    }

    /// Raises notices for the certificates in use that expire soon or have been renewed.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn observe_certificates(&self, certificates: Vec<CertificateExpiry>) -> Result<(), ApiError> {
        self.execute(Class::Serving, immediately, move |driver, now| {
            driver.core.observe_certificates(now, &certificates);
            Ok(())
        })
        .await
    }

    /// Records the holder of a virtual IP, and raises a notice if it has changed. Repeating the call is safe.
    ///
    /// # Errors
    /// Fails if this node is not the leader.
    pub async fn observe_vip(
        &self,
        service: String,
        holder: Option<NodeId>,
        reason: String,
    ) -> Result<(), ApiError> {
        self.execute(Class::Serving, immediately, move |driver, _| {
            // If this change is lost, a notice is repeated.
            driver.core.observe_vip(service, holder, &reason);
            Ok(())
        })
        .await
    }
}
