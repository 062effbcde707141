//! The budget of the buffers, logs, and their way to the archive.

use proto::AttemptId;
use proto::output::{CHANNEL_BYTES_MAX, Channel, Piece};

use super::world::{Follower, SUCCESS, World, failure, loss, piece};
use crate::{BYTES_MAX, Log};

/// Describes the result of reading a log as `OFFSET:TEXT`, with a final dot if it is complete.
fn log(world: &World, attempt: AttemptId, offset: u64) -> String {
    match world.read_log(attempt, offset) {
        Log::Chunk(chunk) => {
            let text = String::from_utf8(chunk.bytes).unwrap();
            format!("{}:{text}{}", chunk.offset, if chunk.complete { "." } else { "" })
        }
        Log::Missing { .. } => "missing".to_owned(),
    }
}

/// Confirms the waiting logs, and describes them like [`log`]. Pieces for bulk files are in parentheses.
fn upload(world: &mut World, bytes_max: usize) -> String {
    let pieces = world.hub.unarchived(world.now().at, bytes_max).into_iter().map(|piece| {
        assert_eq!(piece.worker.as_ref(), Some(&world.worker.name));
        world.hub.confirm(piece.attempt, piece.offset + piece.bytes.len() as u64, piece.is_last);
        let text = String::from_utf8(piece.bytes).unwrap();
        let text = format!("{}:{text}{}", piece.offset, if piece.is_last { "." } else { "" });
        if piece.is_bulk { format!("({text})") } else { text }
    });
    Vec::from_iter(pieces).join(" ")
}

fn gap(world: &mut World) -> u64 {
    world.hub.take_gap(world.now().at).map_or(0, |gap| gap.outputs)
}

#[test]
fn a_log_is_complete_only_at_its_recorded_size() {
    let mut world = World::new();
    let [attempt, silent, lost] = [(); 3].map(|()| world.run("chat"));
    assert_eq!(log(&world, attempt, 0), "0:");
    world.send(&Piece { oldest: true, ..piece(attempt, Channel::Log, 2, "cd") });
    world.log(lost, 0, "ab");
    assert_eq!([0, 3, 9].map(|offset| log(&world, attempt, offset)), ["2:cd", "3:d", "9:"]);
    world.end(attempt, SUCCESS, 6, 0);
    world.end(silent, SUCCESS, 0, 0);
    world.end(lost, loss(), 0, 0);
    assert_eq!(
        [log(&world, silent, 0), log(&world, lost, 0), log(&world, attempt, 4)],
        ["0:.", "0:ab.", "4:"]
    );
    world.pass(5_000);
    assert_eq!(log(&world, attempt, 4), "missing");
    world.log(attempt, 4, "ef");
    assert_eq!([4, 6].map(|offset| log(&world, attempt, offset)), ["4:ef.", "6:."]);
    assert_eq!(world.hub.backlog().attempts, 0, "there is no archive");
}

#[test]
fn a_channel_keeps_its_newest_whole_characters() {
    let mut world = World::new();
    let attempt = world.run("chat");
    let text = "€".repeat(80_000);
    for index in 0..6 {
        world.log(attempt, index * 240_000, &text);
    }
    let retained = CHANNEL_BYTES_MAX / 3;
    assert!(log(&world, attempt, 0) == format!("{}:{}", 6 * 240_000 - 3 * retained, "€".repeat(retained)));
    assert!(world.hub.usage().buffered_bytes < CHANNEL_BYTES_MAX as u64 + 1_024);
}

#[test]
fn a_flooding_kind_evicts_only_its_own_buffers() {
    const BUDGET: usize = 256 << 10;
    let mut world = World::with(BUDGET, false);
    let quiet = world.run("quiet");
    world.stream(quiet, 0, "hello");
    world.end(quiet, SUCCESS, 0, 5);
    let floods = [(); 8].map(|()| world.run("flood"));
    let text = "x".repeat(10_000);
    for round in 0..50 {
        for attempt in floods {
            assert_eq!(world.stream(attempt, round * 10_000, &text), Some((round + 1) * 10_000));
            assert!(world.hub.usage().buffered_bytes <= BUDGET as u64);
        }
    }
    for _ in 0..1_000 {
        let attempt = world.run("flood");
        world.log(attempt, 0, "");
        assert!(world.hub.usage().buffered_bytes <= BUDGET as u64, "bookkeeping counts");
    }
    assert!(world.hub.usage().attempts < 500);
    assert_eq!(Follower::of(quiet.task).read(&mut world), "#1 :hello end=succeeded");
}

