//! Unit tests of the queue: which task is next, and where the others wait.

use std::ops::Bound::Unbounded;
use std::time::Duration;

use super::*;

impl Queue {
    /// Calls `deal` for each next task, and returns their positions in the order of submission.
    fn heads(&mut self, mut deal: impl FnMut(&mut Self, &Head)) -> Vec<u128> {
        let mut heads = Vec::new();
        while let Some(next) = self.peek() {
            match next {
                Next::Task(head) => {
                    heads.push(head.task.as_u128());
                    deal(self, &head);
                }
                Next::Limit(limit) => self.admit(&limit),
                Next::Node(node) => self.offer(&node, every(), |_| true),
            }
            self.check();
        }
        heads
    }
}

fn need(kind: &str) -> Need {
    Need {
        kind: kind.to_owned(),
        labels: Vec::new(),
        terms: Vec::new(),
        slots: 1,
        user: None,
        capabilities: Vec::new(),
        worker: None,
        versions: Default::default(),
        accepts_older: false,
        is_decision: false,
        avoids: crate::Avoids::Nothing,
        has_references: false,
    }
}

/// The labels of a node that has none of its own.
fn every() -> &'static [Label] {
    std::slice::from_ref(&ANY)
}

fn strict(priority: i32, order: u64) -> Place {
    Place::new(priority, order, Duration::ZERO, order)
}

fn insert(queue: &mut Queue, need: Need, priority: i32, order: u64) {
    queue.insert(need, strict(priority, order), TaskId::from_u128(order.into()));
    queue.check();
}

fn start(queue: &mut Queue, head: &Head) {
    assert_eq!(queue.remove(head.place), Some(head.task));
}

fn parked(possible: bool) -> Parked {
    Parked { label: ANY.clone(), possible }
}

fn limit(key: impl Into<String>, max: u32) -> Limit {
    Limit { key: key.into(), max }
}

#[test]
fn tasks_come_by_priority_then_submission_and_classes_do_not_block_each_other() {
    let mut queue = Queue::default();
    for (kind, priority, order) in
        [("a", 0, 1), ("b", 5, 2), ("a", 5, 3), ("b", 0, 4), ("a", 9, 5), ("c", -1, 6)]
    {
        insert(&mut queue, need(kind), priority, order);
    }
    // "b" fits nowhere: it is examined once, and everything else still comes in order.
    let heads = queue.heads(|queue, head| match head.need.kind.as_str() {
        "b" => queue.park(head.class, parked(true)),
        _ => start(queue, head),
    });
    assert_eq!(heads, [5, 2, 3, 1, 6]);
    assert_eq!((queue.len(), queue.ahead(strict(0, 4), 1, 10)), (2, 1));
    assert_eq!(queue.remove(strict(7, 7)), None);
}

#[test]
fn room_on_a_node_brings_back_who_can_use_it_in_order_until_there_is_none() {
    let node: NodeId = "n1".parse().expect("valid");
    let labelled = |n: u64| Need { labels: vec![("disk".to_owned(), n.to_string())], ..need("a") };
    let mut queue = Queue::default();
    for order in 1..=100 {
        insert(&mut queue, labelled(order), 0, order);
        insert(&mut queue, need(&order.to_string()), 0, 1_000 + order);
    }
    let park = |queue: &mut Queue, head: &Head| {
        let possible = head.need.labels.is_empty();
        let label = head.need.labels.first().unwrap_or(&ANY).clone();
        queue.park(head.class, Parked { label, possible });
    };
    assert_eq!(queue.heads(park).len(), 200);
    for first in [1_001, 1_003] {
        let before = queue.examined;
        queue.open(&node, every(), Unbounded);
        let mut left = 2;
        while let Some(next) = queue.peek() {
            match next {
                Next::Task(head) => {
                    assert_eq!(head.task.as_u128(), first + 2 - left);
                    start(&mut queue, &head);
                    left -= 1;
                }
                Next::Node(node) if left == 0 => queue.close(&node),
                Next::Node(node) => queue.offer(&node, every(), |_| true),
                Next::Limit(limit) => panic!("nobody waits for {limit:?}"),
            }
            queue.check();
        }
        assert_eq!(queue.examined - before, 5, "the node three times, and two tasks");
    }
    // A task that no node could run is examined only when a node gains the missing label.
    let labels = [ANY.clone(), ("disk".to_owned(), "7".to_owned())];
    queue.open(&node, &labels, Unbounded);
    assert!(matches!(queue.peek(), Some(Next::Node(_))));
    queue.reconsider(&labels, |need| need.labels == labels[1..]);
    queue.open(&node, &labels, Unbounded);
    queue.offer(&node, &labels, |_| true);
    queue.check();
    assert!(matches!(queue.peek(), Some(Next::Task(head)) if head.task.as_u128() == 7));
}

