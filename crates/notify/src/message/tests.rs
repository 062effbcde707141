use proto::notify::Event;
use serde_json::{Value, json};

use super::*;
use crate::config::tests::{MAIL, target};
use crate::target::Method;

const HOSTILE: &str = "\"x\r\nBcc: eve@example.com\r\n.\r\n<!channel> <https://example.com|y> ``` =?utf-8?q?=0A?= é\x1b[31m\0\u{202e}";

/// Returns a notice of the schedule `nightly` whose time is `id` seconds.
pub(crate) fn notice(id: u64, event: Event) -> Notice {
    Notice {
        id,
        event,
        at_ms: id * 1000,
        count: 1,
        subject: "schedule nightly".to_owned(),
        reason: "exit code 1".to_owned(),
        task: Some(TaskId::from_u128(id.into())),
        schedule: Some("nightly".to_owned()),
        job: None,
        service: None,
        node: None,
        output: None,
        condition: None,
        deferred: Vec::new(),
        merged_id: None,
        is_approval: false,
    }
}

pub(crate) fn message(notices: &[Notice]) -> Message<'static> {
    let entries = notices.iter().map(|notice| Entry::new(notice, Some("http://n1:10680"))).collect();
    Message { cluster: ClusterId::from_u128(9), target: "ops", now_ms: 0, entries }
}

fn hostile() -> Message<'static> {
    let (subject, reason, output) = (HOSTILE.to_owned(), HOSTILE.to_owned(), Some(HOSTILE.to_owned()));
    message(&[Notice { subject, reason, output, ..notice(1, Event::Failed) }])
}

fn mail(message: &Message<'_>) -> String {
    let Method::Email(mail) = target(&format!("{MAIL}smtp = 'smtp://localhost'")).method else { panic!() };
    String::from_utf8(message.mail(&mail).unwrap()).unwrap()
}

fn slack(message: &Message<'_>) -> String {
    serde_json::from_str::<Value>(&message.slack()).unwrap()["text"].as_str().unwrap().to_owned()
}

#[test]
fn the_webhook_format_is_stable() {
    let task = TaskId::from_u128(1);
    let expected = json!({
        "cluster": ClusterId::from_u128(9), "target": "ops",
        "events": [{
            "id": 1, "event": "failed", "at": "1970-01-01T00:00:01Z", "count": 1, "subject": HOSTILE, "reason": HOSTILE,
            "task": task, "schedule": "nightly", "job": null, "node": null, "service": null,
            "link": format!("http://n1:10680/#task?id={task}"), "output": HOSTILE,
        }],
    });
    assert_eq!(serde_json::from_str::<Value>(&hostile().json()).unwrap(), expected);
}

#[test]
fn user_text_adds_no_mention_link_or_markup_to_slack() {
    let text = slack(&hostile());
    assert_eq!(text.matches('<').count(), 1, "only the link to the task: {text}");
    assert_eq!(text.matches('`').count(), 2 + 2 + 6, "{text}");
    assert!(!text.contains("https://") && !text.contains("@example") && !text.contains("[31m"), "{text}");
    assert!(!text.contains(['\r', '\0', '\x1b', '\u{202e}']), "{text:?}");
}

#[test]
fn user_text_adds_no_mail_header() {
    let mail = mail(&hostile());
    let (head, body) = mail.split_once("\r\n\r\n").unwrap();
    let names = head.lines().filter(|line| !line.starts_with(' ')).filter_map(|line| line.split(':').next());
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    let expected =
        "Auto-Submitted Content-Transfer-Encoding Content-Type Date From MIME-Version Message-ID Subject To";
    assert_eq!(names.join(" "), expected, "{mail}");
    assert!(mail.is_ascii() && !head.contains("=?utf-8?q?") && !mail.contains(['\0', '\x1b']), "{mail}");
    assert!(body.contains("\r\n    Bcc: eve@example.com\r\n    .\r\n"), "{mail}");
}

#[test]
fn a_storm_is_one_message() {
    let event = |id| if id < 298 { Event::Failed } else { Event::NodeLost };
    let notices: Vec<_> = (0..300).map(|id| notice(id, event(id))).collect();
    let message = message(&notices);
    let (mail, json) = (mail(&message), message.json());
    for task in notices.iter().map(|notice| notice.task.unwrap().to_string()) {
        assert!(mail.contains(&task) && json.contains(&task), "{task}");
    }
    assert!(
        mail.replace("\r\n ", " ")
            .contains("Subject: [taskd] failed: schedule nightly: exit code 1 (and 299 more events)\r\n"),
        "{mail}"
    );
}

#[test]
fn a_failure_leads_and_all_names_precede_the_output() {
    let printed =
        Notice { subject: "job a".to_owned(), output: Some("noise".to_owned()), ..notice(1, Event::Output) };
    let message =
        message(&[printed, notice(2, Event::Missed), notice(3, Event::Recovered), notice(4, Event::Failed)]);
    assert_eq!(message.title(), "failed: schedule nightly: exit code 1 (and 3 more events)");
    assert!(slack(&message).starts_with("*failed* `schedule nightly`: `exit code 1`"));
    let index = "- failed: schedule nightly\n- missed: schedule nightly\n- output: job a\n- recovered earlier: schedule nightly\n\n";
    assert!(message.plain().starts_with(index), "{}", message.plain());
}

#[test]
fn every_cut_of_output_is_marked() {
    for (bytes, is_cut, is_cut_in_slack) in [(900, false, false), (4_000, false, true), (4_093, true, true)] {
        let output = Some("x".repeat(bytes - 3) + "END");
        let message = message(&[Notice { output, ..notice(1, Event::Failed) }]);
        for (text, is_cut) in
            [(message.plain(), is_cut), (message.json(), is_cut), (slack(&message), is_cut_in_slack)]
        {
            assert_eq!(text.matches("[earlier output omitted]").count(), usize::from(is_cut), "{text}");
            assert!(text.contains("xEND"), "{text}");
        }
    }
}

#[test]
fn a_mail_keeps_its_id_exactly_while_its_events_are_the_same() {
    let id = |message: &Message<'_>| {
        let mail = mail(message);
        mail.split_once("Message-ID:").unwrap().1.split_once('>').unwrap().0.to_owned()
    };
    let notices = [notice(1, Event::Failed), notice(2, Event::Failed)];
    let first = id(&message(&notices[..1]));
    assert_eq!(id(&Message { now_ms: 60_000, ..message(&notices[..1]) }), first);
    assert_ne!(id(&message(&notices)), first);
    assert_ne!(id(&message(&[Notice { count: 2, ..notices[0].clone() }])), first);
    let test = |now_ms| Message { entries: vec![Entry::test("ops", None, now_ms)], ..message(&[]) };
    assert_ne!(id(&test(1)), id(&test(2)));
}
