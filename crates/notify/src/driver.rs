//! The owner loop: keeps one sender running for each target, and serves the requests of the handle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::notify::{Condition, DeliveryError, TargetState, TargetStatus};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use crate::handle::{Handle, Reply, Request};
use crate::message::{Entry, Message};
use crate::options::Options;
use crate::sender::{Sender, Status};
use crate::target::Target;
use crate::transport;

/// The time between two queries for pending notices, and thus the longest delay of a first message.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout of that query, during which requests wait.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum interval between heartbeats while there are no targets.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of queued requests. Further callers wait.
const REQUESTS_MAX: usize = 16;
/// The maximum number of concurrent test messages.
const TESTS_MAX: usize = 16;
/// The maximum length of an error in the task log, in bytes.
const ERROR_BYTES_MAX: usize = 1_500;

/// A target and its sender.
#[derive(Debug)]
struct Slot {
    target: Arc<Target>,
    pending: watch::Sender<u64>,
    status: watch::Sender<Status>,
    /// Wakes the sender after the receiver has accepted a test message.
    reached: Arc<Notify>,
    /// The state in the task log at the latest poll. The sender has no work before the first one.
    stored: Option<TargetState>,
    task: AbortHandle,
}

impl Slot {
    /// Returns the error that the task log should contain.
    fn error(&self) -> Option<DeliveryError> {
        let (status, shorten) = (self.status.borrow(), |error: &str| text::excerpt(error, ERROR_BYTES_MAX));
        Some(DeliveryError {
            checksum: self.target.route.delivery_checksum,
            message: shorten(status.error.as_deref()?),
            summary: status.summary.clone(),
            since_ms: status.failing_since_ms,
            rejection: status.rejection.as_deref().map(shorten),
        })
    }

    /// Takes over the error of an earlier sender, unless the delivery settings have changed since.
    fn inherit(&self, error: Option<DeliveryError>) {
        if let Some(error) = error.filter(|error| error.checksum == self.target.route.delivery_checksum) {
            self.status.send_modify(|status| {
                (status.error, status.failing_since_ms) = (Some(error.message), error.since_ms);
                (status.summary, status.rejection) = (error.summary, error.rejection);
            });
        }
    }
}

#[derive(Debug)]
pub(crate) struct Driver {
    options: Arc<Options>,
    requests: mpsc::Receiver<Request>,
    slots: BTreeMap<String, Slot>,
    senders: JoinSet<()>,
    tests: JoinSet<()>,
}

impl Driver {
    pub(crate) fn new(options: Options) -> (Self, Handle) {
        let (handle, requests) = mpsc::channel(REQUESTS_MAX);
        let (senders, tests) = (JoinSet::new(), JoinSet::new());
        (
            Self { options: Arc::new(options), requests, slots: BTreeMap::new(), senders, tests },
            Handle(handle),
        )
    }

