//! Assignment of free slots to waiting tasks, in their order.
//!
//! A pass over the queue examines new tasks, and those that wait for a node or a limit that may have room again.
//! [`Queue`](placement::Queue) determines which task is next.

use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

use attempts::{Open, Sent, attempt_id};
use placement::{Head, Next, Now, Occupancy, queue_limit};
use proto::level::Feature;
use proto::task::Attempt;
use proto::{AttemptId, NodeId, TaskId};
use rand::RngExt;
use task_store::{Task, Transition};

use super::Engine;
use crate::dependencies::is_released_by_old_result;
use crate::effect::Effect;
use crate::start_conditions::quotas::kind_exhausted;
use crate::start_conditions::rivals;
use crate::values::starts::need_of;

/// Number of steps after which an assignment pass yields, so that other requests are not delayed.
const STEPS_MAX: usize = 4_096;

/// Number of steps between two checks of a pass's time limit.
const STEPS_PER_CHECK: usize = 16;

/// The action for a task that has its turn and waits for no lock, limit or rate.
enum Action {
    /// Reserves a node until it has enough free slots.
    Reserve(NodeId),
    /// Starts on a node. `older` is a task of another kind that shares a lock and uses the turn instead, with
    /// its own node.
    Start { node: NodeId, older: Option<(TaskId, NodeId)> },
}

impl Engine {
    /// Handles due work, then assigns free slots to waiting tasks. Call this only while this node is certain to be the leader.
    /// Returns true if work remains, in which case the next call should follow immediately.
    pub fn dispatch(&mut self, now: Now) -> bool {
        let more = self.catch_up(now);
        // Hooks get regular slots only after they have taken all hook slots that they can get.
        while self.assign_hooks(now) {}
        self.assign_waiting(now) || more
    }

    /// Fires due timers, delivers task completions to their dependents, and checks for nodes that have left the cluster. Returns
    /// true if work remains for the next call.
    pub(crate) fn catch_up(&mut self, now: Now) -> bool {
        for key in self.start_conditions.take_keys_to_recheck() {
            self.recheck_lock(&key);
        }
        self.fire_timers(now);
        self.deliver_completions(now);
        self.requeue_gone_members(now);
        self.has_pending_completions() || self.waiting.is_due(now.at)
    }

    /// Assigns free slots to waiting tasks, in the order of the queue. Returns true if it stopped early to let other work run.
    pub(crate) fn assign_waiting(&mut self, now: Now) -> bool {
        let due = self.dispatch_due || self.fleet.has_opened();
        if !due || !self.fleet.any_free() || self.db.settings().paused().is_some() {
            return false;
        }
        self.dispatch_due = false;
        let mut until_check = self.begin_pass() + STEPS_PER_CHECK;
        let mut slice = self.settings.time_slices.start(STEPS_MAX);
        while !slice.is_over() {
            if !self.fleet.any_free() {
                return false;
            }
            match self.queue.peek() {
                Some(Next::Task(head)) => self.try_head(now, head),
                Some(Next::Limit(limit)) => self.queue.admit(&limit),
                Some(Next::Node(node)) => self.offer(&node),
                None => return false,
            }
            until_check -= 1;
            if until_check == 0 {
                slice.spend(STEPS_PER_CHECK);
                until_check = STEPS_PER_CHECK;
            }
        }
        self.dispatch_due = true;
        true
    }

    /// Notifies the queue of the nodes that have gained room or changed their offers since the last pass. Returns the number of
    /// extra steps that the pass may take because of reserved nodes.
    fn begin_pass(&mut self) -> usize {
        let Self { queue, fleet, .. } = self;
        for node in fleet.take_renewed() {
            if let Some(runner) = fleet.get(&node) {
                queue.reconsider(runner.labels(), |need| runner.suits(need));
            }
        }
        // Reservations are recomputed in each pass. The tasks behind the one that a node was reserved for are examined only if
        // that task's situation has changed.
        let reserved = fleet.take_reserved();
        let steps = 2 * reserved.len();
        for (node, (place, class)) in reserved {
            queue.due(class);
            if let Some(runner) = fleet.get(&node) {
                queue.open(&node, runner.labels(), Included(place));
            }
        }
        for node in fleet.take_opened() {
            if let Some(runner) = fleet.get(&node) {
                queue.open(&node, runner.labels(), Unbounded);
            }
        }
        steps
    }

    fn offer(&mut self, node: &NodeId) {
        let Self { queue, fleet, .. } = self;
        match fleet.get(node).filter(|_| fleet.is_open(node)) {
            Some(runner) => queue.offer(node, runner.labels(), |need| fleet.can_use(node, need)),
            None => queue.close(node),
        }
    }

