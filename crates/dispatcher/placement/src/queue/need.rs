//! A task's node requirements and its position in the queue.

use std::collections::BTreeMap;
use std::time::Duration;

use proto::placement::Term;
use proto::task::TaskSpec;

/// Key and value of a label.
pub type Label = (String, String);

/// Label that every node implicitly has. Tasks that require no label are indexed under it.
pub(crate) static ANY: Label = (String::new(), String::new());

/// Returns the label that a worker is treated as having for each of its kinds. No real label has a control character.
pub(crate) fn worker_label(kind: &str) -> Label {
    ("\u{1}worker".to_owned(), kind.to_owned())
}

/// The single-process workers on which a task does not start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Avoids {
    /// The task is not a suspect.
    Nothing,
    /// The task avoids workers on which another suspect is on trial.
    Trials,
    /// The task avoids workers that run any other suspect.
    Suspects,
}

/// A task's requirements for its node. Tasks with equal requirements wait in the queue as one class.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// The task kind that the node must run.
    pub kind: String,
    /// Labels that the node must have, sorted.
    pub labels: Vec<Label>,
    /// Other conditions that the node's labels must meet, sorted.
    pub terms: Vec<Term>,
    /// Number of slots that the task occupies on its node.
    pub slots: u32,
    /// User as whom the command has to run; none for the user of the daemon.
    pub user: Option<String>,
    /// Capabilities that the node must have, for example to limit the memory of a command.
    pub capabilities: Vec<String>,
    /// The [`worker_label`] of the kind, if the task runs on a worker instead of a node.
    pub worker: Option<Label>,
    /// The minimum versions of the workflows that the worker defines, by kind.
    pub versions: BTreeMap<String, u32>,
    /// Whether an older worker may run the task while none with these versions is connected.
    pub accepts_older: bool,
    /// Whether the task is the decision of a workflow, for which a worker may have separate slots.
    pub is_decision: bool,
    /// The workers that the task avoids because it may have crashed one.
    pub avoids: Avoids,
    /// Whether the start contains references to large values, so that the worker has to transfer them. It
    /// must remain the last field, so that needs which differ only in it are adjacent.
    pub has_references: bool,
}

impl Need {
    /// Returns the requirements of a worker task that any worker of its kind can run. They sort before all others of the kind.
    pub fn of_worker_kind(kind: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            labels: Vec::new(),
            terms: Vec::new(),
            slots: 1,
            user: None,
            capabilities: Vec::new(),
            worker: Some(worker_label(kind)),
            versions: BTreeMap::new(),
            accepts_older: false,
            is_decision: false,
            avoids: Avoids::Nothing,
            has_references: false,
        }
    }

    /// Returns the requirements of a task.
    pub fn of(spec: &TaskSpec) -> Self {
        let placement = spec.rules().placing.as_deref();
        let mut labels: Vec<Label> = spec.labels.clone().into_iter().collect();
        let mut terms = Vec::new();
        for term in placement.into_iter().flat_map(|placement| &placement.require) {
            match term.label() {
                Some((key, value)) => labels.push((key.to_owned(), value.to_owned())),
                None => terms.push(term.clone()),
            }
        }
        labels.sort_unstable();
        labels.dedup();
        terms.sort_unstable();
        terms.dedup();
        let slots = placement.map_or(1, |placement| placement.slots);
        let user = placement.and_then(|placement| placement.user.clone());
        let capabilities = placement.map_or_else(Vec::new, |placement| placement.abilities.clone());
        let worker = spec.rules().worker.then(|| worker_label(&spec.kind));
        let step = spec.rules().step.as_deref().filter(|of| !of.versions.is_empty());
        let versions = step.map(|of| of.versions.clone()).unwrap_or_default();
        let accepts_older = step.is_some_and(|of| of.undoes.is_some());
        Self {
            kind: spec.kind.clone(),
            labels,
            terms,
            slots,
            user,
            capabilities,
            worker,
            versions,
            accepts_older,
            is_decision: proto::workflow::is_decision(spec),
            avoids: Avoids::Nothing,
            has_references: proto::value::of_payload(spec, &spec.payload).is_some(),
        }
    }
}