    /// Runs until `stop` is canceled, and then joins all tasks.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.serve()).await;
        self.options.failpoints.hold("notifier.stop").await;
        self.senders.shutdown().await;
        self.tests.shutdown().await;
    }

    async fn serve(&mut self) {
        let mut targets = self.options.targets.clone();
        targets.mark_changed();
        let mut is_configured = false;
        let mut tick = tokio::time::interval(POLL_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            self.options.failpoints.hold("notifier.run").await;
            self.options.heartbeat.step();
            tokio::select! {
                // A request that follows an apply must see the new targets.
                biased;
                Ok(()) = targets.changed() => {
                    let current = targets.borrow_and_update().clone();
                    is_configured = current.is_some();
                    self.configure(&current.unwrap_or_default());
                }
                Some(result) = self.senders.join_next() => {
                    if let Some(error) = result.err().filter(|error| error.is_panic()) {
                        tracing::error!(%error, "a notification sender crashed");
                    }
                }
                Some(_) = self.tests.join_next() => {}
                Some(request) = self.requests.recv(), if is_configured => match request {
                    Request::Targets(reply) => {
                        self.poll().await;
                        // The caller may have timed out.
                        let _ = reply.send(self.statuses());
                    }
                    Request::Test(name, reply) => {
                        // The result must replace the stored error, and not the reverse.
                        self.poll().await;
                        self.test(name, reply);
                    }
                },
                _ = tick.tick(), if !self.slots.is_empty() => self.poll().await,
                () = tokio::time::sleep(clock::until_tick(self.options.clock.now(), HEARTBEAT_INTERVAL)) => {}
            }
        }
    }

    /// Starts and stops senders to match `targets`. A changed target gets a new sender, which retries immediately.
    fn configure(&mut self, targets: &BTreeMap<String, Target>) {
        self.slots.retain(|name, slot| {
            let is_current = targets.get(name) == Some(&*slot.target) && !slot.task.is_finished();
            if !is_current {
                slot.task.abort();
            }
            is_current
        });
        for (name, target) in targets {
            if self.slots.contains_key(name) {
                continue;
            }
            let target = Arc::new(target.clone());
            let (pending, wake) = watch::channel(0);
            let status = watch::Sender::new(Status::default());
            let sender =
                Sender::new(Arc::clone(&self.options), name.clone(), Arc::clone(&target), status.clone());
            let reached = Arc::new(Notify::new());
            let run = lifecycle::boxed(sender.run(wake, Arc::clone(&reached)));
            let task = self.senders.spawn(self.options.stalls.watch("a notification sender", run));
            self.slots.insert(name.clone(), Slot { target, pending, status, reached, stored: None, task });
        }
    }

    /// Stores the errors that have changed, and passes the number of pending notices to each sender.
    async fn poll(&mut self) {
        let errors = self.slots.iter().filter_map(|(name, slot)| {
            let error = slot.error();
            (slot.stored.as_ref()?.error != error).then(|| (name.clone(), error))
        });
        let update = self.options.notices.update(errors.collect());
        let states = tokio::time::timeout(POLL_TIMEOUT, update).await;
        // The store fails only when the leader is stepping down.
        let Ok(Ok(mut states)) = states else { return };
        for (name, slot) in &mut self.slots {
            let state = states.remove(name).unwrap_or_default();
            match &slot.stored {
                Some(known) => {
                    self.options
                        .metrics
                        .dropped
                        .of(name)
                        .inc_by(state.discarded.saturating_sub(known.discarded));
                }
                None => slot.inherit(state.error.clone()),
            }
            let count = slot.stored.insert(state).pending;
            slot.pending.send_if_modified(|known| std::mem::replace(known, count) != count);
        }
    }

    fn statuses(&self) -> Result<Vec<TargetStatus>, ApiError> {
        let status = |(name, slot): (&String, &Slot)| {
            let &TargetState { pending, discarded, discarded_ms, .. } = slot.stored.as_ref()?;
            let Status { delivered_ms, error, summary, failing_since_ms, .. } = slot.status.borrow().clone();
            let conditions = Condition::of(&slot.target.route).map(Condition::as_str);
            let approval = slot.target.route.wants_approvals().then_some(proto::notify::APPROVAL);
            let conditions = approval.into_iter().chain(conditions).map(str::to_owned);
            Some(TargetStatus {
                name: name.clone(),
                method: slot.target.method.name().to_owned(),
                error_summary: error.as_ref().and(summary),
                events: slot.target.events.iter().map(ToString::to_string).chain(conditions).collect(),
                pending,
                delivered_ms,
                error,
                failing_since_ms,
                discarded,
                discarded_ms,
            })
        };
        let unread =
            || ApiError::new(ApiErrorKind::NoLeader, "the leader has not read the states of the targets");
        self.slots.iter().map(status).collect::<Option<_>>().ok_or_else(unread)
    }

    fn test(&mut self, name: String, reply: Reply<String>) {
        let (target, status, pending, reached) = match self.slots.get(&name) {
            _ if reply.is_closed() => return,
            Some(slot) if self.tests.len() < TESTS_MAX => (
                Arc::clone(&slot.target),
                slot.status.clone(),
                slot.pending.subscribe(),
                Arc::clone(&slot.reached),
            ),
            Some(_) => {
                let error = ApiError::new(ApiErrorKind::Full, "too many test messages are in progress");
                return drop(reply.send(Err(error)));
            }
            None => return drop(reply.send(Err(self.unknown(&name)))),
        };
        let options = Arc::clone(&self.options);
        let test = async move {
            let now_ms = options.clock.wall().0;
            let link = target.link.as_deref().or(options.link.as_deref());
            let entries = vec![Entry::test(&name, link, now_ms)];
            let message = Message { cluster: options.cluster, target: &name, now_ms, entries };
            let (summary, result) = match transport::deliver(&target, options.secrets.as_deref(), &message)
                .await
            {
                Ok(receipt) => {
                    reached.notify_one();
                    (Some(transport::RECIPIENTS_REJECTED), receipt.warning.map_or(Ok(receipt.response), Err))
                }
                Err(failure) => (Some(failure.summary), Err(failure.error)),
            };
            // Waiting notices are retried, and their results take precedence.
            if *pending.borrow() == 0 {
                status.send_modify(|status| status.summary = summary.map(str::to_owned));
                status.send_modify(|status| status.set_error(result.clone().err(), now_ms));
            }
            let failed =
                |error| ApiError::new(ApiErrorKind::Conflict, format!("test of {name} failed: {error}"));
            drop(reply.send(result.map_err(failed)));
        };
        self.tests.spawn(self.options.stalls.watch("a test notification", lifecycle::boxed(test)));
    }

    fn unknown(&self, name: &str) -> ApiError {
        let hint = match text::nearest(name, self.slots.keys().map(String::as_str)) {
            Some(near) => format!("did you mean {near}?"),
            None => "see taskd notify list".to_owned(),
        };
        let name = text::excerpt(name, 80);
        ApiError::new(ApiErrorKind::NotFound, format!("no notification target is named {name:?}: {hint}"))
    }
}
