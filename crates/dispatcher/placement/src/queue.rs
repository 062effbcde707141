//! Tasks that wait for a slot, in the order in which they should get one.
//!
//! Tasks with the same requirements (kind, labels, slots) form a *class*, and a pass examines only the first task of each. That
//! check has one of three results:
//!
//! - The task starts.
//! - No node has room for it. The class is *parked* with all its tasks until a suitable node has room or, if no node could ever
//!   run it, until a node's capabilities change.
//! - One of its locks or limits is exhausted. The task moves to its class's *lane* for tasks that need the same key. The lane
//!   waits until that key is released.
//!
//! A pass therefore costs one check per assignment or change, however many tasks wait. A node or limit that may have room again
//! has its own entry in the order, at the position of the first task that waits for it. Tasks are then reexamined one by one, in
//! order, and only while there is room.
//!
//! Tasks with a fairness key, and worker tasks, do not have positions of their own in a lane: see [`flows`].
//!
//! Each index lists a group of tasks at its [`Front`]: its first task, and the first one of its highest
//! priority. The latter serves the bound on [`overtaking`].

mod flows;
pub(crate) mod lock_queue;
pub(crate) mod need;
mod overtaking;
pub(crate) mod parked;
mod ranked;
pub(crate) mod rounds;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{self, Excluded, Included};
use std::sync::Arc;

use proto::task::Limit;
use proto::{NodeId, TaskId};

use self::flows::Flows;
use self::overtaking::{Overtaking, Priorities};
use self::parked::ParkedClasses;
use self::ranked::{Front, Ranked};

pub(crate) use self::need::{ANY, Avoids, Label, Need, Place, worker_label};
pub(crate) use self::parked::Parked;

/// The prefix of the keys under which tasks wait for space in the log. No lock has a control character.
pub const SPACE_KEY_PREFIX: &str = "\u{1}space:";

/// The ID of a class, which is a group of waiting tasks with the same node requirements. IDs are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClassId(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LaneId(u64);

/// Waiting tasks that have the same node requirements.
#[derive(Debug)]
struct Class {
    need: Arc<Need>,
    /// The lanes of the class, by the locks and limits that all tasks of the lane need.
    lanes: BTreeMap<Vec<Limit>, LaneId>,
    /// Lanes that do not wait for a lock or limit, by their fronts.
    ready: Ranked<LaneId>,
    state: ClassState,
    /// Number of tasks in all lanes.
    len: usize,
}

/// The event after which a class of tasks is examined again.
#[derive(Debug)]
enum ClassState {
    /// The next round of assignments examines the first task of the class.
    Due,
    Parked(Parked),
    /// A node is reserved for the first task of the class, which needs several slots. The next round examines the task again.
    Gathering,
}

impl Class {
    fn first(&self) -> Option<Place> {
        self.ready.front().map(|front| front.first)
    }
}

/// A group of waiting tasks of one class that share locks or limits which were exhausted earlier.
#[derive(Debug)]
struct Lane {
    class: ClassId,
    /// Locks and limits that all tasks of the lane need, sorted. Individual tasks may need more.
    keys: Vec<Limit>,
    tasks: Ranked<()>,
    /// Number of tasks, including those behind the turns of flows.
    len: usize,
    waits_for: Option<Limit>,
    overtaking: Overtaking,
}

/// The lanes that wait for the same lock or limit.
#[derive(Debug, Default)]
struct Waiting {
    /// The waiting lanes, by their fronts.
    lanes: Ranked<LaneId>,
    /// True if the lock or limit may be free again.
    roomy: bool,
}

impl Waiting {
    /// Returns the front of the tasks that wait for this limit, or `None` if it is still exhausted or no task waits.
    fn turn(&self) -> Option<Front> {
        self.lanes.front().filter(|_| self.roomy)
    }
}

/// The subject of a round of assignments: a group of tasks, or a limit that may have room again.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Turn {
    Class(ClassId),
    Limit(Limit),
}

