//! The notifications that the webhook receives, each of which needs a cause.

use std::collections::BTreeSet;

use anyhow::Result;
use harness::lock;
use serde::Deserialize;

use super::addresses::Move;
use super::application::SUSPENDED;
use crate::tasks::pipelines::receiver::Receiver;
use crate::vips::cluster::SERVICES;

#[derive(Debug, Deserialize)]
struct Message {
    events: Vec<Event>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Event {
    id: u64,
    event: String,
    subject: String,
    reason: String,
    service: Option<String>,
}

/// The events of one target.
#[derive(Debug)]
pub(super) struct Notifications<'a> {
    webhook: &'a Receiver,
    /// The IDs of the events so far. A new leader may repeat a delivery.
    seen: BTreeSet<u64>,
    /// The moves of each service that no event has reported yet. An event can arrive during the next operation.
    unreported: [usize; SERVICES.len()],
}

impl<'a> Notifications<'a> {
    pub(super) fn new(webhook: &'a Receiver) -> Self {
        Self { webhook, seen: BTreeSet::new(), unreported: [0; SERVICES.len()] }
    }

    /// Returns the events since the last call.
    pub(super) fn take(&mut self) -> Result<Vec<Event>> {
        let (text, mut events) = (std::mem::take(&mut lock(&self.webhook.inbox).accepted), Vec::new());
        for message in serde_json::Deserializer::from_str(&text).into_iter::<Message>() {
            events.extend(message?.events.into_iter().filter(|event| self.seen.insert(event.id)));
        }
        Ok(events)
    }

    /// Describes the new events that neither the work, nor a move, nor one of `causes` explains.
    pub(super) fn check(&mut self, causes: &[&str], moves: &[Move]) -> Result<Vec<String>> {
        moves.iter().for_each(|it| self.unreported[it.service] += 1);
        let mut events = self.take()?;
        events.retain(|event| !causes.contains(&event.event.as_str()) && !self.explain(event));
        let describe = |Event { event, subject, reason, .. }| {
            format!("a notification without a cause: {event}: {subject}: {reason}")
        };
        Ok(events.into_iter().map(describe).collect())
    }

    /// Returns true if the work or a move has caused an event. Each move explains one event.
    fn explain(&mut self, event: &Event) -> bool {
        match event.event.as_str() {
            "approval" | "recovered" => true,
            "failed" => event.subject.contains(SUSPENDED),
            "degraded" => event.reason.split("; ").all(|problem| problem.contains(SUSPENDED)),
            "vip_moved" => {
                let service = SERVICES.iter().position(|name| event.service.as_deref() == Some(name));
                let unreported = service.map(|service| &mut self.unreported[service]);
                unreported.filter(|count| **count > 0).map(|count| *count -= 1).is_some()
            }
            _ => false,
        }
    }
}