#[test]
fn archived_logs_are_evicted_first_and_running_attempts_last() {
    let mut world = World::with(40_000, true);
    let [running, unarchived, archived] = [(); 3].map(|()| world.run("chat"));
    let text = "x".repeat(10_000);
    for attempt in [archived, unarchived] {
        world.log(attempt, 0, &text);
        world.end(attempt, SUCCESS, 10_000, 0);
    }
    world.hub.unarchived(world.now().at, usize::MAX);
    world.hub.confirm(archived, 10_000, true);
    world.pass(5_000);
    let is_buffered = |world: &World| [archived, unarchived].map(|it| log(world, it, 0) != "missing");
    world.stream(running, 0, &text.repeat(2));
    assert_eq!(is_buffered(&world), [false, true]);
    world.log(running, 0, &text);
    assert_eq!(is_buffered(&world), [false, false]);
    assert_eq!(gap(&mut world), 0, "the uploader has a copy");
    world.log(running, 10_000, &text.repeat(4));
    assert_eq!(gap(&mut world), 1);
}

#[test]
fn logs_reach_the_archive_once_and_again_after_a_failure() {
    let mut world = World::with(BYTES_MAX, true);
    let [short, long] = [(); 2].map(|()| world.run("chat"));
    world.log(short, 0, "a");
    world.log(long, 0, "ééé");
    assert_eq!(upload(&mut world, 100), "", "young logs wait for their ends");
    world.end(short, SUCCESS, 2, 0);
    world.log(short, 1, "b");
    assert_eq!(upload(&mut world, 100), "(0:ab.)");
    world.pass(2_000);
    world.hub.confirm(long, 6, true);
    assert_eq!([(); 3].map(|()| upload(&mut world, 3)), ["(0:éé)", "(4:é)", ""]);
    world.end(long, failure(), 6, 0);
    assert_eq!(upload(&mut world, 100), "0:ééé.");
    assert_eq!((world.hub.backlog().attempts, gap(&mut world)), (0, 0));
}

#[test]
fn unarchived_logs_outlive_the_term() {
    let mut world = World::with(BYTES_MAX, true);
    let [logging, streaming] = [(); 2].map(|()| world.run("chat"));
    world.log(logging, 0, "ab");
    world.stream(streaming, 0, "cd");
    assert!(!world.hub.backlog().is_urgent);
    world.hub.end_term();
    assert!(world.hub.backlog().is_urgent);
    assert_eq!(upload(&mut world, 100), "(0:ab)");
    assert_eq!((world.hub.usage().attempts, world.hub.usage().buffered_bytes), (0, 0));
}

#[test]
fn each_incomplete_log_counts_once_in_the_gap() {
    let mut world = World::with(8_000, true);
    let [skipped, unsent, evicted, large] = [(); 4].map(|()| world.run("chat"));
    world.log(evicted, 0, &"x".repeat(4_000));
    world.end(evicted, SUCCESS, 4_000, 0);
    world.stream(large, 0, &"x".repeat(4_000));
    assert_eq!(gap(&mut world), 1);
    for offset in [5, 10] {
        world.send(&Piece { oldest: true, ..piece(skipped, Channel::Log, offset, "x") });
    }
    world.log(unsent, 0, "a");
    world.end(unsent, SUCCESS, 2, 0);
    assert_eq!(gap(&mut world), 0);
    world.pass(65_000);
    assert_eq!([(); 2].map(|()| gap(&mut world)), [1, 0]);
    assert_eq!(world.hub.usage().dropped_bytes, 4_000 + 9);
}

#[test]
fn a_log_that_exceeds_its_tail_is_no_gap() {
    let mut world = World::with(BYTES_MAX, true);
    let attempt = world.run("chat");
    let text = "x".repeat(CHANNEL_BYTES_MAX / 4);
    let size = 6 * text.len() as u64;
    for offset in (0..size).step_by(text.len()) {
        world.log(attempt, offset, &text);
    }
    world.end(attempt, SUCCESS, size, 0);
    world.pass(65_000);
    assert_eq!(gap(&mut world), 0);
}

#[test]
fn logs_that_an_earlier_leader_may_have_archived_are_no_gap() {
    let mut world = World::with(8_000, true);
    let [trimmed, unsent, evicted] = [(); 3].map(|()| world.run("chat"));
    world.end(unsent, SUCCESS, 2, 0);
    world.fail_over();
    world.send(&Piece { oldest: true, ..piece(trimmed, Channel::Log, 5, "x") });
    assert_eq!(world.log(unsent, 2, ""), Some(0));
    world.pass(75_000);
    assert_eq!(gap(&mut world), 0);
    let text = "x".repeat(10_000);
    world.log(evicted, 0, &text);
    assert_eq!(gap(&mut world), 0);
    let own = world.run("chat");
    world.log(own, 0, &text);
    assert_eq!(gap(&mut world), 1);
}
