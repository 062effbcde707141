//! The dependency graph of a batch file or an HTTP request: resolves names, sorts tasks topologically, and inserts joins where a
//! task has more dependencies than a record can hold.
//!
//! A *join* is a task of kind `noop` that depends on some of them. For example, a task with 500 dependencies gets eight joins.
//! When a dependency finishes, one short record then changes instead of a long one.

mod error;

use std::collections::{BTreeMap, BTreeSet};

use proto::TaskId;
use proto::api::{Submission, Submitted};
use proto::message::is_join_name;
use proto::task::{Condition, Dependency, Rules, TaskSpec};
use proto::worker::JOIN_PREFIX;

pub use self::error::{BuildError, InvalidTask, NotTaskId, TooManyDependencies};

/// Upper bound on the dependencies of one task in a graph. If the task's own record cannot hold all of them, joins are inserted.
const AFTER_MAX: usize = 10_000;

/// Upper bound on the dependencies of all tasks in a batch file, with patterns expanded. A pattern in every line would otherwise
/// have a cost quadratic in the file's size. Allows two stages of 1,400 tasks in which each waits for the whole first stage.
const DEPENDENCIES_MAX: usize = 2_000_000;

/// Upper bound on a task's idempotency key, in bytes, if keys for its joins are derived from it. A longer key leaves no room for
/// the appended number.
const KEY_BYTES_MAX: usize = 240;

/// The maximum length of a task's name in bytes, which [`TaskSpec::check`] enforces. A `ref` can be longer.
const NAME_BYTES_MAX: usize = 256;

/// Odd constant from which the IDs of joins are derived: 2^128 divided by the golden ratio, whose multiples are evenly spread.
const JOIN_ID_STEP: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

/// Origin of a graph, which determines its limits and how errors name a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Source {
    /// A batch file. A task's position is the line where it begins, counted from 1.
    File,
    /// An HTTP request. A task's position is its index in `tasks`.
    Request,
}

impl Source {
    fn place(self, position: usize) -> String {
        match self {
            Self::File => format!("line {position}"),
            Self::Request => format!("tasks[{position}]"),
        }
    }

    fn locate(self, position: usize, problem: InvalidTask) -> BuildError {
        BuildError::Task { place: self.place(position), problem }
    }

    /// Adds the dependencies of one task to the `total` of its graph.
    ///
    /// # Errors
    /// The task or the graph has too many dependencies.
    pub fn count_dependencies(self, total: &mut usize, more: usize) -> Result<(), TooManyDependencies> {
        let total_max = match self {
            Self::File => DEPENDENCIES_MAX,
            // As many as the records of one call can hold.
            Self::Request => proto::BATCH_TASKS_MAX * Rules::AFTER_MAX,
        };
        *total += more;
        if more > AFTER_MAX {
            Err(TooManyDependencies::OfTask { count: more })
        } else if *total > total_max {
            Err(TooManyDependencies::OfGraph { limit: total_max })
        } else {
            Ok(())
        }
    }
}

/// A task as it was read. Its dependencies are still names.
#[derive(Debug)]
pub struct Entry {
    /// Position of the task in its [`Source`].
    pub position: usize,
    /// Name that other tasks of the graph use for this one, from the field `ref`.
    pub name: Option<String>,
    /// Tasks that this one depends on, each with the required result. A task is named by its `ref` or its ID; `copy-*` names
    /// every task whose `ref` begins with `copy-`.
    pub after: Vec<(String, Condition)>,
    /// The task, without these dependencies.
    pub submission: Submission,
}

/// A task that is ready to be submitted.
#[derive(Debug)]
pub struct Item {
    /// Position of the task in its [`Source`]. A join has the position of the task that needs it.
    pub position: usize,
    /// True for a *join*, which is not in the source.
    pub join: bool,
    /// Name that other tasks of the graph use for this one, from the field `ref`.
    pub name: Option<String>,
    /// The task, with the IDs of its dependencies.
    pub submission: Submission,
}

/// A task from the source, or a join.
struct Node {
    position: usize,
    name: Option<String>,
    join: bool,
    after: Vec<(On, Condition)>,
    submission: Submission,
}

/// A task that another task depends on.
#[derive(Clone, Copy)]
enum On {
    /// Task of the same graph, by its index.
    Here(usize),
    /// Task that was submitted to the cluster earlier.
    There(TaskId),
}

