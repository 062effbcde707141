//! Workers that restart after each crash or power loss, with tasks of any length.

use std::collections::BTreeMap;

use proto::TaskId;
use proto::task::TaskState;

use super::{Leader, finish, leader, starts};
use crate::testing::LeaderCore;
use crate::testing::workers::{Worker, task};

/// Durations are in seconds.
const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const ENDLESS: u64 = 1_000 * DAY;

/// The behavior of each attempt of a task.
#[derive(Clone, Copy, Debug)]
enum Handler {
    Returns(u64),
    Crashes(u64),
    /// Returns, but exhausts the worker's memory together with another such task.
    Large(u64),
    /// Returns once this task has succeeded.
    Awaits(TaskId),
}

struct Process {
    worker: Worker,
    /// The start time of each running task.
    running: BTreeMap<TaskId, u64>,
}

struct Simulation {
    leader: Leader,
    processes: Vec<Process>,
    /// The tasks that have not finished.
    handlers: BTreeMap<TaskId, Handler>,
    sessions: u32,
}

impl Simulation {
    fn new(workers: usize) -> Self {
        let mut it = Self { leader: leader(), processes: Vec::new(), handlers: BTreeMap::new(), sessions: 0 };
        it.processes = (0..workers).map(|_| it.process()).collect();
        it
    }

    fn process(&mut self) -> Process {
        self.sessions += 1;
        let mut worker = Worker::new(&format!("w{}", self.sessions), 40);
        worker.request.single_process = true;
        Process { worker, running: BTreeMap::new() }
    }

    fn submit(&mut self, handler: Handler) -> TaskId {
        let id = self.leader.submit(task(&[]));
        self.handlers.insert(id, handler);
        id
    }

    fn now(&self) -> u64 {
        self.leader.ms / 1_000
    }

    fn running(&self) -> usize {
        self.processes.iter().map(|process| process.running.len()).sum()
    }

    fn lose_power(&mut self) {
        self.processes = (0..self.processes.len()).map(|_| self.process()).collect();
    }

    /// Lets each worker send a request, and ten seconds pass.
    fn step(&mut self) {
        let now = self.now();
        for index in 0..self.processes.len() {
            let Process { worker, running } = &mut self.processes[index];
            running.extend(starts(&mut self.leader, worker).into_iter().map(|id| (id, now)));
            let has_ended = |id: &TaskId, since: &mut u64| match self.handlers[id] {
                Handler::Returns(seconds) | Handler::Crashes(seconds) | Handler::Large(seconds) => {
                    *since + seconds <= now
                }
                Handler::Awaits(other) => !self.handlers.contains_key(&other),
            };
            let ended: Vec<_> = running.extract_if(.., has_ended).map(|(id, _)| id).collect();
            let large = running.keys().filter(|id| matches!(self.handlers[id], Handler::Large(_))).count();
            if large > 1 || ended.iter().any(|id| matches!(self.handlers[id], Handler::Crashes(_))) {
                self.processes[index] = self.process();
            } else {
                ended.into_iter().for_each(|id| finish(worker, id));
            }
        }
        self.leader.ms += 9_900;
        self.leader.pass(100);
        self.handlers.retain(|id, handler| {
            let task = self.leader.core.db().get(*id).unwrap();
            let is_culprit = matches!(handler, Handler::Crashes(_));
            assert!(is_culprit || task.lost == 0, "a healthy task has lost a retry: {task:?}");
            let expected = if is_culprit { TaskState::Dead } else { TaskState::Succeeded };
            assert!(!task.state().is_final() || task.state() == expected, "{task:?}");
            !task.state().is_final()
        });
    }

    fn run_for(&mut self, seconds: u64) {
        (0..seconds / 10).for_each(|_| self.step());
    }

    /// Runs until only the endless tasks are left, and all of them are running.
    fn settle(&mut self, within: u64) {
        let deadline = self.now() + within;
        while self.running() < self.handlers.len()
            || self.handlers.values().any(|it| !matches!(it, Handler::Returns(ENDLESS)))
        {
            assert!(self.now() < deadline, "{} of {:?} are running", self.running(), self.handlers.values());
            self.step();
        }
    }
}

/// Runs `count` healthy tasks that take `seconds`, and a culprit for each of the `delays` to its crash.
fn check(workers: usize, count: u64, seconds: u64, delays: &[u64]) {
    let mut simulation = Simulation::new(workers);
    for index in 0..count {
        simulation.submit(Handler::Returns(seconds));
        if index == count / 2 {
            for delay in delays {
                simulation.submit(Handler::Crashes(*delay));
            }
        }
    }
    simulation.settle(14 * DAY);
    let (minutes, crashes) = (simulation.now() / MINUTE, simulation.sessions as usize - workers);
    println!("{workers} workers, {count} tasks of {seconds} s, {delays:?}: {crashes} crashes, {minutes} min");
}

#[test]
fn healthy_tasks_keep_their_retries_however_long_they_run() {
    check(1, 31, HOUR, &[0]);
    check(1, 30, 10 * MINUTE, &[0, 20]);
    check(1, 31, HOUR, &[5 * MINUTE]);
    check(2, 7, ENDLESS, &[2 * MINUTE, 10 * MINUTE]);
    check(1, 1, 30 * MINUTE, &[10 * MINUTE]);
}

#[test]
#[ignore = "long: simulates months"]
fn culprits_end_after_any_delay_without_harming_other_tasks() {
    for workers in [1, 3] {
        for seconds in [10 * MINUTE, 3 * HOUR, ENDLESS] {
            for delay in [0, 20, 3 * MINUTE, 20 * MINUTE, 2 * HOUR] {
                check(workers, 31, seconds, &[delay]);
                check(workers, 30, seconds, &[delay, delay]);
                check(workers, 30, seconds, &[delay, MINUTE]);
            }
        }
    }
}

#[test]
fn power_losses_use_no_retries_and_delay_endless_tasks_only_briefly() {
    let mut simulation = Simulation::new(1);
    for _ in 0..8 {
        simulation.submit(Handler::Returns(ENDLESS));
    }
    simulation.run_for(HOUR / 2);
    for minutes in [7, 22, 82] {
        simulation.lose_power();
        simulation.settle(minutes * MINUTE);
        simulation.run_for(HOUR / 2);
    }
    // A loss after a long time counts as the first again.
    simulation.run_for(DAY);
    simulation.lose_power();
    simulation.settle(7 * MINUTE);
}

#[test]
fn tasks_that_crash_only_together_finish_one_after_another() {
    for count in [2, 4] {
        let mut simulation = Simulation::new(1);
        for _ in 0..count {
            simulation.submit(Handler::Large(HOUR));
        }
        simulation.settle(count * 6 * HOUR);
    }
}

#[test]
fn a_suspect_can_wait_for_the_result_of_another() {
    let mut simulation = Simulation::new(1);
    let parent = simulation.submit(Handler::Returns(0));
    let child = simulation.submit(Handler::Returns(HOUR));
    simulation.handlers.insert(parent, Handler::Awaits(child));
    for _ in 0..4 {
        simulation.run_for(HOUR / 2);
        simulation.lose_power();
    }
    simulation.settle(4 * HOUR);
}
