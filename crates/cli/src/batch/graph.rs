//! Dependency graph of a batch file: resolves names, sorts tasks behind their dependencies, and inserts joins where a task
//! has more dependencies than a record can hold.
//!
//! A join is a task of kind `noop` that depends on some of them. A report on 500 copies, for example, gets eight joins. The
//! end of a copy then changes one short record instead of a long one.

use std::collections::{BTreeMap, BTreeSet};

use client::draw_id;
use proto::TaskId;
use proto::api::Submission;
use proto::task::{Condition, Dependency, Rules, TaskSpec};

use super::Item;
use super::lines::Entry;

/// Upper bound on the dependencies of one task in a batch file. If a task's own record cannot hold all of them, additional tasks
/// (*joins*) are inserted that each wait for a part of the dependencies.
const AFTER_MAX: usize = 10_000;

/// Upper bound on the dependencies of all tasks in a batch file, with patterns expanded. A pattern in every line would otherwise
/// cost the square of the file's size. Enough for two stages of 1,400 tasks in which each waits for the whole first stage.
const DEPENDENCIES_MAX: usize = 2_000_000;

/// Upper bound in bytes on a task's idempotency key, if keys for its *joins* are derived from it. (A join is an additional task
/// that waits for a part of the dependencies.) A longer key leaves no space for the number that is appended.
const KEY_BYTES_MAX: usize = 240;

/// A task of the batch, or a *join*: an additional task that waits for a part of another task's dependencies.
struct Node {
    /// Line of the batch file where the task begins, counted from 1. A join has the line of the task that needs it.
    line: usize,
    name: Option<String>,
    join: bool,
    after: Vec<(On, Condition)>,
    submission: Submission,
}

/// A task that another task depends on.
#[derive(Clone, Copy)]
enum On {
    /// Task in the same batch file, by its index in the list of the file's tasks.
    Here(usize),
    /// Task that was submitted to the cluster earlier.
    There(TaskId),
}

/// Turns the entries of a batch file into tasks that can be submitted in this order: each one comes after its dependencies.
/// Inserts additional tasks (*joins*) where a task has more dependencies than its record can hold.
pub(super) fn build(entries: Vec<Entry>) -> Result<Vec<Item>, String> {
    let mut nodes = resolve(entries)?;
    for index in 0..nodes.len() {
        join(&mut nodes, index);
    }
    let order = in_order(&nodes)?;
    let ids: Vec<TaskId> = nodes.iter().map(|node| node.submission.id).collect();
    let mut items: Vec<Option<Item>> = nodes.into_iter().map(|node| Some(item(node, &ids))).collect();
    Ok(order.into_iter().filter_map(|index| items[index].take()).collect())
}

fn item(node: Node, ids: &[TaskId]) -> Item {
    let Node { line, name, join, after, mut submission } = node;
    if !after.is_empty() {
        let after = after.into_iter().map(|(on, condition)| {
            let task = match on {
                On::Here(index) => ids[index],
                On::There(id) => id,
            };
            Dependency { task, on: condition }
        });
        submission.spec.rules.get_or_insert_default().after = after.collect();
    }
    Item { line, join, name, submission }
}

fn resolve(entries: Vec<Entry>) -> Result<Vec<Node>, String> {
    let mut by_name: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, Entry { line, name, .. }) in entries.iter().enumerate() {
        if let Some(name) = name
            && let Some(other) = by_name.insert(name, index)
        {
            return Err(format!("line {line}: \"ref\" {name:?} is line {}'s already", entries[other].line));
        }
    }
    let mut names = Names { sorted: by_name.into_iter().collect(), named_by: vec![None; entries.len()] };
    let (mut resolved, mut dependencies) = (Vec::with_capacity(entries.len()), 0);
    for (index, entry) in entries.iter().enumerate() {
        let in_line = |message| format!("line {}: {message}", entry.line);
        let after = names.after(entry, index).map_err(in_line)?;
        count_dependencies(&mut dependencies, after.len()).map_err(in_line)?;
        resolved.push(after);
    }
    let nodes = entries.into_iter().zip(resolved).map(|(Entry { line, name, after: _, spec }, after)| Node {
        line,
        name,
        join: false,
        after,
        submission: Submission { id: draw_id(), spec },
    });
    Ok(nodes.collect())
}

/// Adds the dependencies of one task to the `total` of its file.
pub(super) fn count_dependencies(total: &mut usize, more: usize) -> Result<(), String> {
    *total += more;
    if more > AFTER_MAX {
        Err(format!("it waits for {more} tasks; the limit is {AFTER_MAX}"))
    } else if *total > DEPENDENCIES_MAX {
        Err(format!(
            "the tasks up to here have more than {DEPENDENCIES_MAX} dependencies, which is the limit: let one task of kind noop \
             wait for a group, and the others for that task"
        ))
    } else {
        Ok(())
    }
}

/// The names of a file's tasks.
struct Names<'a> {
    /// Each `ref` with the index of its task, sorted.
    sorted: Vec<(&'a str, usize)>,
    /// For each task, the last task that depends on it.
    named_by: Vec<Option<usize>>,
}