/// Position of a task in the queue. It depends on how long the task has waited, and each point of priority counts as a fixed
/// waiting time. Ties are broken by submission order.
///
/// All tasks age at the same rate, so positions never change and the queue need not be sorted again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    rank: i64,
    /// The round of a turn between fairness keys, from 1 on. Zero for the position of a single task.
    round: u64,
    order: u64,
    priority: i32,
}

/// The aging time that is used if waiting must not compensate for a low priority, in milliseconds. No task ever waits that long.
const NEVER_MS: i64 = 1 << 50;

impl Place {
    /// Returns the position of a task that has waited since `since_ms`, in Unix milliseconds. `ageing` is the waiting time that
    /// equals one point of priority. If it is zero, waiting never compensates for a lower priority.
    pub fn new(priority: i32, since_ms: u64, ageing: Duration, order: u64) -> Self {
        let point = i64::try_from(ageing.as_millis()).unwrap_or(NEVER_MS).min(NEVER_MS);
        let point = if point == 0 { NEVER_MS } else { point };
        let since = i64::try_from(since_ms).unwrap_or(i64::MAX).min(NEVER_MS - 1);
        Self {
            rank: since.saturating_sub(i64::from(priority).saturating_mul(point)),
            round: 0,
            order,
            priority,
        }
    }

    /// Returns a position that precedes all others, with this priority.
    pub(super) const fn before_all(priority: i32) -> Self {
        Self { rank: i64::MIN, round: 0, order: 0, priority }
    }

    pub(super) const fn priority(self) -> i32 {
        self.priority
    }

    /// Returns the position of a turn with the same rank. `order` sorts the turns of one round.
    pub(super) const fn in_round(self, round: u64, order: u64) -> Self {
        Self { round, order, ..self }
    }

    pub(super) const fn round(self) -> u64 {
        self.round
    }

    /// Returns `None` for a turn.
    pub(super) fn of_task(self) -> Option<TaskPlace> {
        (self.round == 0).then_some(TaskPlace { rank: self.rank, order: self.order })
    }
}

/// The [`Place`] of a single task, in less memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskPlace {
    rank: i64,
    order: u64,
}

impl TaskPlace {
    pub(super) const MIN: Self = Self { rank: i64::MIN, order: 0 };
}

#[cfg(test)]
mod tests {
    use proto::placement::Placing;
    use proto::task::Rules;

    use super::*;

    #[test]
    fn waiting_makes_up_for_priority_where_it_is_to() {
        let minute = Duration::from_secs(60);
        let place = |priority, since_s: u64, order| Place::new(priority, since_s * 1_000, minute, order);
        assert!(place(1, 0, 2) < place(0, 0, 1), "priority");
        assert!(place(0, 0, 1) < place(0, 0, 2), "submission");
        assert!(place(0, 0, 1) < place(10, 601, 2), "ten minutes make up for ten points");
        assert!(place(10, 599, 2) < place(0, 0, 1));
        let ever = |priority, since_ms, order| Place::new(priority, since_ms, Duration::ZERO, order);
        assert!(ever(1, u64::MAX, 2) < ever(0, 0, 1), "no wait makes up for anything");
        assert!(ever(100, 0, 1) < ever(99, 0, 0) && ever(-100, 0, 0) > ever(-99, 0, 1));
    }

    #[test]
    fn tasks_that_ask_for_the_same_in_other_words_need_the_same() {
        let spec = |labels: &[(&str, &str)], require: &[&str]| {
            let mut spec = TaskSpec::new("noop", vec![]);
            spec.labels =
                labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let require = require.iter().map(|term| term.parse().expect("a term")).collect();
            let spread = Some(format!("{labels:?}"));
            let placing = Some(Box::new(Placing { require, spread, ..Placing::default() }));
            spec.rules = Some(Box::new(Rules { placing, ..Rules::default() }));
            Need::of(&spec)
        };
        assert_eq!(spec(&[("disk", "ssd")], &["!gpu"]), spec(&[], &["!gpu", "disk=ssd", "!gpu"]));
        assert_ne!(spec(&[("disk", "ssd")], &[]), spec(&[], &["disk=ssd|nvme"]));
        assert_ne!(spec(&[("disk", "ssd")], &[]), spec(&[], &["disk!=ssd"]));
    }
}
