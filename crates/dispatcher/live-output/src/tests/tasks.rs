//! The stream of one task.

use proto::api::ApiErrorKind;
use proto::output::{Channel, OutputAccess, Piece};
use proto::task::{AttemptEnd, TaskState};
use task_store::{EndCause, Transition};

use super::world::{Follower, SUCCESS, World, describe, failure, loss, piece, spec, worker};
use crate::archived_stream;

#[test]
fn the_end_of_an_attempt_decides_about_gaps() {
    let crash = EndCause::LostByWorker.to_end(Some("killed"));
    let declined = EndCause::NeverStarted.to_end(Some("declined"));
    // The text that has arrived, the end, the recorded size, and the events before and after the deadline.
    let rows: [(&str, AttemptEnd, u64, &str, &str); 8] = [
        ("", SUCCESS, 0, "end=succeeded", "end=succeeded"),
        ("ab", SUCCESS, 2, "#1 :ab end=succeeded", "end=succeeded"),
        ("ab", SUCCESS, 5, "#1 :ab", "?3 end=succeeded"),
        ("", SUCCESS, u64::MAX, "", "#1 ?18446744073709551615 end=succeeded"),
        ("ab", loss(), 0, "#1 :ab ?", ""),
        ("", loss(), 0, "#1 ?", ""),
        ("ab", crash, 2, "#1 :ab", ""),
        ("", declined, 0, "", ""),
    ];
    for (text, end, size, before, after) in rows {
        let mut world = World::new();
        let attempt = world.run("chat");
        let mut follower = Follower::of(attempt.task);
        world.stream(attempt, 0, text);
        world.end(attempt, end.clone(), 0, size);
        world.pass(4_900);
        assert_eq!(follower.read(&mut world), before, "{text:?}, {end}");
        world.pass(100);
        assert_eq!(follower.read(&mut world), after, "{text:?}, {end}");
    }
}

#[test]
fn later_attempts_are_announced_even_if_silent() {
    let mut world = World::new();
    let declined = world.run("chat");
    let mut follower = Follower::of(declined.task);
    world.end(declined, EndCause::NeverStarted.to_end(Some("declined")), 0, 0);
    let first = world.start(declined.task);
    assert_eq!(follower.read(&mut world), "");
    world.end(first, failure(), 0, 2);
    let second = world.start(first.task);
    world.stream(second, 0, "new");
    assert_eq!(follower.read(&mut world), "", "attempts do not interleave");
    world.stream(first, 0, "ab");
    world.end(second, failure(), 0, 3);
    world.finish(first.task, TaskState::Failed);
    assert_eq!(follower.read(&mut world), "#2 :ab #3 :new end=failed");
    world.db.change(first.task, |task| task.transition(Transition::Reopen));
    world.start(first.task);
    assert_eq!(follower.read(&mut world), "#4");
}

#[test]
fn attempts_that_the_record_has_dropped_are_buffered_or_a_gap() {
    let mut world = World::new();
    let id = world.submit(spec("chat"));
    for number in 1..=11 {
        let attempt = world.start(id);
        if number == 2 {
            world.stream(attempt, 0, "ab");
        }
        world.end(attempt, failure(), 0, if number == 2 { 2 } else { 0 });
    }
    assert_eq!(Follower::of(id).read(&mut world), "? #2 :ab ? #4 #5 #6 #7 #8 #9 #10 #11");
}

#[test]
fn a_new_leader_awaits_the_text_that_workers_resend() {
    let mut world = World::new();
    let attempt = world.run("chat");
    let mut follower = Follower::of(attempt.task);
    world.stream(attempt, 0, "abc");
    assert_eq!(follower.read(&mut world), "#1 :abc");
    world.fail_over();
    assert_eq!(world.stream(attempt, 3, "de"), Some(0));
    assert_eq!(world.stream(attempt, 0, "ab"), Some(2));
    world.end(attempt, SUCCESS, 0, 5);
    world.pass(9_000);
    assert_eq!(follower.read(&mut world), "");
    assert_eq!(world.stream(attempt, 2, "cde"), Some(5));
    assert_eq!(follower.read(&mut world), ":de end=succeeded");
}