    /// Assigns the first task of a class to a node, or records what the class waits for. A class is a group of tasks with the
    /// same node requirements. A task of a higher priority that has been overtaken too often goes first.
    fn try_head(&mut self, now: Now, mut head: Head) {
        let first = head.place;
        let Some(mut action) = self.check_head(now, &head) else { return };
        let overtakes_max = self.settings.priority_overtakes_max;
        if overtakes_max > 0
            && self.queue.may_have_rival(first)
            && let Action::Start { older: Some((_, node)), .. } | Action::Start { node, older: None } =
                &action
            && let Some(rival) = rivals::find(&mut self.queue, &self.db, &self.fleet, &head, node)
        {
            // If the rival cannot start, the next step searches for another one.
            let Some(rivals_action) = self.check_head(now, &rival) else { return };
            if !self.queue.overtake(first, rival.place, overtakes_max) {
                head = rival;
                action = rivals_action;
            }
        }
        let (node, older) = match action {
            Action::Reserve(node) => {
                // A rival reserves at the position of the task that it displaces, which the next pass examines again.
                self.fleet.reserve(&node, first, head.class);
                return self.queue.gather(head.class);
            }
            Action::Start { node, older } => (node, older),
        };
        if older.is_none()
            && let Some(limit) = self.hold_reboot(now, head.task, &node)
        {
            return self.queue.set_aside(head.place, limit);
        }
        self.queue.use_turn(first, head.place);
        if let Some((older, node)) = older
            && let Some(place) = self.db.get(older).map(|task| self.place(task))
            && self.queue.remove(place).is_some()
        {
            self.assign(now, older, node);
        } else if let Some(id) = self.queue.start(head.place, now.wall_ms) {
            self.assign(now, id, node);
        }
        // The task may have exhausted a limit that a task with a reserved node needs.
        self.dispatch_due |= self.fleet.is_gathering();
    }

    /// Checks the conditions of a queued task, and selects its node. If the task has to wait, records that in
    /// the queue and returns `None`.
    fn check_head(&mut self, now: Now, head: &Head) -> Option<Action> {
        let Head { class, ref need, place, task } = *head;
        if self.db.get(task).is_some_and(|task| is_released_by_old_result(&self.db, task)) {
            self.check_dependencies_again(now, task);
            return None;
        }
        let free = self.fleet.best(need, None).cloned();
        let gathers = if free.is_none() { self.fleet.nearest(need).cloned() } else { None };
        if free.is_none() && gathers.is_none() {
            self.queue.park(class, self.fleet.parking(need));
            return None;
        }
        if let Some(limit) = kind_exhausted(&self.fleet, &need.kind) {
            self.queue.hold(place, limit);
            return None;
        }
        if let Some(limit) = self.log_space.hold(&self.db, task) {
            self.queue.set_aside(place, limit);
            return None;
        }
        if self.await_repeated_input(now, task) {
            return None;
        }
        let stored = self.db.get(task);
        let rules = stored.map(|task| task.spec.rules());
        let held = stored.and_then(|task| {
            let limit = self.start_conditions.hold(now, &self.db, &self.jobs, task);
            limit.or_else(|| self.suspects.reserved_lock(task).map(|(lock, _)| lock.clone()))
        });
        if let Some(limit) = held {
            self.queue.set_aside(place, limit);
            return None;
        }
        let rate = stored.and_then(Task::rate);
        let limits = rules.into_iter().flat_map(|rules| rules.limits.iter().cloned());
        let limits = limits.chain(rate.map(|(key, rate)| queue_limit(key, rate)));
        if self.queue.follow_older(place, limits) || self.queue.defer(place, now.wall_ms) {
            return None;
        }
        if let Some(node) = gathers {
            return Some(Action::Reserve(node));
        }
        let has_limits = rules.is_some_and(|rules| !rules.limits.is_empty());
        let older = has_limits.then(|| self.start_conditions.older_lock_user(&self.db, &self.fleet, task));
        let older = older.flatten().and_then(|older| {
            let node = self.fleet.best(&need_of(&self.db, older), None)?;
            self.log_space.hold(&self.db, older.id()).is_none().then(|| (older.id(), node.clone()))
        });
        let placement = stored.and_then(|task| task.spec.rules().placing.as_deref());
        let preferences =
            placement.filter(|placement| placement.spread.is_some() || !placement.prefer.is_empty());
        let declined = stored.filter(|it| it.is_for_worker() && it.never_started(it.attempt_count));
        let node = if let Some(task) = declined.filter(|task| task.attempt_count > 0) {
            // Workers that have not declined such a task come first. Ties are random, because that record is bounded.
            let declined_at = |name: &NodeId| self.workers.get(name)?.declined_at(&task.spec);
            self.fleet
                .with_place(need)
                .min_by_key(|name| (declined_at(name), self.rng.random::<u32>()))
                .cloned()
        } else if let Some(worker) = self.workers.affinity(task)
            && self.fleet.is_among_best(worker, need, preferences)
        {
            Some(worker.clone())
        } else if preferences.is_some() {
            self.fleet.best(need, preferences).cloned()
        } else {
            free
        };
        Some(Action::Start { node: node?, older })
    }

