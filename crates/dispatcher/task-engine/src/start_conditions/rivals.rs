//! Which queued tasks compete with each other, for the bound on starts that overtake a higher priority.

use placement::{Fleet, Head, Queue};
use proto::NodeId;
use task_store::{Database, Task, unique_key};

/// Returns the task of the highest priority that would be overtaken if `head` started on `node` now.
///
/// The result can also be a task for which no node has room. Examining it parks its class, so that later
/// searches are spared it.
pub(crate) fn find(
    queue: &mut Queue,
    db: &Database,
    fleet: &Fleet,
    head: &Head,
    node: &NodeId,
) -> Option<Head> {
    let task = db.get(head.task)?;
    queue.rival(head.place, fleet.get(node)?.labels(), |rival, is_parked| {
        let uses_node = fleet.can_use(node, &rival.need);
        if is_parked && !uses_node {
            false
        } else if fleet.best(&rival.need, None).is_some() {
            uses_node || db.get(rival.task).is_some_and(|rival| share_condition(fleet, task, rival))
        } else if fleet.nearest(&rival.need).is_some() {
            uses_node
        } else {
            !is_parked
        }
    })
}

/// Returns true if the start of one task can make the other wait for a lock, a limit, a rate or a quota.
fn share_condition(fleet: &Fleet, one: &Task, other: &Task) -> bool {
    fn is_same<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
        one.is_some() && one == other
    }
    let has_limit = |key: &str| other.spec.rules().limits.iter().any(|limit| limit.key == key);
    let has_quota = || fleet.of_kind(&one.spec.kind).is_some_and(|(_, quota)| quota.running.is_some());
    let [schedule, other_schedule] = [one, other].map(|it| it.spec.origin.as_deref().map(|it| &it.schedule));
    one.spec.rules().limits.iter().any(|limit| has_limit(&limit.key))
        || is_same(one.rate().map(|(key, _)| key), other.rate().map(|(key, _)| key))
        || is_same(unique_key(&one.spec), unique_key(&other.spec))
        || is_same(schedule, other_schedule)
        || one.spec.kind == other.spec.kind && has_quota()
}