/// Converts entries to tasks in submission order: each one comes after its dependencies. Inserts additional tasks (*joins*) where
/// a task has more dependencies than its record can hold.
///
/// # Errors
/// A name is unknown or ambiguous, the graph has a cycle, or it exceeds a limit.
pub fn build(entries: Vec<Entry>, source: Source) -> Result<Vec<Item>, BuildError> {
    let mut nodes = resolve(entries, source)?;
    for index in 0..nodes.len() {
        join(&mut nodes, index);
    }
    let order = in_order(&nodes, source)?;
    let ids: Vec<TaskId> = nodes.iter().map(|node| node.submission.id).collect();
    let mut items: Vec<Option<Item>> = nodes.into_iter().map(|node| Some(item(node, &ids))).collect();
    Ok(order.into_iter().filter_map(|index| items[index].take()).collect())
}

/// Returns by position whether a task differs from the existing one with its idempotency key, given the position and the result of
/// each item. A task also differs if one of its joins does, because these hold its dependencies. Unknown results are left out.
pub fn differences(
    positions: impl IntoIterator<Item = usize>,
    results: Vec<Option<bool>>,
) -> BTreeMap<usize, bool> {
    let mut differs = BTreeMap::new();
    for (position, result) in positions.into_iter().zip(results) {
        // A task follows its joins, so its own result comes last.
        match result {
            Some(result) => *differs.entry(position).or_default() |= result,
            None => drop(differs.remove(&position)),
        }
    }
    differs
}

/// Returns the response for each item that is not a join, given each item's position and whether it is one, in submission order.
/// If a task was rejected because one of its joins was, the task gets the join's error: that is the cause.
pub fn without_joins<T>(
    items: impl IntoIterator<Item = (T, usize, bool)>,
    responses: &[Submitted],
) -> Vec<(T, &Submitted)> {
    let (mut rejected_joins, mut tasks) = (BTreeMap::new(), Vec::new());
    for ((item, position, is_join), response) in items.into_iter().zip(responses) {
        match (is_join, response) {
            (true, Submitted::Refused(_)) => {
                rejected_joins.entry(position).or_insert(response);
            }
            (true, _) => {}
            (false, Submitted::Refused(_)) => {
                tasks.push((item, rejected_joins.remove(&position).unwrap_or(response)))
            }
            (false, _) => tasks.push((item, response)),
        }
    }
    tasks
}

/// Adds dependencies, given by ID, to a task that is not part of a graph.
///
/// # Errors
/// A name is not a task ID.
pub fn add_by_id(spec: &mut TaskSpec, after: Vec<(String, Condition)>) -> Result<(), NotTaskId> {
    for (name, on) in after {
        let Ok(task) = name.parse() else { return Err(NotTaskId { name }) };
        spec.rules.get_or_insert_default().after.push(Dependency { task, on });
    }
    Ok(())
}

fn item(node: Node, ids: &[TaskId]) -> Item {
    let Node { position, name, join, after, mut submission } = node;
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
    // A name with the prefix of joins would make the leader treat the task as one.
    let default_name = name.as_deref().filter(|name| !name.is_empty() && !is_join_name(name));
    if let (None, Some(name)) = (&submission.spec.name, default_name) {
        submission.spec.name = Some(name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned());
    }
    Item { position, join, name, submission }
}

fn resolve(entries: Vec<Entry>, source: Source) -> Result<Vec<Node>, BuildError> {
    let mut by_name: BTreeMap<&str, usize> = BTreeMap::new();
    for (index, Entry { position, name, .. }) in entries.iter().enumerate() {
        if let Some(name) = name
            && let Some(other) = by_name.insert(name, index)
        {
            let other = source.place(entries[other].position);
            return Err(source.locate(*position, InvalidTask::DuplicateRef { name: name.clone(), other }));
        }
    }
    let mut names = Names {
        source,
        sorted: by_name.into_iter().collect(),
        by_id: entries.iter().enumerate().map(|(index, entry)| (entry.submission.id, index)).collect(),
        named_by: vec![None; entries.len()],
    };
    let (mut resolved, mut dependencies) = (Vec::with_capacity(entries.len()), 0);
    for (index, entry) in entries.iter().enumerate() {
        let located = |problem| source.locate(entry.position, problem);
        let after = names.after(entry, index).map_err(located)?;
        let counted = source.count_dependencies(&mut dependencies, after.len());
        counted.map_err(InvalidTask::TooManyDependencies).map_err(located)?;
        resolved.push(after);
    }
    let nodes = entries.into_iter().zip(resolved).map(|(Entry { position, name, submission, .. }, after)| {
        Node { position, name, join: false, after, submission }
    });
    Ok(nodes.collect())
}

/// The names of a graph's tasks.
struct Names<'a> {
    source: Source,
    /// Each `ref` with the index of its task, sorted.
    sorted: Vec<(&'a str, usize)>,
    /// The index of each task by its ID, which a request may choose and refer to.
    by_id: BTreeMap<TaskId, usize>,
    /// For each task, the last task that depends on it.
    named_by: Vec<Option<usize>>,
}

