use super::*;
use crate::config::tests::{HOOK, target};
use crate::message::tests::{message, notice};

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

#[test]
fn slack_names_every_event_within_its_size_limit() {
    for (count, expected) in [(8, 1), (256, 3)] {
        let mut outbox = Outbox::new(&target("slack = 'http://127.0.0.1:1'"));
        let failure = |id| Notice {
            subject: format!("job j{id}"),
            output: Some("<é>".repeat(900)),
            ..notice(id, Event::Failed)
        };
        let (mut pending, mut messages): (Vec<_>, _) = ((0..count).map(failure).collect(), 0);
        while !pending.is_empty() {
            let batch = next_batch(&mut outbox, &pending);
            let body: serde_json::Value = serde_json::from_str(&message(&batch.notices).slack()).unwrap();
            let text = body["text"].as_str().unwrap();
            assert!(text.len() <= 3_800 && text.contains("omitted]"), "{text}");
            assert!(
                pending.drain(..batch.notices.len()).all(|it| text.contains(&format!("`{}`", it.subject)))
            );
            messages += 1;
        }
        assert_eq!(messages, expected);
    }
}

#[test]
fn deferred_recipients_take_turns_delay_no_other_and_expire() {
    let mut outbox = Outbox::new(&target(HOOK));
    let deferred =
        |id, recipients: &[u32]| Notice { deferred: recipients.to_vec(), ..notice(id, Event::Failed) };
    let notices = vec![deferred(1, &[7]), deferred(2, &[7, 8]), deferred(3, &[7]), deferred(4, &[])];
    for (second, expected) in [(0, &[1, 3][..]), (30, &[2]), (60, &[1, 3])] {
        let Next::Send(batch) = outbox.next(notices.clone(), at(second), WallMs(0)) else { panic!() };
        assert_eq!(ids(&batch.notices), expected);
        outbox.failed(&batch, Cause::Unavailable(None), at(second));
        assert_eq!((ids(&next_batch(&mut outbox, &notices).notices), outbox.not_before()), (vec![4], at(0)));
    }
    let aged = outbox.next(notices.clone(), at(90), WallMs(2 * 86_400_000));
    assert!(matches!(aged, Next::Send(_)), "an old event is also retried for a day: {aged:?}");
    let expired = vec![deferred(1, &[7]), deferred(3, &[7])];
    assert_eq!(outbox.next(notices, at(86_400), WallMs(0)), Next::Drop(expired));
}

#[test]
fn the_order_of_events_does_not_depend_on_their_times() {
    let earlier = |event| Notice { at_ms: 9_000, ..notice(1, event) };
    let later = |event| Notice { at_ms: 1_000, ..notice(2, event) };
    let mut pager =
        Outbox::new(&target("webhook = 'http://127.0.0.1:1'\nbody = '[\"{action}\", \"{key}\"]'"));
    let mut notices = [earlier(Event::Failed), later(Event::Recovered)];
    assert_eq!(ids(&next_batch(&mut pager, &notices).notices), [1]);
    (notices[0].merged_id, notices[0].at_ms) = (Some(3), 0);
    assert_eq!(ids(&next_batch(&mut pager, &notices).notices), [2]);

    let mut ping = Outbox::new(&target("ping = 'http://127.0.0.1:1'\nschedules = ['*']"));
    let notices = vec![earlier(Event::Succeeded), later(Event::Failed)];
    assert_eq!(ping.next(notices.clone(), at(0), WallMs(0)), Next::Skip(notices));
}

#[test]
fn resuming_ends_every_delay_except_the_interval() {
    let mut outbox = Outbox::new(&target(HOOK));
    let notices = [notice(1, Event::Failed), Notice { deferred: vec![7], ..notice(2, Event::Failed) }];
    for notice in notices.chunks(1).rev() {
        let batch = next_batch(&mut outbox, notice);
        outbox.failed(&batch, Cause::Rejected, at(0));
    }
    outbox.back_off(Cause::Unavailable(Some(Duration::from_secs(3600))), at(0));
    assert_eq!(outbox.next(notices.to_vec(), at(0), WallMs(0)), Next::Idle);

    outbox.resume();
    assert_eq!(outbox.not_before(), at(0));
    assert_eq!(ids(&next_batch(&mut outbox, &notices).notices), [2]);
    let batch = next_batch(&mut outbox, &notices[..1]);
    outbox.delivered(&batch, at(0));
    outbox.resume();
    assert_eq!(outbox.not_before(), at(10));
}