/// The next step in a round of assignments.
#[derive(Debug)]
pub enum Next {
    /// Try to [`start`](Queue::start) the first task of a class. If it cannot start, record the reason with
    /// [`park`](Queue::park), [`gather`](Queue::gather), [`hold`](Queue::hold) or [`set_aside`](Queue::set_aside).
    Task(Head),
    /// A limit may have room again, so call [`admit`](Queue::admit) for it.
    Limit(Limit),
    /// A node may have room again. Call [`offer`](Queue::offer) if that is true, otherwise [`close`](Queue::close).
    Node(NodeId),
}

/// The first of several waiting tasks with the same node requirements.
#[derive(Debug)]
pub struct Head {
    /// The task's class.
    pub class: ClassId,
    /// The requirements of the class.
    pub need: Arc<Need>,
    /// The task's position.
    pub place: Place,
    /// The task's ID.
    pub task: TaskId,
}

/// All tasks that wait for a slot on a node, in the order in which they should start.
#[derive(Debug, Default)]
pub struct Queue {
    tasks: BTreeMap<Place, (TaskId, LaneId)>,
    lanes: BTreeMap<LaneId, Lane>,
    classes: BTreeMap<ClassId, Class>,
    by_need: BTreeMap<Arc<Need>, ClassId>,
    /// The entries that the next round of assignments examines. Limits that may have room again are at the
    /// front of the tasks that wait for them.
    order: Ranked<Turn>,
    limits: BTreeMap<Limit, Waiting>,
    parked: ParkedClasses,
    /// Nodes that may have room again, each with the position of the first task that waits for it.
    nodes: BTreeMap<NodeId, Place>,
    /// The entries of `nodes`, in order. Each follows an entry of `order` at the same position.
    node_order: BTreeSet<(Place, NodeId)>,
    priorities: Option<Priorities>,
    flows: Box<Flows>,
    ids: u64,
    /// Number of steps in all rounds of assignments; tests use it to measure the cost.
    #[cfg(any(test, feature = "testing"))]
    pub examined: u64,
}

impl Queue {
    /// Returns the number of waiting tasks.
    #[expect(clippy::len_without_is_empty, reason = "only the count is needed")]
    pub fn len(&self) -> usize {
        self.tasks.len() + self.flows.behind()
    }

    /// Adds a task, unless its position is occupied.
    pub fn insert(&mut self, need: Need, place: Place, task: TaskId) {
        if self.tasks.contains_key(&place) {
            return;
        }
        let lane = self.first_lane(need);
        self.join(lane, place, task);
    }

    /// Removes the task at a position from the queue. Returns `None` if there is no task at this position.
    pub fn remove(&mut self, place: Place) -> Option<TaskId> {
        let Some((task, lane)) = self.tasks.remove(&place) else { return self.leave_flow(place) };
        self.leave(lane, place);
        Some(task)
    }

    /// Returns the next step in a round of assignments. The same step is returned again until the caller has carried it out.
    pub fn peek(&mut self) -> Option<Next> {
        let next = match (self.order.first(), self.node_order.first()) {
            (first, Some((place, node))) if first.is_none_or(|(first, _)| *place < first) => {
                Next::Node(node.clone())
            }
            (Some((place, Turn::Class(id))), _) => {
                let (class, (task, _)) = (self.classes.get(id)?, self.tasks.get(&place)?);
                Next::Task(Head { class: *id, need: Arc::clone(&class.need), place, task: *task })
            }
            (Some((_, Turn::Limit(limit))), _) => Next::Limit(limit.clone()),
            (None, _) => return None,
        };
        #[cfg(any(test, feature = "testing"))]
        {
            self.examined += 1;
        }
        Some(next)
    }

    /// Sets a class of tasks aside until a node has room for its first task.
    pub fn park(&mut self, class: ClassId, parked: Parked) {
        self.stand(class, ClassState::Parked(parked));
    }

    /// Sets a class of tasks aside while a node is reserved for it. [`due`](Self::due) reactivates the class.
    pub fn gather(&mut self, class: ClassId) {
        self.stand(class, ClassState::Gathering);
    }

    /// Schedules a class of tasks to be examined again.
    pub fn due(&mut self, class: ClassId) {
        self.stand(class, ClassState::Due);
    }

