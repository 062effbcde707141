//! The invariants that hold at every step, and the check that all tasks finish once the faults stop.

use super::*;

impl SimulatedCluster {
    pub(super) fn check(&self) {
        let mut running: BTreeMap<TaskId, Vec<AttemptId>> = BTreeMap::new();
        for machine in &self.machines {
            for attempt in machine.processes.keys().chain(machine.orphans.keys()) {
                running.entry(attempt.task).or_default().push(*attempt);
            }
        }
        let mut held: BTreeMap<&str, (u32, usize)> = BTreeMap::new();
        for task in running.keys().filter_map(|id| self.core.db().get(*id)) {
            for limit in &task.spec.rules().limits {
                held.entry(&limit.key).or_insert((limit.max, 0)).1 += running[&task.id()].len();
            }
            for dependency in &task.spec.rules().after {
                // A manual retry can start immediately, and a retried dependency may be running again.
                let free = [task.id(), dependency.task].iter().any(|id| self.retried.contains(id));
                let end = self.core.db().get(dependency.task).map(|task| task.state());
                let started =
                    format!("{} runs at {} ms, while {} is {end:?}", task.id(), self.ms, dependency.task);
                match dependency.on {
                    Condition::Success => assert!(free || end == Some(TaskState::Succeeded), "{started}"),
                    _ => assert!(free || end.is_some_and(TaskState::is_final), "{started}"),
                }
            }
        }
        for (key, (max, count)) in held {
            assert!(count <= max as usize, "{count} run under {key} at {} ms, of {max}", self.ms);
        }
        for (task, attempts) in running {
            let policy = self.core.db().get(task).map(|task| task.spec.on_lost);
            let limited = self.core.db().get(task).is_some_and(|task| !task.spec.rules().limits.is_empty());
            if policy != Some(LostPolicy::RequeueNow) || limited {
                assert!(attempts.len() <= 1, "attempts overlap at {} ms: {attempts:?}", self.ms);
            }
        }
        for task in &self.accepted {
            assert!(self.log.get(&task.as_u128()).is_some_and(|(_, body)| body.is_some()), "{task} is lost");
            assert!(self.core.db().get(*task).is_some(), "{task} is forgotten");
        }
        self.check_schedules();
        self.check_counts();
        self.check_parted();
        self.check_never_started();
        self.core.engine.queue().check();
    }

    /// Checks that each failure of a task with a hook has run the hook as one task, and was logged at most once.
    fn check_hooks(&self) {
        let mut hooks: BTreeMap<TaskId, usize> = BTreeMap::new();
        for failed in self.core.db().iter().filter_map(hook_of) {
            *hooks.entry(failed).or_default() += 1;
        }
        for (id, count) in &hooks {
            let task = self.core.db().get(*id).expect("a hook's task is known");
            assert!(task.spec.rules().on_failure.is_some(), "{task:?} has a hook");
            assert!(*count == 1 || self.retried.contains(id), "{count} hooks of {task:?}");
        }
        for task in self.core.db().iter() {
            assert!(!task.hook_due(), "{task:?} waits for its hook");
            let failed = task.state().is_failure() && task.spec.rules().on_failure.is_some();
            assert!(!failed || hooks.contains_key(&task.id()), "{task:?} has no hook");
            let told = self.told.iter().filter(|failure| failure.task == task.id()).count();
            assert!(told <= 1 || self.retried.contains(&task.id()), "{task:?} was named {told} times");
        }
    }

    /// Removes all faults, after which every task must finish.
    pub(super) fn settle(&mut self) {
        for index in 0..NODES {
            self.machines[index].cut = false;
            self.machines[index].inbound = Inbound::Open;
            if self.machines[index].parting {
                self.crash(index);
            }
            self.restart(index, Boot::Adopts);
            self.machines[index].leaving = false;
        }
        self.members();
        self.unset();
        self.pause_all();
        for round in 0..2_000_u64 {
            for index in 0..NODES {
                self.send_beat(index);
                self.deliver_beat(index, false);
                self.finish_one(index, 1);
                self.finish_one(index, 1);
                self.report(index);
            }
            self.turn(7);
            while !self.pending.is_empty() {
                self.commit();
            }
            self.turn(7);
            self.advance(100);
            self.check();
            if round > 3
                && self.core.db().iter().all(|task| task.state().is_final())
                && self.core.engine.attempts().len() == 0
            {
                break;
            }
        }
        let unfinished: Vec<_> = self.core.db().iter().filter(|task| !task.state().is_final()).collect();
        assert!(
            unfinished.is_empty(),
            "at {} ms these never end: {unfinished:#?} {:#?}",
            self.ms,
            self.core.engine.attempts()
        );
        self.check_ticks();
        self.check_hooks();
        self.check_known();
        for task in &self.done {
            let state = self.core.db().get(*task).map(|task| task.state());
            assert_eq!(state, Some(TaskState::Succeeded), "{task}, whose success was acknowledged");
        }
        for task in self.core.db().iter() {
            assert!(task.lost <= 4 && task.failed <= 3, "{task:?} had more attempts than it may");
        }
    }
}