#[test]
fn a_task_that_comes_before_its_parked_class_is_looked_at() {
    let mut queue = Queue::default();
    insert(&mut queue, need("a"), 0, 1);
    let park = |queue: &mut Queue, head: &Head| queue.park(head.class, parked(true));
    assert_eq!(queue.heads(park), [1]);
    insert(&mut queue, need("a"), 0, 2);
    assert_eq!(queue.heads(park), [0; 0]);
    insert(&mut queue, need("a"), 1, 3);
    assert_eq!(queue.heads(park), [3]);
    for place in [strict(1, 3), strict(0, 1)] {
        queue.remove(place);
        queue.check();
    }
    assert_eq!(queue.heads(park), [0; 0]);
}

#[test]
fn who_waits_for_a_key_is_not_looked_at_until_it_is_given_back() {
    let mut queue = Queue::default();
    for order in 1..=4 {
        insert(&mut queue, need("a"), 0, order);
    }
    // All but the last one need the disk, and it is locked.
    let locked = |queue: &mut Queue, head: &Head| match head.task.as_u128() {
        4 => start(queue, head),
        _ => queue.set_aside(head.place, limit("disk", 1)),
    };
    assert_eq!(queue.heads(locked), [1, 2, 3, 4]);
    assert!(!queue.release("tape") && queue.release("disk"));
    // The first task gets the lock, the second finds it locked again, and the third is not examined.
    let mut free = true;
    let heads = queue.heads(
        |queue, head| if std::mem::take(&mut free) { start(queue, head) } else { locked(queue, head) },
    );
    assert_eq!(heads, [1, 2]);
    for order in [2, 3] {
        assert!(queue.remove(strict(0, order)).is_some());
        queue.check();
    }
    assert!(!queue.release("disk"), "nobody is left that waits for it");
    assert_eq!(queue.len(), 0);
}

/// Many tasks wait for one key, and each also has its own lock. After a release, tasks are examined only until the key is
/// exhausted again. The same applies while two keys run out in turn, and while no node has room.
#[test]
fn many_that_wait_for_shared_keys_cost_two_looks_a_place() {
    let mut queue = Queue::default();
    for order in 0..1_000 {
        insert(&mut queue, need("a"), 0, order);
    }
    let held =
        |key: &'static str| move |queue: &mut Queue, head: &Head| queue.set_aside(head.place, limit(key, 1));
    assert_eq!(queue.heads(held("db")).len(), 1_000);
    assert!(queue.release("db"));
    assert_eq!(queue.heads(held("net")).len(), 1_000);
    for round in 0..100 {
        let (free, full) = if round % 2 == 0 { ("net", "db") } else { ("db", "net") };
        queue.release(free);
        assert!(queue.heads(held(full)).len() <= 1);
        queue.release(full);
        let mut full_node = true;
        let heads = queue.heads(|queue, head| match std::mem::take(&mut full_node) {
            true => queue.park(head.class, parked(true)),
            false => held(full)(queue, head),
        });
        assert!(heads.len() <= 1, "{heads:?}");
        queue.open(&"n1".parse().expect("valid"), every(), Unbounded);
        let mut places = 1;
        let heads = queue.heads(|queue, head| {
            if places > 0 {
                places -= 1;
                start(queue, head);
            } else {
                held(full)(queue, head);
            }
        });
        assert_eq!(heads, [round, round + 1]);
    }
}

/// Each task has its own limit: a task with a limit of one must not block a task with a limit of four.
#[test]
fn those_of_a_smaller_limit_are_in_nobodys_way() {
    let mut queue = Queue::default();
    for order in 0..=200 {
        insert(&mut queue, need("a"), 0, order);
    }
    let hold = |queue: &mut Queue, head: &Head| {
        let max = if head.task.as_u128() == 200 { 4 } else { 2 };
        queue.set_aside(head.place, limit("pool", max));
    };
    assert_eq!(queue.heads(hold).len(), 201);
    assert!(queue.release("pool"));
    assert_eq!(queue.heads(hold), [0, 200]);
}

#[test]
fn fifo_tasks_keep_their_order_after_waiting_for_space() {
    let add = |queue: &mut Queue, number: u64| {
        let mut spec = proto::task::TaskSpec::new(if number % 4 == 3 { "remove" } else { "add" }, Vec::new());
        let rules = spec.rules.get_or_insert_default();
        (rules.worker, rules.fifo) = (true, true);
        let (need, place) = (Need::of(&spec), Place::new(0, 0, Duration::ZERO, number));
        let share = rounds::Share::of(&spec, &need, Duration::ZERO).unwrap();
        queue.insert_fair(need, place, TaskId::from_u128(number.into()), share, 0);
    };
    let (mut queue, mut started) = (Queue::default(), Vec::new());
    (0..6).for_each(|number| add(&mut queue, number));
    queue.heads(|queue, head| queue.set_aside(head.place, Limit { key: SPACE_KEY_PREFIX.into(), max: 1 }));
    (6..12).for_each(|number| add(&mut queue, number));
    queue.release(SPACE_KEY_PREFIX);
    queue.heads(|queue, head| {
        if !queue.defer(head.place, 0) {
            started.extend(queue.start(head.place, 0).map(|id| id.as_u128()));
        }
    });
    assert_eq!(started, Vec::from_iter(0..12));
}
