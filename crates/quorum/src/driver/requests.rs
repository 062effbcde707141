//! Handles the requests that arrive through the handle.

use election::{Event, Seen};
use tokio::time::Instant as Timer;

use super::{Driver, TaskResult};
use crate::calls::Calls;
use crate::handle::Request;

impl Driver {
    pub(super) fn request(&mut self, request: Request) {
        match request {
            Request::Handover { to, reply } => {
                self.tickets += 1;
                self.replies.insert(self.tickets, reply);
                self.feed(Event::Handover { ticket: self.tickets, to });
            }
            Request::ChangePriority { node, change, reply } => {
                let failed = crate::error::PriorityError::Failed("no session with ZooKeeper".into());
                let Some(calls) = self.calls() else {
                    let _ = reply.send(Err(failed));
                    return;
                };
                let generation = self.election.generation();
                self.spawn("priority update", async move {
                    // Each call inside has its own deadline.
                    let outcome = calls.change_priority(node, change).await;
                    let _ = reply.send(outcome);
                    TaskResult::Seen(generation, Seen::Stir)
                });
            }
            Request::Members { reply } => {
                let is_connected = |calls: &Calls| calls.link.state().borrow().connection().is_some();
                let Some(calls) = self.calls().filter(is_connected) else { return };
                let known = self.members.clone();
                self.spawn("member query", async move {
                    // Each call inside has its own deadline.
                    let members = calls.members(known).await;
                    let _ = reply.send(members.map(|members| members.into_values().collect()).map_err(drop));
                    TaskResult::Nothing
                });
            }
            Request::FinishUpgrade { without, reply } => {
                let Some(calls) = self.calls() else {
                    let failed = crate::error::UpgradeError::Failed("no session with ZooKeeper".into());
                    let _ = reply.send(Err(failed));
                    return;
                };
                let outdated = self.outdated.clone();
                self.spawn("upgrade completion", async move {
                    // Each call inside has its own deadline.
                    let outcome = calls.finish_upgrade(&outdated, &without).await;
                    let _ = reply.send(outcome);
                    TaskResult::Nothing
                });
            }
            Request::RemoveNode { node, reply } => {
                let Some(calls) = self.calls() else {
                    let failed = crate::error::RemoveNodeError::Failed("no session with ZooKeeper".into());
                    let _ = reply.send(Err(failed));
                    return;
                };
                self.spawn("node removal", async move {
                    // Each call inside has its own deadline.
                    let _ = reply.send(calls.remove_node(&node).await);
                    TaskResult::NodesChanged
                });
            }
            Request::AcceptRollback { request, reply } => self.accept_rollback(request, reply),
            Request::Refresh => {
                self.members_due = Timer::now();
                self.feed_seen(self.election.generation(), Seen::Stir);
            }
        }
    }
}
