//! Random histories of tasks and workflows: readers receive what was written, apart from announced gaps.

mod client;

use std::collections::{BTreeMap, BTreeSet};

use proto::output::{Channel, Piece};
use proto::task::TaskState;
use proto::{AttemptId, TaskId};
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::client::Client;
use super::world::{SUCCESS, World, failure, loss, piece, spec};
use crate::BYTES_MAX;

/// The stream of an attempt, as its worker knows it.
#[derive(Default)]
struct Written {
    text: String,
    /// The offset before which the worker has dropped the text.
    retained_from: usize,
    next: usize,
    began_ms: u64,
    is_lost: bool,
}

#[derive(Default)]
struct Truth {
    attempts: BTreeMap<AttemptId, Written>,
    finished_ms: BTreeMap<TaskId, u64>,
    purged: BTreeSet<TaskId>,
    is_finished: bool,
}

struct Simulation {
    world: World,
    truth: Truth,
    rng: StdRng,
    /// Whether anything other than leader changes and broken connections can happen.
    is_lossy: bool,
    budget: usize,
    /// The root, if it is a workflow, followed by a chain of unfinished descendants.
    runs: Vec<TaskId>,
    queued: Vec<TaskId>,
    running: Vec<AttemptId>,
}

impl Simulation {
    fn act(&mut self) {
        match self.rng.random_range(0..100) {
            0..30 => self.write(),
            30..60 => {
                if let Some(attempt) = self.truth.attempts.keys().copied().choose(&mut self.rng) {
                    self.send(attempt);
                }
            }
            60..70 => self.queued.extend(self.runs.last().map(|run| self.world.step(*run, "step"))),
            70..82 => self.start(),
            82..90 => self.end(),
            90..92 if (1..3).contains(&self.runs.len()) => {
                self.runs.push(self.world.workflow(self.runs.last().copied()));
            }
            92..94 if !self.runs.is_empty() => self.finish_history(),
            94..96 => self.world.fail_over(),
            96..98 if self.is_lossy => self.world.pass(self.rng.random_range(0..30_000)),
            98.. if self.is_lossy && !self.runs.is_empty() => self.truth.purged.extend(self.world.purge()),
            _ => {}
        }
        assert!(self.world.hub.usage().buffered_bytes <= self.budget as u64);
    }

    fn write(&mut self) {
        let Some(&attempt) = self.running.iter().choose(&mut self.rng) else { return };
        let written = self.truth.attempts.get_mut(&attempt).unwrap();
        for _ in 0..self.rng.random_range(1..200) {
            written.text.push(['a', 'b', 'c', 'é', '€', '😀'][self.rng.random_range(0..6)]);
        }
        if self.is_lossy && self.rng.random_bool(0.2) {
            let offset = self.rng.random_range(written.retained_from..=written.text.len());
            written.retained_from = written.text.ceil_char_boundary(offset);
        }
        if self.rng.random_bool(0.5) {
            self.send(attempt);
        }
    }

    /// Sends an attempt's next piece, whose response may be lost. Returns true if the worker is done.
    fn send(&mut self, attempt: AttemptId) -> bool {
        let written = self.truth.attempts.get_mut(&attempt).unwrap();
        let start = written.next.max(written.retained_from);
        let end = written.text.ceil_char_boundary(start + self.rng.random_range(0..600));
        let piece = piece(attempt, Channel::Stream, start as u64, &written.text[start..end]);
        let Some(next) = self.world.send(&Piece { oldest: start == written.retained_from, ..piece }) else {
            assert!(written.is_lost || written.text.is_empty() || self.truth.purged.contains(&attempt.task));
            return true;
        };
        if self.rng.random_bool(0.8) {
            written.next = next as usize;
        }
        next == written.text.len() as u64
    }

    fn start(&mut self) {
        if !self.queued.is_empty() {
            let id = self.queued.swap_remove(self.rng.random_range(0..self.queued.len()));
            let began_ms = self.world.now().wall_ms;
            let attempt = self.world.start(id);
            self.truth.attempts.insert(attempt, Written { began_ms, ..Written::default() });
            self.running.push(attempt);
        }
    }

