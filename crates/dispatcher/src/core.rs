//! Combines the task engine with its controllers, without I/O, and fixes the order in which they act.
//!
//! The state is ahead of the log, so the driver releases nothing that is derived from it before all earlier changes have committed.
//! The driver passes requests that involve no controller directly to the engine.

mod archive;
mod bulk;
mod cancellation;
mod configure;
mod countdowns;
mod feed;
mod gauges;
mod listing;
mod operations;
mod outboxes;
mod outdated;
mod output;
mod requests;
mod retry_hint;
mod stalled_work;
mod starts;
#[cfg(test)]
mod tests;
mod unrunnable;
mod values;
mod why;
mod worker_views;

use std::time::Duration;

use attempts::Fence;
use coord::log::Change;
use notices::{Failure, Hooks, Notices};
use proto::NodeId;
use rand::rngs::StdRng;
use runs::Runs;
use schedules::Schedules;
use task_engine::{Effect, Engine, Now, Settings};
use task_store::{Database, EventCursor};

use self::feed::nodes::NodesSeen;
use self::outboxes::Outboxes;
use self::stalled_work::NodelessScan;
use crate::changes::FeedEvent;
use crate::throughput::Throughput;

pub(crate) use self::bulk::{Bulk, states as bulk_states};
pub(crate) use self::configure::Step;
pub use self::configure::{Configuration, Examined};
pub use self::gauges::{Gauges, NodeGauge, RunnerSeen};
pub(crate) use self::listing::RunParams;
pub(crate) use self::output::Located;

/// The leader's whole state in one term of leadership.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) engine: Box<Engine>,
    schedules: Schedules,
    runs: Box<Runs>,
    notices: Box<Notices>,
    hooks: Hooks,
    outboxes: Outboxes,
    throughput: Throughput,
    nodeless: Box<NodelessScan>,
    /// The position up to which the change feed has read events.
    feed_cursor: EventCursor,
    /// The node events that the feed has not collected yet.
    node_events: Vec<FeedEvent>,
    nodes_seen: NodesSeen,
    /// The first node for whose start requests the previous turn had no time.
    next_runner: Option<NodeId>,
}

impl Core {
    /// Builds the state of a new term from the database that was read from the log.
    pub(crate) fn recover(
        settings: Settings,
        db: Database,
        fence: Fence,
        fresh: Duration,
        rng: StdRng,
        now: Now,
        progress: &lifecycle::Progress,
    ) -> Self {
        let engine = Box::new(Engine::recover(settings, db, fence, fresh, rng, now, progress));
        Self::with_controllers(engine, now, progress)
    }

    /// Recovers the controllers from the engine of a new term.
    fn with_controllers(mut engine: Box<Engine>, now: Now, progress: &lifecycle::Progress) -> Self {
        let fresh = engine.fleet().fresh;
        Self {
            hooks: Hooks::recover(&engine, progress),
            outboxes: Outboxes::recover(&engine, now),
            runs: Box::new(Runs::recover(&mut engine.control(), now, progress)),
            notices: Box::new(Notices::recover(&mut engine.control())),
            schedules: Schedules::recover(&mut engine.control(), now, progress),
            engine,
            throughput: Throughput::default(),
            nodeless: Box::new(NodelessScan::new(now)),
            feed_cursor: EventCursor::default(),
            node_events: Vec::new(),
            nodes_seen: NodesSeen::new(now.at + fresh),
            next_runner: None,
        }
    }

    /// Returns the task database for queries. It includes changes that have not committed.
    pub(crate) fn db(&self) -> &Database {
        self.engine.db()
    }

    /// Returns true if [`run_controllers`](Self::run_controllers) has work.
    pub(crate) fn controllers_are_due(&self, now: Now) -> bool {
        self.schedules.is_due() || self.has_follow_ups(now)
    }

    /// Returns true if hooks are due, or runs or schedules can continue, so that another turn should follow
    /// immediately.
    pub(crate) fn has_follow_ups(&self, now: Now) -> bool {
        self.hooks.is_due(&self.engine)
            || self.runs.is_due(&self.engine, now)
            || self.schedules.has_due_backfills()
            || self.schedules.is_behind()
    }

    /// Lets the controllers create tasks, whose size is subtracted from `room`. Call this only within the leader's lease.
    pub(crate) fn run_controllers(&mut self, now: Now, room: &mut u64) {
        let engine = &mut self.engine.control();
        self.schedules.advance(engine, now, room);
        self.notices.observe(engine);
        self.hooks.advance(engine, now, room);
        if let Some(nodes) = self.runs.scan(engine, now) {
            for (node, health) in nodes {
                let loss = health.err().map(|loss| loss.to_string());
                self.notices.observe_node(engine, &node, loss.as_deref());
            }
            self.schedules.run_boot_schedules(engine, now, room);
        }
        self.runs.advance(engine, now, room);
    }

    /// Fires timers and assigns waiting tasks. Call this only within the leader's lease. Returns true if work is left.
    pub(crate) fn dispatch(&mut self, now: Now) -> bool {
        self.notices.observe(&mut self.engine.control());
        self.schedules.fire_timers(now);
        self.engine.dispatch(now)
    }

    /// Does the periodic work. If `purges` is false, the caller has to call [`purge`](Self::purge) soon.
    pub(crate) fn tick_with(&mut self, now: Now, purges: bool) {
        self.schedules.check_wall_clock(&self.engine, now);
        self.outboxes.tick(&mut self.engine.control(), now);
        self.schedules.fire_timers(now);
        self.schedules.retry_backfills();
        self.engine.tick(now);
        self.schedules.scan_schedules(&self.engine, now);
        self.schedules.scan_declarations(&self.engine, now);
        self.scan_queue(now);
        self.notices.report_deadlines(&mut self.engine.control(), now);
        if purges {
            self.purge(now);
        }
        self.engine.remove_departed(now);
        let events = self.node_events(now);
        self.node_events.extend(events);
    }

    /// Purges finished tasks, unless a controller still needs them.
    pub(crate) fn purge(&mut self, now: Now) {
        if !self.schedules.has_pending_ticks(&self.engine) && !self.hooks.is_due(&self.engine) {
            self.engine.purge(now);
        }
    }

    /// Reports the outcomes of this turn, and returns the actions that follow its commit. Call this before
    /// [`take_changes`](Self::take_changes), so that a notice is written before the change that it reports.
    pub(crate) fn take_effects(&mut self) -> Vec<Effect> {
        self.hooks.observe(&self.engine);
        self.notices.report_outcomes(&mut self.engine.control());
        self.engine.take_effects()
    }

    /// Returns the failures to log once the newest changes have committed.
    pub(crate) fn take_failures(&mut self) -> Vec<Failure> {
        self.hooks.take_failures()
    }

    /// Returns the changes to append to the log, in this order, and treats them as written.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.runs.observe(&mut self.engine.control());
        let cursors = [
            self.schedules.observe(&self.engine),
            self.runs.cursor(),
            self.notices.cursor(),
            self.hooks.cursor(),
        ];
        self.engine.discard_events(cursors.into_iter().fold(self.feed_cursor, Ord::min));
        self.engine.take_changes()
    }
}
