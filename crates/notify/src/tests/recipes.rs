use std::collections::BTreeSet;

use clock::{Instant, WallMs};
use proto::notify::{Event, Notice, VARIOUS};

use super::{Fixture, Request, contracts, respond};
use crate::config::tests::target;
use crate::message::tests::notice;
use crate::outbox::{Cause, Next, Outbox};

/// Delivers a backlog with a recipe, and returns the body of each request.
async fn drain(
    name: &str,
    mut backlog: Vec<Notice>,
    mut service: impl FnMut(&Request) -> Result<u16, u16>,
) -> Vec<String> {
    let fixture = Fixture::new().await;
    let target = target(&fixture.recipe(name));
    let (mut outbox, mut bodies) = (Outbox::new(&target), Vec::new());
    while let Next::Send(batch) = outbox.next(backlog.clone(), Instant::default(), WallMs(0)) {
        let status = |request: &Request| service(request).unwrap_or_else(|status| status);
        let (result, request) = fixture
            .deliver(&target, &batch.notices, async |mut tcp| respond(&mut tcp, "", status).await)
            .await;
        bodies.push(String::from_utf8(request.body).unwrap());
        assert!(result.is_ok(), "{name}: {result:?} for {:?}", bodies.last());
        backlog.retain(|notice| batch.notices.iter().all(|sent| sent.id != notice.id));
    }
    assert_eq!(backlog, []);
    bodies
}

fn about(subject: &str, id: u64, event: Event) -> Notice {
    Notice { subject: subject.to_owned(), ..notice(id, event) }
}

/// Returns failures whose long texts grow when they are escaped.
fn oversized() -> Vec<Notice> {
    let texts =
        ["\"", "\0", "😀", "x\n", "@", "<users/all> @all [a]\x1b[m(b) "].map(|it| it.repeat(4096 / it.len()));
    let failure = |(id, text): (u64, String)| Notice {
        reason: text.clone(),
        output: Some(text.clone()),
        ..about(&text, id, Event::Failed)
    };
    (1..).zip(texts).map(failure).collect()
}

#[tokio::test]
async fn chat_services_accept_long_events_and_backlogs() {
    let services = [contracts::teams, contracts::google_chat, contracts::ntfy];
    for (name, service) in ["teams", "google-chat", "ntfy"].into_iter().zip(services) {
        let bodies = drain(name, vec![notice(1, Event::Failed)], service).await;
        for part in ["failed", "schedule nightly", "exit code 1", "http://n1:10680/#task"] {
            assert!(bodies[0].contains(part), "{bodies:?}");
        }
        let many = (0..256).map(|id| about(&format!("job {id}-db"), id, Event::Failed)).collect();
        let bodies = drain(name, many, service).await;
        let text = bodies.concat();
        assert!(bodies.len() < 5 && (0..256).all(|id| text.contains(&format!("job {id}-db"))), "{text}");
        let text = drain(name, oversized(), service).await.concat();
        assert!(!["<users", "@all", "]("].iter().any(|it| text.contains(it)), "{text}");
    }
}

#[tokio::test]
async fn pagerduty_resolves_only_what_has_recovered() {
    use Event::{Failed, Late, NodeLost, NodeReturned, Recovered};
    let long = |middle| format!("task {0}{middle}{0}", "x".repeat(200));
    for (backlog, expected) in [
        (vec![notice(1, Failed), notice(2, Failed)], 1),
        (vec![notice(1, Failed), notice(2, Failed), notice(3, Recovered)], 0),
        (vec![notice(1, Failed), about("job other", 2, Recovered)], 1),
        (vec![notice(1, Late), notice(2, Failed)], 2),
        (
            vec![
                about("node n1", 1, NodeLost),
                about("node n2", 2, NodeLost),
                about("node n1", 3, NodeReturned),
            ],
            1,
        ),
        // A failure after the recovery was merged into the first notice.
        (vec![Notice { merged_id: Some(3), count: 2, ..notice(1, Failed) }, notice(2, Recovered)], 1),
        (vec![about(VARIOUS, 1, Failed), about(VARIOUS, 2, Recovered)], 1),
        (vec![about(&long(1), 1, Failed), about(&long(2), 2, Failed)], 2),
        (oversized(), 6),
    ] {
        let (mut open, count) = (BTreeSet::new(), backlog.len());
        let bodies = drain("pagerduty", backlog, |request| contracts::pagerduty(request, &mut open)).await;
        assert_eq!((bodies.len(), open.len()), (count, expected), "{bodies:?}");
    }
}

#[tokio::test]
async fn a_rejected_recovery_is_not_repeated_after_a_new_failure() {
    let mut outbox = Outbox::new(&target(&Fixture::new().await.recipe("pagerduty")));
    let (recovery, now) = (notice(1, Event::Recovered), Instant::default());
    let Next::Send(batch) = outbox.next(vec![recovery.clone()], now, WallMs(0)) else { panic!() };
    outbox.failed(&batch, Cause::Rejected, now);
    let mut next = |later| outbox.next(vec![recovery.clone(), later], now, WallMs(0));
    assert!(matches!(next(about("job other", 2, Event::Failed)), Next::Send(_)));
    assert_eq!(next(notice(3, Event::Failed)), Next::Drop(vec![recovery.clone()]));
}