#[test]
fn pieces_are_checked_against_the_record() {
    let mut world = World::new();
    let attempt = world.run("chat");
    for expected in [0, 2] {
        world.worker = worker("token:other");
        assert_eq!(world.stream(attempt, expected, "xx"), None, "another caller with the same session ID");
        world.worker = worker("token:shop");
        assert_eq!(world.stream(attempt, expected, "é"), Some(expected + 2));
    }
    assert_eq!(world.stream(proto::AttemptId { number: 2, ..attempt }, 0, "x"), None);
    assert_eq!(world.send(&piece(attempt, Channel::Unknown, 0, "x")), None);
    assert_eq!(world.stream(attempt, 3, "éé"), None, "the new part begins inside a character");
    world.end(attempt, failure(), 0, 5);
    assert_eq!(world.send(&Piece { oldest: true, ..piece(attempt, Channel::Stream, 9, "x") }), Some(4));
    assert_eq!(world.stream(attempt, 4, "ab"), None, "beyond the recorded size");
    let lost = world.start(attempt.task);
    world.stream(lost, 0, "c");
    world.end(lost, loss(), 0, 0);
    assert_eq!(world.stream(lost, 1, "d"), None);
    assert_eq!(Follower::of(attempt.task).read(&mut world), "#1 :ééa #2 :c ?");
}

#[test]
fn a_reused_id_shows_nothing_of_the_earlier_task() {
    let mut world = World::new();
    let attempt = world.run("chat");
    let mut earlier = Follower::of(attempt.task);
    world.stream(attempt, 0, "secret");
    world.log(attempt, 0, "secret");
    world.end(attempt, SUCCESS, 6, 6);
    assert_eq!(earlier.read(&mut world), "#1 :secret end=succeeded");
    assert_eq!(world.purge(), [attempt.task]);
    world.insert(attempt.task, spec("chat"));
    assert_eq!(world.start(attempt.task), attempt);
    let mut later = Follower::of(attempt.task);
    assert_eq!(later.read(&mut world), "");
    assert!(matches!(world.read_log(attempt, 0), crate::Log::Chunk(chunk) if chunk.bytes.is_empty()));
    assert_eq!(world.stream(attempt, 0, "new"), Some(3));
    assert_eq!(later.read(&mut world), "#1 :new");
    assert_eq!(world.poll(&earlier, 1_000).unwrap_err().kind, ApiErrorKind::Invalid);
}

#[test]
fn access_is_checked_also_for_a_task_that_others_follow() {
    let mut world = World::new();
    let attempt = world.run("chat");
    world.stream(attempt, 0, "secret");
    let caller =
        |owner: &str| OutputAccess { owner: Some(owner.into()), has_role: true, ..OutputAccess::default() };
    for (owner, is_allowed) in [("token:other", false), ("token:shop", true), ("token:other", false)] {
        world.access = caller(owner);
        assert_eq!(world.poll(&Follower::of(attempt.task), 1_000).is_ok(), is_allowed, "{owner}");
    }
}

#[test]
fn purged_and_archived_tasks_end_after_their_gap() {
    let mut world = World::new();
    let [silent, attempt] = [(); 2].map(|()| world.run("chat"));
    let mut follower = Follower::of(attempt.task);
    world.stream(attempt, 0, "ab");
    assert_eq!(follower.read(&mut world), "#1 :ab");
    world.end(attempt, SUCCESS, 0, 5);
    world.end(silent, SUCCESS, 9, 0);
    for (id, after, expected) in
        [(attempt.task, follower.cursor.as_deref(), "?3 end=succeeded"), (silent.task, None, "end=succeeded")]
    {
        let page = archived_stream(world.db.get(id).unwrap().view(true), 7, after);
        assert_eq!((page.reader, describe(&page.events).as_str()), (7, expected));
    }
    world.purge();
    world.fail_over();
    assert_eq!(follower.read(&mut world), "? end=succeeded");
    assert_eq!(follower.read(&mut world), "end=succeeded");
}
