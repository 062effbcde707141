//! The owner loop: keeps one sender running for each target, and serves the requests of the handle.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proto::api::{ApiError, ApiErrorKind};
use proto::notify::{Condition, TargetStatus};
use tokio::sync::{mpsc, watch};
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

/// A target and its sender.
#[derive(Debug)]
struct Slot {
    target: Arc<Target>,
    pending: watch::Sender<u64>,
    status: watch::Sender<Status>,
    task: AbortHandle,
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
                        let _ = reply.send(Ok(self.statuses()));
                    }
                    Request::Test(name, reply) => self.test(name, reply),
                },
                _ = tick.tick(), if !self.slots.is_empty() => self.poll().await,
                () = tokio::time::sleep(HEARTBEAT_INTERVAL) => {}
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
            let task =
                self.senders.spawn(self.options.stalls.watch("a notification sender", sender.run(wake)));
            self.slots.insert(name.clone(), Slot { target, pending, status, task });
        }
    }

    /// Passes the number of pending notices to each sender.
    async fn poll(&mut self) {
        let pending = tokio::time::timeout(POLL_TIMEOUT, self.options.notices.pending()).await;
        // The store fails only when the term is ending.
        let Ok(Ok(pending)) = pending else { return };
        for (name, slot) in &self.slots {
            let count = pending.get(name).copied().unwrap_or(0);
            slot.pending.send_if_modified(|known| std::mem::replace(known, count) != count);
        }
    }

    fn statuses(&self) -> Vec<TargetStatus> {
        let status = |(name, slot): (&String, &Slot)| {
            let Status { delivered_ms, error, failing_since_ms, .. } = slot.status.borrow().clone();
            let conditions = Condition::of(&slot.target.route).map(|it| it.as_str().to_owned());
            TargetStatus {
                name: name.clone(),
                method: slot.target.method.name().to_owned(),
                error_summary: error.as_ref().and(slot.status.borrow().summary).map(str::to_owned),
                events: slot.target.events.iter().map(ToString::to_string).chain(conditions).collect(),
                pending: *slot.pending.borrow(),
                delivered_ms,
                error,
                failing_since_ms,
            }
        };
        self.slots.iter().map(status).collect()
    }

    fn test(&mut self, name: String, reply: Reply<String>) {
        let (target, status, pending) = match self.slots.get(&name) {
            _ if reply.is_closed() => return,
            Some(slot) if self.tests.len() < TESTS_MAX => {
                (Arc::clone(&slot.target), slot.status.clone(), slot.pending.subscribe())
            }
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
                    (Some(transport::RECIPIENTS_REFUSED), receipt.warning.map_or(Ok(receipt.response), Err))
                }
                Err(failure) => (Some(failure.summary), Err(failure.error)),
            };
            // Waiting notices are retried, and their results take precedence.
            if *pending.borrow() == 0 {
                status.send_modify(|status| status.summary = summary);
                status.send_modify(|status| status.set_error(result.clone().err(), now_ms));
            }
            let failed =
                |error| ApiError::new(ApiErrorKind::Conflict, format!("test of {name} failed: {error}"));
            drop(reply.send(result.map_err(failed)));
        };
        self.tests.spawn(self.options.stalls.watch("a test notification", test));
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
