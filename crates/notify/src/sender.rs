//! The delivery loop of one target.

use std::sync::Arc;
use std::time::Duration;

use clock::LogLimiter;
use futures::future::BoxFuture;
use proto::api::ApiError;
use proto::notify::Notice;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::message::{Entry, Message};
use crate::options::Options;
use crate::outbox::{Batch, Cause, Next, Outbox};
use crate::target::Target;
use crate::transport;

/// The timeout of a call to the store of notices.
const STORE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after which the notices are read again although their number has not changed.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum time between two warnings about one target.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The result of a target's latest deliveries.
#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    /// The reason for `error` without names and addresses, if known.
    pub(crate) summary: Option<String>,
    pub(crate) delivered_ms: Option<u64>,
    pub(crate) error: Option<String>,
    pub(crate) failing_since_ms: Option<u64>,
    /// The permanently rejected recipients of the latest mail.
    pub(crate) rejection: Option<String>,
}

impl Status {
    /// Records the error of a delivery, or its success. `since_ms` applies to the first of consecutive errors.
    pub(crate) fn set_error(&mut self, error: Option<String>, since_ms: u64) {
        self.failing_since_ms = error.as_ref().map(|_| self.failing_since_ms.unwrap_or(since_ms));
        self.error = error;
    }
}

#[derive(Debug)]
pub(crate) struct Sender {
    options: Arc<Options>,
    name: String,
    target: Arc<Target>,
    outbox: Outbox,
    status: watch::Sender<Status>,
    warnings: LogLimiter,
    _series: [Arc<instruments::Counter>; 3],
}

impl Sender {
    pub(crate) fn new(
        options: Arc<Options>,
        name: String,
        target: Arc<Target>,
        status: watch::Sender<Status>,
    ) -> Self {
        let series = options.metrics.add_target(&name);
        let outbox = Outbox::new(&target);
        Self {
            options,
            name,
            target,
            outbox,
            status,
            warnings: LogLimiter::new(LOG_INTERVAL),
            _series: series,
        }
    }

    /// Delivers notices whenever `pending` is above zero, until its sender is dropped. `reached` ends the delays after failures.
    ///
    /// # Cancel safety
    /// Cancel safe. A message that was sent but not acknowledged is sent again.
    pub(crate) async fn run(mut self, mut pending: watch::Receiver<u64>, reached: Arc<Notify>) {
        while pending.wait_for(|count| *count > 0).await.is_ok() {
            let delay = self.outbox.not_before().since(self.options.clock.now());
            if timeout(delay, reached.notified()).await.is_ok() {
                self.outbox.resume();
                continue;
            }
            let read = timeout(STORE_TIMEOUT, self.options.notices.read(self.name.clone())).await;
            let Ok(Ok(notices)) = read else {
                sleep(IDLE_INTERVAL).await;
                continue;
            };
            match self.outbox.next(notices, self.options.clock.now(), self.options.clock.wall()) {
                Next::Idle => drop(timeout(IDLE_INTERVAL, pending.changed()).await),
                Next::Send(batch) => self.send(batch).await,
                Next::Skip(notices) => drop(self.acknowledge(&notices, &[]).await),
                Next::Drop(notices) => self.discard(&notices).await,
            }
        }
    }

    async fn send(&mut self, batch: Batch) {
        let options = Arc::clone(&self.options);
        let link = self.target.link.as_deref().or(options.link.as_deref());
        let entries = batch.notices.iter().map(|notice| Entry::new(notice, link)).collect();
        let now_ms = options.clock.wall().0;
        let message = Message { cluster: options.cluster, target: &self.name, now_ms, entries };
        let Some(target) = self.target.restricted_to(batch.deferred()) else {
            self.acknowledge(&batch.notices, &[]).await;
            return;
        };
        let receipt = match transport::deliver(&target, options.secrets.as_deref(), &message).await {
            Ok(receipt) => receipt,
            Err(failure) => {
                self.status.send_modify(|status| status.summary = Some(failure.summary.to_owned()));
                options.metrics.failures.of(&self.name).inc();
                self.outbox.failed(&batch, failure.cause, options.clock.now());
                return self.report(failure.error, now_ms);
            }
        };
        if batch.deferred().is_empty() {
            options.metrics.sent.of(&self.name).inc_by(message.events());
        }
        if !self.acknowledge(&batch.notices, &receipt.deferred).await {
            return;
        }
        self.outbox.delivered(&batch, options.clock.now());
        if receipt.warning.is_some() || !self.outbox.has_rejected() {
            // Any error that remains after a delivery concerns recipients.
            self.status
                .send_modify(|status| status.summary = Some(transport::RECIPIENTS_REJECTED.to_owned()));
        }
        self.status.send_modify(|status| status.delivered_ms = Some(options.clock.wall().0));
        if batch.deferred().is_empty() || receipt.rejection.is_some() {
            self.status.send_modify(|status| status.rejection = receipt.rejection);
        }
        let rejection = self.status.borrow().rejection.clone();
        if let Some(warning) = receipt.warning.filter(|_| !receipt.deferred.is_empty()) {
            self.report(warning, now_ms);
        } else if let Some(rejection) = rejection {
            self.report(rejection, now_ms);
            // Nothing is retried, so later queued events do not indicate a failure.
            self.status.send_modify(|status| status.failing_since_ms = None);
        } else if !self.outbox.has_rejected() && self.status.borrow().error.is_some() {
            tracing::info!(name = self.name, "notifications are being delivered again");
            self.status.send_modify(|status| status.set_error(None, now_ms));
        }
    }

    async fn discard(&mut self, notices: &[Notice]) {
        let store = Arc::clone(&self.options.notices);
        if !self.record(store.discard(self.name.clone(), ids(notices))).await {
            return;
        }
        for Notice { event, subject, .. } in notices {
            tracing::error!(name = self.name, %event, ?subject, "discarded a notification that its target kept rejecting");
        }
    }

    /// Removes notices from the store except for the `deferred` recipients, and returns whether that succeeded.
    async fn acknowledge(&mut self, notices: &[Notice], deferred: &[u32]) -> bool {
        let store = Arc::clone(&self.options.notices);
        self.record(store.acknowledge(self.name.clone(), ids(notices), deferred.to_vec())).await
    }

    /// Waits for a change to the store, and returns whether it succeeded.
    async fn record(&mut self, change: BoxFuture<'_, Result<(), ApiError>>) -> bool {
        let error = match timeout(STORE_TIMEOUT, change).await {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => error.message,
            Err(_) => "timed out".to_owned(),
        };
        self.outbox.back_off(Cause::Unavailable(None), self.options.clock.now());
        self.status.send_modify(|status| {
            status.summary = Some("cannot record a delivery in the task log".to_owned())
        });
        self.report(
            format!("cannot record a delivery in the task log: {error}"),
            self.options.clock.wall().0,
        );
        false
    }

    fn report(&mut self, error: String, since_ms: u64) {
        if let Some(suppressed) = self.warnings.due(self.options.clock.now()) {
            tracing::warn!(name = self.name, error, suppressed, "cannot deliver notifications");
        }
        self.status.send_modify(|status| status.set_error(Some(error), since_ms));
    }
}

fn ids(notices: &[Notice]) -> Vec<(u64, u64)> {
    notices.iter().map(|notice| (notice.id, notice.count)).collect()
}