    /// Blocks the task at `place`, and all other tasks in its lane, until the lock or limit is free again.
    pub fn hold(&mut self, place: Place, limit: Limit) {
        let Some((_, id)) = self.tasks.get(&place) else { return };
        let id = *id;
        let Some(lane) = self.lanes.get_mut(&id).filter(|lane| lane.waits_for.is_none()) else { return };
        let (class, front) = (lane.class, lane.tasks.front());
        lane.waits_for = Some(limit.clone());
        self.change_ready(class, |ready| ready.shift(front, None, id));
        self.change_waiting(limit, |waiting| {
            waiting.lanes.shift(None, front, id);
            waiting.roomy = false;
        });
    }

    /// Blocks the task at `place` until the lock or limit is free again, by moving it to the lane of the tasks that need the same
    /// locks and limits.
    pub fn set_aside(&mut self, place: Place, limit: Limit) {
        let Some((task, from)) = self.tasks.get(&place).copied() else { return };
        let Some(lane) = self.lanes.get(&from) else { return };
        if !lane.keys.contains(&limit) {
            let class = lane.class;
            let mut keys = lane.keys.clone();
            keys.push(limit.clone());
            keys.sort_unstable();
            let to = self.lane(class, keys);
            self.carry_overtakes(place, to);
            if let Some(turn) = self.switch_lane(place, to) {
                return self.hold(turn, limit);
            }
            self.leave(from, place);
            self.join(to, place, task);
        }
        self.hold(place, limit);
    }

    /// Schedules the tasks that wait for the lock or limit `key` to be examined again, because it may be free. Returns true if
    /// there are such tasks.
    pub fn release(&mut self, key: &str) -> bool {
        let limit = |max| Limit { key: key.to_owned(), max };
        let waiting = self.limits.range(limit(0)..=limit(u32::MAX)).filter(|(_, waiting)| !waiting.roomy);
        let waiting: Vec<Limit> = waiting.map(|(limit, _)| limit.clone()).collect();
        let any = !waiting.is_empty();
        for limit in waiting {
            self.change_waiting(limit, |waiting| waiting.roomy = true);
        }
        any
    }

    /// Reactivates the first lane that waits for this lock or limit, because it may be free again.
    pub fn admit(&mut self, limit: &Limit) {
        if let Some((_, &lane)) = self.limits.get(limit).and_then(|waiting| waiting.lanes.first()) {
            self.admit_lane(lane);
        }
    }

    fn admit_lane(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        let Some(limit) = lane.waits_for.take() else { return };
        let class = lane.class;
        let front = lane.tasks.front();
        self.change_waiting(limit, |waiting| waiting.lanes.shift(front, None, id));
        self.change_ready(class, |ready| ready.shift(None, front, id));
    }

    /// Schedules a node with room to be offered to the parked classes, starting at the queue position `from`.
    pub fn open(&mut self, node: &NodeId, labels: &[Label], from: Bound<Place>) {
        self.close(node);
        if let Some((place, _)) = self.parked.next(labels, from) {
            self.nodes.insert(node.clone(), place);
            self.node_order.insert((place, node.clone()));
        }
    }

    /// Offers a node to the next parked class. If the class can use the node, its first task is examined again. The node then
    /// moves on to the following class.
    pub fn offer(&mut self, node: &NodeId, labels: &[Label], can_use: impl FnOnce(&Need) -> bool) {
        let Some(turn) = self.nodes.get(node) else { return };
        let Some((place, class)) = self.parked.next(labels, Included(*turn)) else { return self.close(node) };
        if self.classes.get(&class).is_some_and(|class| can_use(&class.need)) {
            self.due(class);
        }
        self.open(node, labels, Excluded(place));
    }

    /// Stops offering a node, because it is full.
    pub fn close(&mut self, node: &NodeId) {
        if let Some(place) = self.nodes.remove(node) {
            self.node_order.remove(&(place, node.clone()));
        }
    }

    /// Requeues tasks that no node could run, after the capabilities of a node with these labels have changed. `suits` returns
    /// whether the node can run a task.
    pub fn reconsider(&mut self, labels: &[Label], suits: impl Fn(&Need) -> bool) {
        let suited = |id: &ClassId| self.classes.get(id).is_some_and(|class| suits(&class.need));
        let suited: Vec<ClassId> = self.parked.impossible(labels).filter(suited).collect();
        for id in suited {
            if let Some(ClassState::Parked(parked)) = self.classes.get(&id).map(|class| &class.state) {
                let parked = Parked { possible: true, label: parked.label.clone() };
                self.park(id, parked);
            }
        }
    }

