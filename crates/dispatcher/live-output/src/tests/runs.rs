//! The stream of a run.

use std::collections::BTreeSet;

use proto::output::{CHANNEL_BYTES_MAX, EventKind};
use proto::task::TaskState;
use task_store::Transition;

use super::world::{Follower, SUCCESS, World, describe, failure};
use crate::Reader;
use crate::buffers::Buffers;
use crate::cursor::WINDOW_MAX;
use crate::facts::{Root, Step, Timing};
use crate::feed::Feed;

#[test]
fn an_awaited_step_delays_only_the_steps_that_began_after_it() {
    let mut world = World::new();
    let run = world.workflow(None);
    let mut follower = Follower::of(run);
    let first = world.run_step(run, "a", "1");
    let concurrent = world.run_step(run, "b", "");
    world.end(first, SUCCESS, 0, 2);
    world.run_step(run, "c", "3");
    world.stream(concurrent, 0, "x");
    assert_eq!(follower.read(&mut world), "a#1 a:1 b#1 b:x");
    world.stream(first, 1, "2");
    assert_eq!(follower.read(&mut world), "a:2 c#1 c:3");
}

#[test]
fn waiting_silent_and_finished_steps_do_not_fill_the_cursor() {
    let mut world = World::new();
    let run = world.workflow(None);
    for _ in 0..2 * WINDOW_MAX {
        world.step(run, "waiting");
        let failed = world.run_step(run, "silent", "");
        world.end(failed, failure(), 0, 0);
        world.start(failed.task);
    }
    for _ in 0..600 {
        let attempt = world.run_step(run, "done", "x");
        world.end(attempt, SUCCESS, 0, 1);
    }
    world.run_step(run, "last", "y");
    let mut follower = Follower::of(run);
    let pages =
        std::iter::repeat_with(|| follower.events(&mut world)).take_while(|events| !events.is_empty());
    let text: String = pages.flatten().map(|event| event.text).collect();
    assert_eq!(text, "x".repeat(600) + "y");
    assert!(follower.cursor.unwrap().len() < 400);
}

#[test]
fn steps_beyond_the_window_are_read_when_they_finish() {
    let mut world = World::new();
    let run = world.workflow(None);
    let attempts = Vec::from_iter((0..WINDOW_MAX + 2).map(|_| world.run_step(run, "s", "x")));
    let mut follower = Follower::of(run);
    let mut texts = |world: &mut World| {
        let events = (0..8).flat_map(|_| follower.events(world));
        BTreeSet::from_iter(events.filter(|event| event.kind == EventKind::Text).map(|event| event.task))
    };
    assert_eq!(texts(&mut world).len(), WINDOW_MAX);
    world.end(attempts[WINDOW_MAX + 1], SUCCESS, 0, 1);
    assert_eq!(texts(&mut world), [attempts[WINDOW_MAX + 1].task].into());
    world.end(attempts[0], SUCCESS, 0, 1);
    assert_eq!(texts(&mut world), [attempts[WINDOW_MAX].task].into());
}

#[test]
fn a_flooding_step_does_not_starve_the_others() {
    let mut world = World::new();
    let run = world.workflow(None);
    world.run_step(run, "flood", &"x".repeat(CHANNEL_BYTES_MAX / 4));
    world.run_step(run, "quiet", "hello");
    let mut follower = Follower::of(run);
    follower.events(&mut world);
    assert!(follower.read(&mut world).starts_with("quiet#1 quiet:hello flood:xxx"));
}

#[test]
fn purged_steps_are_a_gap_only_if_they_had_unread_text() {
    for (text, was_read, expected) in
        [("x", false, "? b#1 b:y"), ("x", true, "b#1 b:y"), ("", false, "b#1 b:y")]
    {
        let mut world = World::new();
        let run = world.workflow(None);
        let child = world.workflow(Some(run));
        let attempt = world.run_step(child, "a", text);
        world.end(attempt, SUCCESS, 0, text.len() as u64);
        world.finish(child, TaskState::Succeeded);
        let mut follower = Follower::of(run);
        if was_read {
            assert_eq!(follower.read(&mut world), "a#1 a:x");
        }
        world.db.restart(run, "[]", None);
        world.commit();
        assert_eq!(world.purge().len(), 2);
        world.fail_over();
        world.run_step(run, "b", "y");
        assert_eq!(follower.read(&mut world), expected);
    }
}

#[test]
fn a_step_that_is_purged_in_the_commit_of_its_outcome_is_not_awaited() {
    for is_followed_first in [false, true] {
        let mut world = World::new();
        let run = world.workflow(None);
        let child = world.workflow(Some(run));
        let mut follower = Follower::of(run);
        if is_followed_first {
            follower.read(&mut world);
        }
        let attempt = world.run_step(child, "a", "x");
        assert_eq!(follower.read(&mut world), "a#1 a:x");
        let ms = world.now().wall_ms - 1;
        world.db.note_output(attempt, proto::output::sizes(0, 2).unwrap());
        world.db.change(attempt.task, |task| {
            task.transition(Transition::Finish(TaskState::Succeeded, ms));
            task.end_attempt(attempt.number, SUCCESS, ms);
        });
        world.db.change(child, |task| task.finish(TaskState::Succeeded, ms));
        world.db.restart(run, "[]", None);
        assert_eq!(world.purge().len(), 2);
        world.finish(run, TaskState::Succeeded);
        assert_eq!(follower.read(&mut world), "? end=succeeded");
    }
}

#[test]
fn a_feed_replaces_its_oldest_steps_with_a_gap() {
    let mut world = World::new();
    let run = world.workflow(None);
    let root = Root::of(world.db.get(run).unwrap(), Timing::default());
    let mut feed = Feed::new(root, world.now().at);
    for name in ["a", "b", "c"] {
        let attempt = world.run_step(run, name, "");
        world.end(attempt, SUCCESS, 0, 1);
        feed.update(Step::of(world.db.get(attempt.task).unwrap(), Timing::default()));
    }
    feed.drop_oldest();
    world.pass(60_000);
    let mut reader = Reader::new(run, None).unwrap();
    reader.read(world.now().at, &feed, &Buffers::new(0), 1_000).unwrap();
    assert_eq!(describe(&reader.into_page(0).unwrap().events), "? c#1 c?1");
    assert_eq!(feed.finished_len(), 2);
}