impl Names<'_> {
    /// Finds the tasks that `entry` depends on. `index` is the entry's own position, because a pattern such as `copy-*` must not
    /// match the entry itself.
    fn after(&mut self, entry: &Entry, index: usize) -> Result<Vec<(On, Condition)>, InvalidTask> {
        let (mut after, noun) = (Vec::new(), <&str>::from(self.source));
        let mut earlier = BTreeSet::new();
        for (name, condition) in &entry.after {
            let twice = || InvalidTask::RepeatedDependency(name.clone());
            let from = |first: &str| &self.sorted[self.sorted.partition_point(|(other, _)| *other < first)..];
            let (found, except) = match (from(name), name.strip_suffix('*')) {
                (rest @ [(exact, _), ..], _) if exact == name => (&rest[..1], None),
                (_, Some(beginning)) => {
                    let rest = from(beginning);
                    (&rest[..rest.partition_point(|(other, _)| other.starts_with(beginning))], Some(index))
                }
                (_, None) => {
                    let id = name
                        .parse()
                        .map_err(|_| InvalidTask::UnknownDependency { name: name.clone(), noun })?;
                    let here = self.by_id.get(&id).copied();
                    let is_named =
                        here.is_some_and(|other| self.named_by[other].replace(index) == Some(index));
                    if is_named || !earlier.insert(id) {
                        return Err(twice());
                    }
                    after.push((here.map_or(On::There(id), On::Here), *condition));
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
                return Err(InvalidTask::UnmatchedPattern { name: name.clone(), noun });
            }
        }
        after.shrink_to_fit();
        Ok(after)
    }
}

/// Inserts joins for the task at `index` until the number of its direct dependencies is within the limit.
fn join(nodes: &mut Vec<Node>, index: usize) {
    let mut joins = 1;
    while nodes[index].after.len() > Rules::AFTER_MAX {
        let after = std::mem::take(&mut nodes[index].after);
        for some in after.chunks(Rules::AFTER_MAX) {
            let number = nodes.len();
            let of = &nodes[index].submission.spec;
            let mut spec = TaskSpec::new("noop", Vec::new());
            let whose = of.name.as_deref().or(nodes[index].name.as_deref()).unwrap_or("a task");
            spec.name = Some(format!("{JOIN_PREFIX}{}", whose.chars().take(40).collect::<String>()));
            spec.priority = of.priority;
            // A repeated submission finds the joins of the first by their derived keys or IDs. It must find them only if it also
            // finds their dependencies: otherwise the task would wait for those of the first submission.
            let is_found_again = |(on, _): &(On, Condition)| match *on {
                On::Here(other) => nodes[other].submission.spec.idempotency_key.is_some(),
                On::There(_) => true,
            };
            let key = of.idempotency_key.as_ref().filter(|key| key.len() < KEY_BYTES_MAX);
            let key = key.filter(|_| some.iter().all(is_found_again));
            spec.idempotency_key = key.map(|key| format!("{key}/join-{joins}"));
            let seed = nodes[index].submission.id.as_u128() ^ JOIN_ID_STEP.wrapping_mul(joins);
            let id = some.iter().fold(seed, |id, &(on, condition)| {
                let task = match on {
                    On::Here(other) => nodes[other].submission.id,
                    On::There(task) => task,
                };
                mix(mix(id, task.as_u128()), condition as u128)
            });
            joins += 1;
            let position = nodes[index].position;
            let submission = Submission { id: TaskId::from_u128(id), spec };
            nodes.push(Node { position, name: None, join: true, after: some.to_vec(), submission });
            nodes[index].after.push((On::Here(number), Condition::Success));
        }
    }
}

/// Combines `value` with the state of a hash that is the same in every release.
fn mix(state: u128, value: u128) -> u128 {
    (state ^ value).wrapping_mul(JOIN_ID_STEP).rotate_left(64)
}

