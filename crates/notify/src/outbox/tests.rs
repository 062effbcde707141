use super::*;
use crate::config::tests::{HOOK, target};
use crate::message::tests::notice;

fn at(seconds: u64) -> Instant {
    Instant::default() + Duration::from_secs(seconds)
}

fn ids(notices: &[Notice]) -> Vec<u64> {
    notices.iter().map(|notice| notice.id).collect()
}

fn next_batch(outbox: &mut Outbox, notices: &[Notice]) -> Batch {
    match outbox.next(notices.to_vec(), at(0), WallMs(0)) {
        Next::Send(batch) => batch,
        other => panic!("{other:?}"),
    }
}

#[test]
fn failures_back_off_and_deliveries_keep_the_interval() {
    let mut outbox = Outbox::new(&target(HOOK));
    assert_eq!(outbox.not_before(), at(0));
    let batch = next_batch(&mut outbox, &[notice(1, Event::Failed)]);
    let rows = [(0, 1), (0, 2), (30, 30), (1, 8), (0, 16), (0, 32), (0, 60), (0, 60), (u64::MAX, 3600)];
    for (retry_after, expected) in rows {
        outbox.failed(&batch, Cause::Unavailable(Some(Duration::from_secs(retry_after))), at(0));
        assert_eq!(outbox.not_before(), at(expected));
    }
    outbox.delivered(&batch, at(100));
    assert_eq!(outbox.not_before(), at(110));
    outbox.failed(&batch, Cause::Unavailable(None), at(200));
    assert_eq!(outbox.not_before(), at(201));
}

#[test]
fn a_message_is_bounded_and_starts_with_the_oldest_notice() {
    let mut outbox = Outbox::new(&target(HOOK));
    let mut notices: Vec<_> = (0..300).map(|id| notice(id, Event::Failed)).collect();
    assert_eq!(next_batch(&mut outbox, &notices).notices, notices);
    notices.iter_mut().for_each(|notice| notice.output = Some("x".repeat(4096)));
    assert_eq!(next_batch(&mut outbox, &notices).notices, notices[..115]);
}

#[test]
fn a_rejected_notice_blocks_no_other_and_is_dropped_after_a_day() {
    let mut outbox = Outbox::new(&target(HOOK));
    let mut pending: Vec<_> = (0..40).map(|id| notice(id, Event::Failed)).collect();
    pending[20].output = Some("rejected".to_owned());
    let (mut now, mut attempts) = (at(0), 0);
    let dropped = loop {
        now = now.max(outbox.not_before());
        assert!(pending.len() == 1 || now < at(300), "{:?}", ids(&pending));
        match outbox.next(pending.clone(), now, WallMs(0)) {
            Next::Send(batch) if batch.notices.iter().any(|it| it.id == 7 || it.output.is_some()) => {
                attempts += 1;
                outbox.failed(&batch, Cause::Rejected, now);
            }
            Next::Send(batch) => {
                pending.retain(|notice| !ids(&batch.notices).contains(&notice.id));
                outbox.delivered(&batch, now);
            }
            Next::Idle => now = now + Duration::from_secs(60),
            Next::Drop(notices) => break ids(&notices),
            Next::Skip(notices) => panic!("{notices:?}"),
        }
    };
    assert_eq!(dropped, [7]);
    assert!(outbox.has_rejected() && (at(86_400)..at(88_000)).contains(&now) && attempts < 120, "{attempts}");
    let later = [Notice { output: Some("tail".to_owned()), ..notice(50, Event::Failed) }];
    assert_eq!(next_batch(&mut outbox, &later).notices, later);
    assert!(!outbox.has_rejected());
}

#[test]
fn a_ping_skips_stale_and_superseded_successes() {
    use Event::{Failed, Succeeded};
    let other = Notice { schedule: Some("other".to_owned()), ..notice(2, Failed) };
    for (events, notices, second, expected) in [
        ("['succeeded']", vec![notice(1, Succeeded)], 311, "send [1]"),
        ("['succeeded']", vec![notice(1, Succeeded)], 312, "skip [1]"),
        (
            "['succeeded']",
            vec![notice(1, Succeeded), notice(2, Failed), notice(3, Succeeded)],
            3,
            "skip [1, 2]",
        ),
        ("['succeeded']", vec![notice(1, Succeeded), other], 3, "skip [2]"),
        ("['succeeded', 'failed']", vec![notice(1, Succeeded), notice(2, Failed)], 3, "skip [1]"),
        ("['failed']", vec![notice(1, Failed)], 9999, "send [1]"),
    ] {
        let mut outbox = Outbox::new(&target(&format!(
            "ping = 'http://127.0.0.1:1'\nschedules = ['*']\nevents = {events}"
        )));
        let action = match outbox.next(notices, at(0), WallMs(second * 1000)) {
            Next::Send(batch) => format!("send {:?}", ids(&batch.notices)),
            Next::Skip(notices) => format!("skip {:?}", ids(&notices)),
            other => format!("{other:?}"),
        };
        assert_eq!(action, expected, "{events} at {second} s");
    }
}
