//! The placer together with its writes; exists while this node leads and may act.
//!
//! The owner's loop calls [`look`](RunningPlacer::look) after each change and at [`wake`](RunningPlacer::wake), selects on
//! [`written`](RunningPlacer::written), and calls [`end`](RunningPlacer::end) at the end of the term. Writes run in the
//! background.

use std::collections::BTreeMap;

use clock::Instant;
use lifecycle::StallDetector;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use super::{ClusterState, Effect, Event, Order, OrderId, Placer};
use crate::handle::OrderError;
use crate::placement::Reason;
use crate::store::{AssignError, Store};

/// Channel for the response to an operator command.
pub(crate) type Reply = oneshot::Sender<Result<String, OrderError>>;

/// Runs a [`Placer`]: executes its writes in the background, and responds to operator commands.
#[derive(Debug)]
pub(crate) struct RunningPlacer {
    placer: Placer,
    leading: coord::Term,
    store: Store,
    stalls: StallDetector,
    writes: JoinSet<Event>,
    replies: BTreeMap<OrderId, Reply>,
    next: OrderId,
}

impl RunningPlacer {
    /// Creates the placer for the term of leadership `leading`. It writes through `store`.
    pub(crate) fn new(leading: coord::Term, store: Store, stalls: StallDetector) -> Self {
        let placer = Placer::new(leading.token.epoch);
        Self { placer, leading, store, stalls, writes: JoinSet::new(), replies: BTreeMap::new(), next: 0 }
    }

    /// Returns when [`look`](Self::look) has to be called next, or `None` if nothing is pending.
    pub(crate) fn wake(&self) -> Option<Instant> {
        self.placer.wake()
    }

    /// Decides which nodes should hold each service, and starts the writes that are due. `state` is `None` until everything was
    /// read on this session.
    pub(crate) fn look(&mut self, now: Instant, state: Option<&ClusterState<'_>>) {
        self.step(now, state, Event::Look);
    }

    /// Accepts an operator command. `reply` always receives the outcome.
    pub(crate) fn order(
        &mut self,
        now: Instant,
        state: Option<&ClusterState<'_>>,
        order: Order,
        reply: Reply,
    ) {
        self.next += 1;
        self.replies.insert(self.next, reply);
        self.step(now, state, Event::Order(self.next, order));
    }

    /// Waits for a write to complete; pass the result to [`on_written`](Self::on_written). Stays pending while there is no write.
    ///
    /// # Cancel safety
    /// Safe: no result is lost.
    pub(crate) async fn written(&mut self) -> Event {
        loop {
            match self.writes.join_next().await {
                Some(Ok(event)) => return event,
                // The placer counts a write without a result as failed after `WRITE_MAX`.
                Some(Err(error)) => tracing::error!(%error, "a placement write failed"),
                None => std::future::pending().await,
            }
        }
    }

    /// Processes the result of a write by the leader.
    pub(crate) fn on_written(&mut self, now: Instant, state: Option<&ClusterState<'_>>, event: Event) {
        self.step(now, state, event);
    }

    /// Stops the placer after the loss of the leadership or the session, and fails pending commands. Writes in progress are
    /// harmless, because they fail once another node leads.
    pub(crate) fn end(mut self) {
        let effects = self.placer.end();
        for effect in effects {
            if let Effect::Respond(id, result) = effect {
                send_response(&mut self.replies, id, result);
            }
        }
    }

    fn step(&mut self, now: Instant, state: Option<&ClusterState<'_>>, event: Event) {
        for effect in self.placer.step(now, state, event) {
            match effect {
                Effect::Respond(id, result) => send_response(&mut self.replies, id, result),
                Effect::Assign(assignment) => {
                    let (store, leading) = (self.store.clone(), self.leading.clone());
                    let write = async move {
                        let (service, why) =
                            (assignment.service.clone(), Reason::parse(&assignment.why).to_string());
                        let order: Vec<_> = assignment.order.iter().map(|node| node.as_str()).collect();
                        let order = order.join(", ");
                        let written = store.assign(&leading, &assignment).await;
                        match &written {
                            Ok(version) => tracing::info!(%service, order, version, why, "assigned"),
                            Err(error) => complain(&service, error),
                        }
                        Event::Assigned(service, written.ok())
                    };
                    self.writes.spawn(self.stalls.watch("assignment write", lifecycle::boxed(write)));
                }
                Effect::Remove { service, waited } => {
                    let (store, leading) = (self.store.clone(), self.leading.clone());
                    let write = async move {
                        let removed = store.remove(&leading, &service, waited).await;
                        match &removed {
                            Ok(removal) => {
                                tracing::info!(%service, ?removal, "service removed from the configuration")
                            }
                            Err(error) => complain(&service, error),
                        }
                        Event::Removed(service, removed.ok())
                    };
                    self.writes.spawn(self.stalls.watch("service removal", lifecycle::boxed(write)));
                }
            }
        }
    }
}

fn complain(service: &proto::vip::ServiceName, error: &AssignError) {
    match error {
        AssignError::NotLeading => tracing::debug!(%service, %error, "placement write skipped"),
        AssignError::Store(_) => {
            tracing::warn!(%service, error = error as &dyn std::error::Error, "placement write failed; retrying later");
        }
    }
}

fn send_response(replies: &mut BTreeMap<OrderId, Reply>, id: OrderId, result: Result<String, OrderError>) {
    if let Some(reply) = replies.remove(&id) {
        // The caller may be gone.
        let _ = reply.send(result);
    }
}