fn in_order(nodes: &[Node], source: Source) -> Result<Vec<usize>, BuildError> {
    let by_id: BTreeMap<TaskId, usize> =
        nodes.iter().enumerate().rev().map(|(index, node)| (node.submission.id, index)).collect();
    let here = |index: usize| -> Vec<usize> {
        let named = nodes[index].after.iter().filter_map(|(on, _)| match on {
            On::Here(other) => Some(*other),
            On::There(_) => None,
        });
        // The released field `rules.after` can refer only to earlier tasks.
        let by_rules = nodes[index].submission.spec.rules().after.iter();
        let earlier = by_rules.filter_map(|on| by_id.get(&on.task).copied()).filter(|&other| other < index);
        named.chain(earlier).collect()
    };
    // Number of dependencies of each task, and the tasks that depend on it.
    let mut waits = vec![0_usize; nodes.len()];
    let mut behind: Vec<Vec<usize>> = vec![Vec::new(); nodes.len()];
    for (index, waits) in waits.iter_mut().enumerate() {
        for other in here(index) {
            *waits += 1;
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
        match here(stuck).into_iter().find(|&other| waits[other] > 0) {
            Some(other) => stuck = other,
            None => break,
        }
    }
    let circle = way.iter().skip_while(|&&index| index != stuck).filter(|&&index| !nodes[index].join);
    let mut positions: Vec<usize> = circle.map(|&index| nodes[index].position).collect();
    positions.sort_unstable();
    let shown = positions.iter().take(10);
    let more = if positions.len() > shown.len() { " and more" } else { "" };
    let places = match (positions.as_slice(), source) {
        ([position], _) => return Err(source.locate(*position, InvalidTask::SelfDependency)),
        (_, Source::File) => format!("lines {}", shown.map(usize::to_string).collect::<Vec<_>>().join(", ")),
        (_, Source::Request) => shown.map(|index| source.place(*index)).collect::<Vec<_>>().join(", "),
    };
    Err(BuildError::Cycle(places + more))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(id: u128, name: &str, after: &[&str], key: Option<String>) -> Entry {
        let mut spec = TaskSpec::new("noop", Vec::new());
        spec.idempotency_key = key;
        Entry {
            position: 0,
            name: Some(name.to_owned()),
            after: after.iter().map(|name| ((*name).to_owned(), Condition::Success)).collect(),
            submission: Submission { id: TaskId::from_u128(id), spec },
        }
    }

    /// Returns the IDs and keys of the joins of a task with a fixed ID and key, whose 65 dependencies have IDs from `first`.
    fn joins(first: u128, are_keyed: bool) -> Vec<(TaskId, Option<String>)> {
        let dependency = |n| entry(first + n, &format!("n{n}"), &[], are_keyed.then(|| format!("k{n}")));
        let entries = (0..65).map(dependency).chain([entry(1, "x", &["n*"], Some("x".to_owned()))]);
        let joins = build(entries.collect(), Source::Request).unwrap().into_iter().filter(|item| item.join);
        joins.map(|item| (item.submission.id, item.submission.spec.idempotency_key)).collect()
    }

    #[test]
    fn a_repeated_graph_shares_joins_only_if_it_shares_their_dependencies() {
        let (first, second) = (joins(100, false), joins(200, false));
        assert_eq!((first.len(), &first), (2, &joins(100, false)));
        assert!(second.iter().all(|(id, key)| key.is_none() && first.iter().all(|(other, _)| other != id)));
        let keys: Vec<_> = joins(200, true).into_iter().filter_map(|(_, key)| key).collect();
        assert_eq!(keys, ["x/join-1", "x/join-2"]);
    }

    #[test]
    fn a_task_without_a_name_is_named_by_its_ref() {
        let mut named = entry(2, "b", &[], None);
        named.submission.spec.name = Some("own".to_owned());
        let entries = vec![entry(1, "a", &[], None), named, entry(3, &"€".repeat(100), &[], None)];
        let items = build(entries, Source::File).unwrap();
        let names: Vec<_> = items.into_iter().filter_map(|item| item.submission.spec.name).collect();
        assert_eq!(names, ["a", "own", &"€".repeat(85)]);
    }

    #[test]
    fn a_task_reports_the_error_of_its_join() {
        use proto::api::{ApiError, ApiErrorKind};
        let rejected = |message| Submitted::Refused(ApiError::new(ApiErrorKind::Invalid, message));
        let responses = [rejected("quota"), rejected("other"), rejected("unknown dependency")];
        let tasks = without_joins([("join", 7, true), ("a", 3, false), ("b", 7, false)], &responses);
        assert_eq!(tasks, [("a", &responses[1]), ("b", &responses[0])]);
    }

    #[test]
    fn a_dependency_in_the_released_spelling_stays_before_its_dependent() {
        let mut second = entry(2, "b", &[], None);
        let on_first = Dependency { task: TaskId::from_u128(1), on: Condition::Success };
        second.submission.spec.rules.get_or_insert_default().after.push(on_first);
        let items =
            build(vec![entry(1, "a", &["c"], None), second, entry(3, "c", &[], None)], Source::Request);
        let names: Vec<_> = items.unwrap().into_iter().filter_map(|item| item.name).collect();
        assert_eq!(names, ["c", "a", "b"]);
    }
}
