//! Orders tasks by their dependencies. Submission times can be equal, and a restored task has lost its original position.

use ordered::CollectMap as _;
use proto::TaskId;
use proto::task::TaskSpec;

/// Moves dependencies ahead of their dependents, and otherwise preserves the order.
pub fn dependencies_first<T>(tasks: Vec<T>, parts: impl Fn(&T) -> (TaskId, &TaskSpec)) -> Vec<T> {
    let ids: Vec<_> = tasks.iter().map(|task| parts(task).0).collect();
    let mut unvisited = ids.iter().copied().zip(tasks).collect_map();
    let (mut sorted, mut path) = (Vec::with_capacity(ids.len()), Vec::new());
    for id in ids {
        path.extend(unvisited.remove(&id));
        while let Some(task) = path.last() {
            match parts(task).1.rules().after.iter().find_map(|it| unvisited.remove(&it.task)) {
                Some(dependency) => path.push(dependency),
                None => sorted.extend(path.pop()),
            }
        }
    }
    sorted
}