    /// Creates an attempt of a waiting task on a node that has room for it.
    pub(super) fn assign(&mut self, now: Now, id: TaskId, node: NodeId) {
        let Some(runner) = self.fleet.get(&node) else { return };
        let Some(incarnation) = runner.incarnation else { return };
        let grant = runner.grant;
        let boot = runner.capacity.boot.filter(|_| self.has_feature(Feature::SetupGuarantees));
        let token = self.settings.token;
        let shares_process = self.workers.get(&node).is_some_and(|worker| worker.is_single_process)
            && self.has_feature(Feature::Suspects);
        let attempt = self.db.change(id, |task| {
            let attempt = Attempt {
                number: task.attempt_count + 1,
                node,
                incarnation,
                token,
                grant,
                assigned_ms: now.wall_ms,
                started_ms: None,
                ended_ms: None,
                end: None,
                leftovers: None,
                usage: None,
                output: None,
            };
            task.transition(Transition::Start);
            if !task.has_not_run() {
                // The time is kept until the first start, because it counts toward the queue timeout if this start fails.
                task.not_before_ms = None;
            }
            let dropped = task.push_attempt(attempt.clone()).filter(|_| task.polling().is_some());
            task.shares_process = shares_process;
            if let Some(of) = task.spec.rules.as_mut().and_then(|rules| rules.step.as_mut())
                && (of.has_cleanup || of.undoes.is_some() || of.reboot_timeout_ms.is_some())
            {
                of.boot = boot.map(|boot| boot.id);
            }
            (attempt, task.step_of().is_some(), dropped)
        });
        let Some((attempt, is_step, dropped)) = attempt else { return };
        if let Some(check) = dropped {
            // The output of thousands of checks would displace that of other tasks on the node.
            self.fleet.purge_output(&check.node, attempt_id(id, check.number));
        }
        if is_step || self.db.is_input(id) {
            // The next assignment has to see the space that is expected for this result.
            self.db.charge(id);
        }
        if let Some(task) = self.db.get(id) {
            self.start_conditions.assigned(now, task);
            self.reboots.observe(task);
        }
        self.waiting.clear_queue_deadline(id);
        self.workers.clear_affinity(id);
        let attempt_id = attempt_id(id, attempt.number);
        self.track_attempt(now, attempt_id, &attempt, Sent::Unsent);
        if self.attempts.get(attempt_id).is_some_and(|open| open.is_on_worker) {
            // The response waits for the commit.
            self.workers.wake(&attempt.node);
        } else {
            self.effects.push(Effect::Start(attempt_id));
        }
    }

    /// Starts tracking an attempt that may be running.
    pub(super) fn track_attempt(&mut self, now: Now, id: AttemptId, attempt: &Attempt, sent: Sent) {
        let (node, incarnation) = (attempt.node.clone(), attempt.incarnation);
        let task = self.db.get(id.task);
        let slots = task.map_or(1, Task::slots);
        let is_on_worker = task.is_some_and(Task::is_for_worker);
        let tolerance = task.map_or(Duration::ZERO, Task::tolerance);
        // An earlier leader may have recorded processes that the node cannot terminate.
        let left = task.filter(|task| task.attempt_count == id.number).and_then(|task| task.left.clone());
        let is_decision = task.is_some_and(Task::is_decision);
        self.fleet.take_slots(&node, incarnation, Occupancy { slots, decisions: is_decision.into() }, now.at);
        if let Some(task) = task {
            self.fleet.began(&task.spec.kind, task.spread(), &node);
        }
        let trial = task.and_then(|task| crate::suspects::trial(now, task, attempt));
        if let Some(trial) = trial {
            self.fleet.suspect_began(&node, trial, now.at);
        }
        let is_suspect = trial.is_some();
        let keys = self.start_conditions.acquire(&self.db, &self.jobs, id);
        let open = Open {
            node,
            incarnation,
            is_on_worker,
            tolerance,
            retry_after_ms: None,
            sent,
            slots,
            is_decision,
            is_suspect,
            evicted: false,
            missing: 0,
            overdue_at: None,
            overdue: false,
            left,
            ending: false,
            keys,
        };
        self.attempts.insert(id, open);
        self.hook_opened(now, id);
        // A new leader restarts the timer, which can only delay this backstop.
        self.set_run_deadline(now.at, id);
    }
}