impl Names<'_> {
    /// Finds the tasks that `entry` depends on. `index` is the entry's own position, because a pattern such as `copy-*` must not
    /// match the entry itself.
    fn after(&mut self, entry: &Entry, index: usize) -> Result<Vec<(On, Condition)>, String> {
        let mut after = Vec::new();
        let mut earlier = BTreeSet::new();
        for (name, condition) in &entry.after {
            let twice = || format!("\"after\" names the same task twice, the second time by {name:?}");
            let from = |first: &str| &self.sorted[self.sorted.partition_point(|(other, _)| *other < first)..];
            let (found, except) = match (from(name), name.strip_suffix('*')) {
                (rest @ [(exact, _), ..], _) if exact == name => (&rest[..1], None),
                (_, Some(beginning)) => {
                    let rest = from(beginning);
                    (&rest[..rest.partition_point(|(other, _)| other.starts_with(beginning))], Some(index))
                }
                (_, None) => {
                    let id = name.parse().map_err(|_| {
                        format!("\"after\" {name:?} is neither a \"ref\" of this file nor a whole task id")
                    })?;
                    if !earlier.insert(id) {
                        return Err(twice());
                    }
                    after.push((On::There(id), *condition));
                    continue;
                }
            };
            let before = after.len();
            for &(_, other) in found.iter().filter(|(_, other)| Some(*other) != except) {
                if self.named_by[other].replace(index) == Some(index) {
                    return Err(twice());
                }
                after.push((On::Here(other), *condition));
            }
            if after.len() == before {
                return Err(format!("\"after\" {name:?}: no \"ref\" of this file begins like that"));
            }
        }
        after.shrink_to_fit();
        Ok(after)
    }
}

/// Inserts additional tasks that each wait for a part of the dependencies of the task at `index`, until the number of its direct
/// dependencies is within the limit.
fn join(nodes: &mut Vec<Node>, index: usize) {
    let mut joins = 1;
    while nodes[index].after.len() > Rules::AFTER_MAX {
        let after = std::mem::take(&mut nodes[index].after);
        for some in after.chunks(Rules::AFTER_MAX) {
            let number = nodes.len();
            let of = &nodes[index].submission.spec;
            let mut spec = TaskSpec::new("noop", Vec::new());
            let whose = of.name.as_deref().or(nodes[index].name.as_deref()).unwrap_or("a task");
            spec.name = Some(format!("join for {}", whose.chars().take(40).collect::<String>()));
            spec.priority = of.priority;
            // With derived keys, a repeated submission of the file finds the joins of the first.
            let key = of.idempotency_key.as_ref().filter(|key| key.len() < KEY_BYTES_MAX);
            spec.idempotency_key = key.map(|key| format!("{key}/join-{joins}"));
            joins += 1;
            let line = nodes[index].line;
            let submission = Submission { id: draw_id(), spec };
            nodes.push(Node { line, name: None, join: true, after: some.to_vec(), submission });
            nodes[index].after.push((On::Here(number), Condition::Success));
        }
    }
}

fn in_order(nodes: &[Node]) -> Result<Vec<usize>, String> {
    let here = |node: &Node| -> Vec<usize> {
        let here = node.after.iter().filter_map(|(on, _)| match on {
            On::Here(other) => Some(*other),
            On::There(_) => None,
        });
        here.collect()
    };
    // Number of dependencies of each task, and the tasks that depend on it.
    let mut waits = vec![0_usize; nodes.len()];
    let mut behind: Vec<Vec<usize>> = vec![Vec::new(); nodes.len()];
    for (index, node) in nodes.iter().enumerate() {
        for other in here(node) {
            waits[index] += 1;
            behind[other].push(index);
        }
    }
    let mut ready: BTreeSet<usize> = (0..nodes.len()).filter(|&index| waits[index] == 0).collect();
    let mut order = Vec::with_capacity(nodes.len());
    while let Some(index) = ready.pop_first() {
        order.push(index);
        for &next in &behind[index] {
            waits[next] -= 1;
            if waits[next] == 0 {
                ready.insert(next);
            }
        }
    }
    let Some(mut stuck) = (0..nodes.len()).find(|&index| waits[index] > 0) else { return Ok(order) };
    // The remaining tasks depend on a cycle. Every stuck task has a stuck dependency, so following these leads into the
    // cycle.
    let (mut way, mut visited) = (Vec::new(), vec![false; nodes.len()]);
    while !std::mem::replace(&mut visited[stuck], true) {
        way.push(stuck);
        match here(&nodes[stuck]).into_iter().find(|&other| waits[other] > 0) {
            Some(other) => stuck = other,
            None => break,
        }
    }
    let circle = way.iter().skip_while(|&&index| index != stuck).filter(|&&index| !nodes[index].join);
    let mut lines: Vec<usize> = circle.map(|&index| nodes[index].line).collect();
    lines.sort_unstable();
    Err(match lines.as_slice() {
        [line] => format!("line {line}: it waits for itself"),
        lines => {
            let shown: Vec<_> = lines.iter().take(10).map(ToString::to_string).collect();
            let more = if lines.len() > shown.len() { " and more" } else { "" };
            format!("lines {}{more} wait for one another", shown.join(", "))
        }
    })
}
