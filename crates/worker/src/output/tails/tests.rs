//! The tails of a worker, against a model of the leader.

use proto::TaskId;
use proto::output::OutputRequest;

use super::*;

fn attempt(task: u128) -> AttemptId {
    AttemptId { task: TaskId::from_u128(task), number: 1 }
}

/// A worker's tails, the streams as they were written, and the ranges of them that the leader has.
#[derive(Default)]
struct Scene {
    tails: Tails,
    written: BTreeMap<AttemptId, String>,
    leader: BTreeMap<AttemptId, std::ops::Range<usize>>,
}

impl Scene {
    fn write(&mut self, task: u128, text: &str) {
        let written = self.written.entry(attempt(task)).or_default();
        self.tails.append(attempt(task), Channel::Stream, written.len() as u64, text);
        written.push_str(text);
        assert!(self.tails.bytes <= TOTAL_BYTES_MAX);
    }

    /// Delivers one request, and returns its response without applying it.
    fn deliver(&mut self) -> Option<(Batch, Vec<Option<u64>>)> {
        let (pieces, batch) = self.tails.next_batch()?;
        let request = OutputRequest { name: String::new(), pieces };
        request.check().unwrap();
        let receive = |piece: Piece| {
            let offset = usize::try_from(piece.offset).unwrap();
            assert!(self.written[&piece.attempt][offset..].starts_with(&piece.text));
            let range = self.leader.entry(piece.attempt).or_default();
            if offset > range.end && piece.oldest {
                *range = offset..offset;
            }
            if offset <= range.end {
                range.end = range.end.max(offset + piece.text.len());
            }
            Some(range.end as u64)
        };
        Some((batch, request.pieces.into_iter().map(receive).collect()))
    }

    fn exchange(&mut self) -> Option<()> {
        let (batch, next) = self.deliver()?;
        self.tails.acknowledge(&batch, &next);
        Some(())
    }

    fn flush(&mut self) {
        assert!((0..100).any(|_| self.exchange().is_none()), "the tails never become idle");
    }

    fn change_leader(&mut self) {
        self.leader.clear();
        self.tails.resend();
    }

    /// Returns the size of the gap at the beginning of a stream, whose rest the leader must have.
    fn gap(&self, task: u128) -> usize {
        let range = &self.leader[&attempt(task)];
        assert_eq!(range.end, self.written[&attempt(task)].len());
        range.start
    }
}

#[test]
fn a_new_leader_receives_everything_from_a_silent_or_ended_attempt() {
    let mut scene = Scene::default();
    scene.write(1, &"€".repeat(200_000));
    scene.write(2, "ended");
    scene.tails.end(attempt(2), Instant::now());
    scene.flush();
    scene.write(3, "in flight");
    let (batch, next) = scene.deliver().unwrap();
    scene.change_leader();
    scene.tails.acknowledge(&batch, &next);
    scene.flush();
    assert_eq!([1, 2, 3].map(|task| scene.gap(task)), [0; 3]);
}

#[test]
fn a_lost_response_causes_no_gap() {
    let mut scene = Scene::default();
    scene.write(1, "a");
    scene.deliver();
    scene.write(1, "b");
    scene.flush();
    assert_eq!(scene.gap(1), 0);
}

#[test]
fn a_channel_retains_its_last_whole_characters() {
    for (size, writes) in [(400_000, 1), (1_000, 400)] {
        let mut scene = Scene::default();
        (0..writes).for_each(|_| scene.write(1, &"€".repeat(size)));
        scene.flush();
        assert_eq!(scene.gap(1), 1_200_000 - CHANNEL_BYTES_MAX / 3 * 3);
        assert_eq!(scene.tails.last(attempt(1), Channel::Stream, 7), "€€");
    }
}

#[test]
fn floods_neither_delay_nor_displace_the_unsent_text_of_others() {
    let mut scene = Scene::default();
    scene.write(1, "delivered");
    scene.flush();
    scene.write(2, "unsent");
    [1, 2].into_iter().for_each(|task| scene.tails.end(attempt(task), Instant::now()));
    (10..30).for_each(|task| scene.write(task, &"x".repeat(CHANNEL_BYTES_MAX)));
    scene.write(30, "token");
    scene.exchange();
    assert_eq!([2, 30].map(|task| scene.gap(task)), [0; 2]);
    assert_eq!(scene.tails.last(attempt(1), Channel::Stream, 100), "");
    assert!((10..30).all(|task| scene.leader[&attempt(task)].len() >= REQUEST_BYTES_MAX / 21));
}

#[test]
fn more_channels_than_pieces_take_turns() {
    let mut scene = Scene::default();
    for _ in 0..2 {
        (0..1_500).for_each(|task| scene.write(task, "a"));
        scene.exchange();
    }
    assert_eq!(scene.leader.len(), 1_500);
}

#[test]
fn a_rejected_attempt_is_forgotten() {
    let mut scene = Scene::default();
    scene.write(1, "running");
    scene.write(2, "ended");
    scene.tails.end(attempt(2), Instant::now());
    let (batch, _) = scene.deliver().unwrap();
    scene.tails.acknowledge(&batch, &[None, None]);
    scene.write(1, "more");
    scene.change_leader();
    assert!(scene.deliver().is_none());
    scene.tails.end(attempt(1), Instant::now());
    assert_eq!((scene.tails.bytes, scene.tails.rejected.len()), (0, 0));
}

#[test]
fn a_task_with_a_reused_id_inherits_neither_text_nor_a_response_nor_an_expiry() {
    for is_rejected_first in [false, true] {
        let mut scene = Scene::default();
        let now = Instant::now();
        scene.write(1, "the earlier task");
        scene.tails.end(attempt(1), now);
        let (batch, _) = scene.deliver().unwrap();
        if is_rejected_first {
            scene.tails.acknowledge(&batch, &[None]);
        }
        scene = Scene { tails: scene.tails, ..Scene::default() };
        scene.tails.begin(attempt(1));
        scene.write(1, "new");
        if !is_rejected_first {
            scene.tails.acknowledge(&batch, &[None]);
        }
        scene.tails.expire(now + RETENTION);
        scene.flush();
        assert_eq!(scene.gap(1), 0);
    }
}

#[test]
fn ended_attempts_are_limited_in_number_and_age() {
    let mut scene = Scene::default();
    let now = Instant::now();
    for task in 0..5_000 {
        scene.write(task, "a");
        scene.tails.end(attempt(task), now);
    }
    scene.write(5_000, "running");
    assert_eq!(scene.tails.expire(now), Some(now + RETENTION));
    assert_eq!(scene.tails.tails.len(), ENDED_MAX + 1);
    assert_eq!(scene.tails.expire(now + RETENTION), None);
    assert_eq!((scene.tails.bytes, scene.tails.due.len()), ("running".len(), 1));
}
