//! The streams of workflows and jobs, as the controllers run them.

use live_output::{Hub, PAGE_BYTES_MAX, Reader, Tracker};
use proto::TaskId;
use proto::config::{ConfigRevision, Workload};
use proto::job::{Job, JobStep, Resume};
use proto::output::{Channel, EventKind, OutputAccess, Piece};
use proto::task::{TaskSpec, TaskState};
use proto::worker::WorkerOutcome::{self, Failed, Succeeded};
use task_engine::testing::workers::task;

use super::fixture::{Shop, child, cleanup, fail, restart, run, step, succeed, workflow};
use crate::core::Configuration;

/// A shop whose hub survives leader changes, as if the worker sent its output again.
struct Streams {
    shop: Shop,
    hub: Hub,
    cursor: Option<String>,
}

impl Streams {
    fn new() -> Self {
        let mut hub = Hub::default();
        hub.begin_term(false);
        Self { shop: Shop::at_seventh_level(), hub, cursor: None }
    }

    /// Lets a running step write a text and end.
    fn run(&mut self, name: &str, text: &str, outcome: WorkerOutcome) {
        let attempt = self.shop.start(name).attempt;
        let now = self.shop.leader.now();
        let engine = &self.shop.leader.core.engine;
        let admission =
            Tracker::new(now.at).admit(engine.db(), engine.attempts(), now, &self.shop.worker.id, attempt);
        let piece =
            Piece { attempt, channel: Channel::Stream, offset: 0, text: text.to_owned(), oldest: false };
        self.hub.write_admitted(now.at, &admission.unwrap(), &piece);
        self.shop.end(name, outcome).output = proto::output::sizes(0, text.len() as u64);
        self.shop.settle();
    }

    /// Changes the leader, and returns the texts and the end after the cursor.
    fn read(&mut self, id: TaskId) -> String {
        self.shop.fail_over();
        let now = self.shop.leader.now();
        let db = self.shop.leader.core.db();
        let mut tracker = Tracker::new(now.at);
        tracker.follow(db, now, id, &OutputAccess::all()).unwrap();
        while tracker.scan(db, now) {}
        tracker.take_updates().into_iter().for_each(|update| self.hub.apply(now.at, update));
        let mut reader = Reader::new(id, self.cursor.as_deref()).unwrap();
        self.hub.read(now.at, &mut reader, &OutputAccess::all(), PAGE_BYTES_MAX).unwrap();
        let events = reader.into_page(0).unwrap().events;
        self.cursor = events.last().map(|event| event.cursor.clone());
        let shown = events.into_iter().filter(|event| event.kind != EventKind::Attempt).map(|event| {
            event
                .state
                .map_or(format!("{}:{}", event.step.unwrap_or_default(), event.text), |it| it.to_string())
        });
        Vec::from_iter(shown).join(" ")
    }
}

#[test]
fn a_stream_covers_children_restarts_cleanups_and_forced_retries() {
    let mut streams = Streams::new();
    let id = streams.shop.submit(workflow());
    streams.shop.decide(run(vec![child("child")]));
    streams.shop.decide(run(vec![step("inner")]));
    streams.run("inner", "1", Succeeded);
    streams.shop.decide(succeed("null"));
    streams.shop.decide(restart("[]", &[]));
    assert_eq!(streams.read(id), "inner:1");
    let mut decision = run(vec![step("outer")]);
    decision.registers.cleanups = vec![cleanup("undo", true)];
    streams.shop.decide(decision);
    streams.run("outer", "2", Failed);
    streams.shop.decide(fail(Some("outer")));
    streams.run("undo", "3", Succeeded);
    assert_eq!(streams.read(id), "outer:2 undo:3 failed");
    let options = Resume { force: true, ..Resume::default() };
    streams.shop.resume(id, &options).unwrap();
    streams.shop.decide(run(vec![step("outer")]));
    streams.run("outer", "4", Succeeded);
    streams.shop.decide(succeed("null"));
    assert_eq!(streams.read(id), "outer:4 succeeded");
}

#[test]
fn the_stream_of_a_job_follows_the_outcomes_of_its_steps() {
    let mut streams = Streams::new();
    let steps = ["a", "b"].map(|name| JobStep::new(name, TaskSpec { owner: None, ..task(&[]) })).into();
    let jobs = [("j".parse().unwrap(), Job { steps, ..Job::default() })].into();
    let revision = ConfigRevision { number: 1, applied_ms: 1 };
    let workload = Workload { jobs, ..Workload::default() };
    let leader = &mut streams.shop.leader;
    let configuration = Configuration { revision, owner: None, workload, again: false };
    leader.core.configure(leader.now(), configuration, &mut 1_000_000).unwrap();
    let mut spec = TaskSpec::new("job", Vec::new());
    spec.rules.get_or_insert_default().job = Some("j".parse().unwrap());
    let id = streams.shop.submit(spec);
    streams.run("b", "1", Succeeded);
    assert_eq!(streams.read(id), "b:1");
    streams.run("a", "2", Succeeded);
    assert_eq!(streams.read(id), "a:2 succeeded");
}

#[test]
fn sizes_are_stored_from_level_seven_even_in_a_full_log() {
    let sizes = proto::output::sizes(u64::MAX, 7);
    for (mut shop, expected) in [(Shop::new(), None), (Shop::at_seventh_level(), sizes)] {
        let id = shop.submit(task(&[]));
        shop.budget = Some(1);
        shop.end("plain", Succeeded).output = sizes;
        shop.settle();
        shop.fail_over();
        let task = shop.task(id);
        assert_eq!(
            (task.state(), task.attempts[0].output.as_deref().copied()),
            (TaskState::Succeeded, expected)
        );
    }
}