    /// Returns the number of tasks that start before the one at `place` if all compete for the same slots,
    /// but at most `limit`. Other flows count as one task each.
    pub fn ahead(&self, place: Place, overtakes_max: u32, limit: usize) -> usize {
        let turns = self.turns_ahead(self.flows.turn_of(place), overtakes_max, limit);
        turns + self.ahead_in_flow(place, limit - turns)
    }

    /// Returns true if the task at a position waits for a node or a slot, and not for a lock or limit.
    pub fn only_lacks_a_slot(&self, place: Place) -> bool {
        let lane = self.tasks.get(&self.flows.turn_of(place)).and_then(|(_, lane)| self.lanes.get(lane));
        lane.is_some_and(|lane| lane.waits_for.is_none())
    }

    /// Returns the number of the worker tasks of a kind that are not known to wait for a lock, a limit or a rate. `need` is the
    /// [least](Need::of_worker_kind) of the kind. If `omits_impossible`, tasks that no worker can run do not count either.
    pub fn runnable(&self, need: &Need, omits_impossible: bool) -> usize {
        let of_kind = self.by_need.range::<Need, _>(need..).take_while(|(it, _)| it.kind == need.kind);
        let classes =
            of_kind.filter(|(it, _)| it.worker.is_some()).filter_map(|(_, id)| self.classes.get(id));
        let is_impossible =
            |class: &Class| matches!(class.state, ClassState::Parked(Parked { possible: false, .. }));
        classes
            .filter(|class| !(omits_impossible && is_impossible(class)))
            .filter_map(|class| self.lanes.get(class.lanes.get::<[Limit]>(&[])?))
            .map(|lane| lane.len)
            .sum()
    }

    /// Returns, for each of the `limit` oldest classes, its first task that waits for no lock or limit.
    pub fn first_of_classes(&self, limit: usize) -> impl Iterator<Item = TaskId> {
        let classes = self.classes.values().take(limit);
        classes.filter_map(|class| self.tasks.get(&class.first()?)).map(|(task, _)| *task)
    }

    /// Returns the classes that are older than `before`, newest first, each with its need, its number of tasks and its first task.
    pub fn classes_before(
        &self,
        before: Option<ClassId>,
    ) -> impl Iterator<Item = (ClassId, &Need, usize, Option<TaskId>)> {
        self.classes.range(..before.unwrap_or(ClassId(u64::MAX))).rev().map(|(id, class)| {
            let held = || self.lanes.get(class.lanes.values().next()?)?.tasks.front().map(|it| it.first);
            let first = class.first().or_else(held).and_then(|place| self.tasks.get(&place));
            (*id, &*class.need, class.len, first.map(|(task, _)| *task))
        })
    }

    fn new_id(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }

    /// Returns the lane in which new tasks with this need begin to wait. The caller has to add a task to it.
    fn first_lane(&mut self, need: Need) -> LaneId {
        let class = match self.by_need.get(&need) {
            Some(class) => *class,
            None => self.new_class(need),
        };
        self.lane(class, Vec::new())
    }

    fn new_class(&mut self, need: Need) -> ClassId {
        let (id, need) = (ClassId(self.new_id()), Arc::new(need));
        self.by_need.insert(Arc::clone(&need), id);
        let (lanes, ready) = (BTreeMap::new(), Ranked::default());
        self.classes.insert(id, Class { need, lanes, ready, state: ClassState::Due, len: 0 });
        id
    }

    /// Returns the lane for tasks of a class that need these locks and limits. The caller must add a task to a new lane.
    fn lane(&mut self, class: ClassId, keys: Vec<Limit>) -> LaneId {
        let new = LaneId(self.new_id());
        let Some(lanes) = self.classes.get_mut(&class).map(|class| &mut class.lanes) else { return new };
        *lanes.entry(keys).or_insert_with_key(|keys| {
            let lane = Lane {
                class,
                keys: keys.clone(),
                tasks: Ranked::default(),
                len: 0,
                waits_for: None,
                overtaking: Overtaking::default(),
            };
            self.lanes.insert(new, lane);
            new
        })
    }