    fn end(&mut self) {
        if self.running.is_empty() {
            return;
        }
        let attempt = self.running.swap_remove(self.rng.random_range(0..self.running.len()));
        let written = self.truth.attempts.get_mut(&attempt).unwrap();
        let size = written.text.len() as u64;
        if attempt.number == 6 || self.rng.random_bool(if self.runs.is_empty() { 0.1 } else { 0.7 }) {
            self.truth.finished_ms.insert(attempt.task, self.world.now().wall_ms);
            self.truth.is_finished = self.runs.is_empty();
            return self.world.end(attempt, SUCCESS, 0, size);
        }
        written.is_lost = self.is_lossy && self.rng.random_bool(0.5);
        if written.is_lost {
            self.world.end(attempt, loss(), 0, 0);
        } else {
            self.world.end(attempt, failure(), 0, size);
        }
        self.queued.push(attempt.task);
    }

    fn finish_tasks(&mut self) {
        while !self.queued.is_empty() || !self.running.is_empty() {
            self.start();
            self.write();
            self.end();
        }
    }

    /// Finishes the innermost child, or restarts the root.
    fn finish_history(&mut self) {
        self.finish_tasks();
        if let [root] = self.runs[..] {
            self.world.db.restart(root, "[]", None);
            self.world.commit();
        } else if let Some(child) = self.runs.pop() {
            self.world.finish(child, TaskState::Succeeded);
        }
    }

    fn finish(&mut self) {
        self.finish_tasks();
        while let Some(run) = self.runs.pop() {
            self.world.finish(run, TaskState::Succeeded);
        }
        self.truth.is_finished = true;
        if self.is_lossy {
            return self.world.pass(10_000);
        }
        for attempt in Vec::from_iter(self.truth.attempts.keys().copied()) {
            while !self.send(attempt) {}
        }
    }
}

/// Runs one history, and returns the number of gaps that its readers have received.
fn simulate(seed: u64, is_lossy: bool) -> usize {
    let budget = if is_lossy && seed.is_multiple_of(2) { 5_000 } else { BYTES_MAX };
    let mut world = World::with(budget, false);
    let is_run = !seed.is_multiple_of(3);
    let root = if is_run { world.workflow(None) } else { world.submit(spec("chat")) };
    let mut simulation = Simulation {
        world,
        truth: Truth::default(),
        rng: StdRng::seed_from_u64(seed),
        is_lossy,
        budget,
        runs: Vec::from_iter(is_run.then_some(root)),
        queued: Vec::from_iter((!is_run).then_some(root)),
        running: Vec::new(),
    };
    // The first client keeps up, the second is slow, and the third starts after the end.
    let mut clients = [0.8, 0.1, 0.0].map(|rate| (Client::new(root), rate));
    for _ in 0..200 {
        simulation.act();
        let Simulation { world, truth, rng, .. } = &mut simulation;
        for (client, rate) in &mut clients {
            if rng.random_bool(*rate) {
                client.poll(world, truth, rng);
            }
        }
    }
    simulation.finish();
    let Simulation { world, truth, rng, .. } = &mut simulation;
    for (client, _) in &mut clients {
        for _ in 0..5_000 {
            if !client.has_ended {
                client.poll(world, truth, rng);
            }
        }
        assert!(client.has_ended);
        client.poll(world, truth, rng);
    }
    clients.iter().map(|(client, _)| client.gaps).sum()
}

fn check(seeds: u64) {
    let mut gaps = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        assert_eq!(simulate(seed, false), 0, "leader changes alone cause no gap");
        gaps += simulate(seed, true);
    }
    assert!(gaps > 0);
}

#[test]
fn readers_receive_what_was_written_apart_from_announced_gaps() {
    check(40);
}

#[test]
#[ignore = "long: 1,000 seeds"]
fn readers_receive_what_was_written_in_many_histories() {
    check(1_000);
}
