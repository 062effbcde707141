//! Passes the problems of targets to the status, and the other problems of the status to the targets.

use std::convert::Infallible;
use std::time::Duration;

use proto::api::Via;
use proto::status::Health;

use super::{Notifiers, Options};
use crate::status::Reporter;

/// The time between two checks of the targets.
const TARGETS_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two checks of the cluster, each of which queries all members.
const CLUSTER_INTERVAL: Duration = Duration::from_secs(5);
/// The time between two checks of the certificates, for each member that a check queries.
const CERTIFICATES_INTERVAL: Duration = Duration::from_secs(10);

/// Publishes the problems of the targets until the future is dropped. The status thus never waits for the notifier.
pub(super) async fn check_targets(
    owner: &Notifiers,
    notifier: notify::Handle,
    dispatcher: &dispatcher::Handle,
) -> Infallible {
    loop {
        tokio::time::sleep(clock::until_tick(owner.options.clock.now(), TARGETS_INTERVAL)).await;
        if owner.options.targets.borrow().as_ref().is_none_or(|targets| targets.is_empty()) {
            owner.problems.send_replace(Vec::new());
            continue;
        }
        if let (Ok(targets), Ok(routes)) = (notifier.targets().await, dispatcher.route_problems().await) {
            owner.problems.send_replace(diagnosis::target_problems(
                &targets,
                routes,
                owner.options.clock.wall().0,
            ));
        }
    }
}

/// Reports the cluster's problems to the dispatcher while a target subscribes to them, until the future is dropped.
pub(super) async fn check_cluster(
    options: &Options,
    reporter: &Reporter,
    dispatcher: &dispatcher::Handle,
) -> Infallible {
    loop {
        let targets = options.targets.borrow().clone().unwrap_or_default();
        let Some(after_ms) = targets.values().filter_map(|target| target.route.degraded_after_ms).min()
        else {
            tokio::time::sleep(clock::until_tick(options.clock.now(), TARGETS_INTERVAL)).await;
            continue;
        };
        tokio::time::sleep(CLUSTER_INTERVAL.min(Duration::from_millis(after_ms))).await;
        let status = Box::pin(reporter.report(Via::Client)).await;
        if status.health == Health::NoLeader {
            continue;
        }
        // An undeliverable notice must not cause another.
        let problems = status.findings.iter().filter(|it| !status.notification_problems.contains(it));
        let problems = problems.map(|it| it.problem.clone()).collect();
        // The next check repeats a failed report.
        drop(dispatcher.observe_health(problems).await);
    }
}

/// Reports the certificates in use to the dispatcher while there are targets, until the future is dropped.
pub(super) async fn check_certificates(
    options: &Options,
    reporter: &Reporter,
    dispatcher: &dispatcher::Handle,
) -> Infallible {
    loop {
        let has_targets = options.targets.borrow().as_ref().is_some_and(|targets| !targets.is_empty());
        // The dispatcher receives new targets slightly later.
        tokio::time::sleep(TARGETS_INTERVAL).await;
        if has_targets {
            let status = Box::pin(reporter.report(Via::Client)).await;
            // The next check repeats a failed report.
            drop(dispatcher.observe_certificates(diagnosis::certificates(&status)).await);
            let members = u32::try_from(status.members.len()).unwrap_or(1);
            tokio::time::sleep(CERTIFICATES_INTERVAL * members).await;
        }
    }
}