    fn join(&mut self, lane: LaneId, place: Place, task: TaskId) {
        self.observe_priority(place.priority());
        self.tasks.insert(place, (task, lane));
        self.change_lane(lane, |tasks| tasks.insert(place, ()));
    }

    fn leave(&mut self, id: LaneId, place: Place) {
        self.change_lane(id, |tasks| _ = tasks.remove(place));
        let Some(lane) = self.lanes.get(&id).filter(|lane| lane.tasks.is_empty()) else { return };
        if let Some(class) = self.classes.get_mut(&lane.class) {
            class.lanes.remove(&lane.keys);
            if class.lanes.is_empty() {
                self.by_need.remove(&class.need);
                self.classes.remove(&lane.class);
            }
        }
        self.lanes.remove(&id);
        if self.lanes.is_empty() {
            self.priorities = None;
        }
    }

    /// Changes the tasks of a lane, and updates the lane's position if its front has changed.
    fn change_lane(&mut self, id: LaneId, change: impl FnOnce(&mut Ranked<()>)) {
        let Some(lane) = self.lanes.get_mut(&id) else { return };
        let before = lane.tasks.front();
        let len_before = lane.tasks.len();
        change(&mut lane.tasks);
        lane.len = (lane.len + lane.tasks.len()).saturating_sub(len_before);
        if let Some(class) = self.classes.get_mut(&lane.class) {
            class.len = (class.len + lane.tasks.len()).saturating_sub(len_before);
        }
        let after = lane.tasks.front();
        if before == after {
            return;
        }
        let class = lane.class;
        match lane.waits_for.clone() {
            Some(limit) => self.change_waiting(limit, |waiting| waiting.lanes.shift(before, after, id)),
            None => self.change_ready(class, |ready| ready.shift(before, after, id)),
        }
    }

    /// Changes which lanes of a class wait for no lock or limit, and updates the position of the class. If a new task comes
    /// first, it is examined even if the class had been set aside.
    fn change_ready(&mut self, id: ClassId, change: impl FnOnce(&mut Ranked<LaneId>)) {
        self.unlist(id);
        if let Some(class) = self.classes.get_mut(&id) {
            let before = class.first();
            change(&mut class.ready);
            if before.is_none_or(|before| class.first().is_some_and(|after| after < before)) {
                class.state = ClassState::Due;
            }
        }
        self.list(id);
    }

    fn stand(&mut self, id: ClassId, state: ClassState) {
        self.unlist(id);
        if let Some(class) = self.classes.get_mut(&id) {
            class.state = state;
        }
        self.list(id);
    }

    fn list(&mut self, id: ClassId) {
        let Some(class) = self.classes.get(&id) else { return };
        match (class.ready.front(), &class.state) {
            (front, ClassState::Due) => self.order.shift(None, front, Turn::Class(id)),
            (Some(front), ClassState::Parked(parked)) => {
                self.parked.insert(parked, front.first, id);
                if self.has_several_priorities() {
                    self.parked.insert_top(parked, front.top);
                }
            }
            (None, _) | (_, ClassState::Gathering) => {}
        }
    }

    fn unlist(&mut self, id: ClassId) {
        let Some(class) = self.classes.get(&id) else { return };
        match (class.ready.front(), &class.state) {
            (front, ClassState::Due) => self.order.shift(front, None, Turn::Class(id)),
            (Some(front), ClassState::Parked(parked)) => self.parked.remove(parked, front),
            (None, _) | (_, ClassState::Gathering) => {}
        }
    }

    /// Changes which tasks wait for a limit, and updates the limit's position in the queue.
    fn change_waiting(&mut self, limit: Limit, change: impl FnOnce(&mut Waiting)) {
        let waiting = self.limits.entry(limit.clone()).or_default();
        let before = waiting.turn();
        change(waiting);
        let after = waiting.turn();
        if waiting.lanes.is_empty() {
            self.limits.remove(&limit);
        }
        if before != after {
            self.order.shift(before, after, Turn::Limit(limit));
        }
    }
}

#[cfg(any(test, feature = "testing"))]
mod testing;
#[cfg(test)]
mod tests;
