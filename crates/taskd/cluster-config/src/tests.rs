mod jobs;

use proptest::prelude::*;
use proto::config::PresentWorkload;
use proto::operate::Quota;
use proto::schedule::ScheduleSpec;
use proto::task::{ExecPayload, TaskSpec};

use super::*;

const NOW_MS: u64 = 1_798_000_000_000;

fn good(text: &str) -> ClusterConfig {
    parse(text, NOW_MS).unwrap_or_else(|errors| panic!("{errors}\n{text}"))
}

fn written(workload: &Workload) -> String {
    let schedules = workload
        .schedules
        .iter()
        .map(|(name, planned)| write_schedule(name, &planned.spec, planned.paused.unwrap_or_default()));
    let quotas = workload.quotas.iter().map(|(kind, quota)| write_quota(kind, quota));
    schedules.chain(quotas).collect::<Vec<_>>().join("\n")
}

#[test]
fn every_mistake_is_said_at_once() {
    let errors = parse(include_str!("tests/everything-wrong.toml"), NOW_MS).expect_err("all of it is wrong");
    insta::assert_snapshot!(errors.to_string());
}

#[test]
fn the_examples_are_what_their_comments_say() {
    let config = good(include_str!("../../../../docs/examples/cluster.toml"));
    assert_eq!(config.services.services.len(), 1);
    let schedules: Vec<_> = config.workload.schedules.iter().collect();
    let paused: Vec<_> = schedules.iter().map(|(name, planned)| (name.as_str(), planned.paused)).collect();
    assert_eq!(paused, [("nap", None), ("nightly", None), ("scrub", Some(true)), ("scrub-archive", None)]);
    assert_eq!(schedules[0].1.spec.task.payload, b"{\"ms\":5000}");
    assert_eq!(config.workload.quotas["exec"].running, Some(20));
    // A file with only virtual IPs is also a valid configuration.
    let vips = good(include_str!("../../../../docs/examples/vips.toml"));
    assert!(vips.workload.is_empty() && !vips.services.services.is_empty());
}

#[test]
fn every_key_is_read_and_written() {
    let text = include_str!("tests/every-key.toml");
    let config = good(text);
    assert_eq!(config.services.services.len(), 1);
    let (_, workload) = text.split_once("\n\n").expect("the service comes first");
    let again = written(&config.workload);
    // Sort the sections, because the cluster stores them by name.
    let sorted = |text: &str| {
        let mut sections: Vec<_> = text.split("\n\n").map(|part| part.trim().to_owned()).collect();
        sections.sort_unstable();
        sections.join("\n\n")
    };
    assert_eq!(sorted(&again), sorted(workload));
    assert_eq!(good(&again).workload, config.workload);
}

#[test]
fn what_people_write_has_several_forms() {
    let nap = |payload: &str| {
        let text = format!("[schedule.nap]\ncron = \" @hourly \"\nkind = \"sleep\"\npayload = {payload}");
        good(&text).workload.schedules.into_values().next().expect("it is there").spec.task.payload
    };
    assert_eq!(nap("'{\"ms\":5}'"), nap("{ ms = 5 }"));
    assert_eq!(nap("[1, 2.5, true, \"a\"]"), b"[1,2.5,true,\"a\"]");
    let quota = |bytes: &str| good(&format!("quota.exec.bytes = {bytes}")).workload.quotas["exec"];
    assert_eq!(quota("\"64MiB\""), Quota { bytes: Some(64 << 20), ..Quota::default() });
    assert_eq!(quota("\"64 m\""), quota("0x400_0000"));
    // Windows line endings, tabs and comments do not affect the result.
    let text = include_str!("tests/every-key.toml");
    let noisy = text.replace('\n', "\r\n").replace(" = ", "\t=\t").replace("\r\n\r\n", "\r\n\r\n# then\r\n");
    assert_eq!(good(&noisy), good(text));
}

#[test]
fn spellings_that_an_older_leader_rejects_need_a_higher_level() {
    let level = |key| {
        good(&format!("[schedule.s]\ncron = '@daily'\ncommand = ['x']\n{key}")).workload_feature().level()
    };
    let keys = ["lock = ['a']", "task_cpu_quota = 50", "worker = false", "rate = '1/s'", "fair = 'a'"];
    assert_eq!(keys.map(level), [level::THIRD; 5]);
    assert_eq!(good(include_str!("tests/every-key.toml")).workload_feature(), Feature::Workload);
}

#[test]
fn new_keys_need_the_fourth_level_even_with_their_default_values() {
    let in_job = |key| format!("[job.j]\nstep.a.command = ['x']\n{key}");
    let texts = [
        in_job("workspace = false"),
        in_job("node_by_node = false"),
        in_job("defaults.workflow = false"),
        in_job("step.a.workflow = false"),
        in_job("step.a.allow_failure = false"),
        in_job("step.a.allow_failure = []"),
        "[schedule.s]\ncron = '@daily'\ncommand = ['x']\nworkflow = false".to_owned(),
    ];
    for text in texts {
        assert_eq!(good(&text).workload_feature().level(), level::FOURTH, "{text}");
    }
    assert_eq!(good(&in_job("")).workload_feature().level(), level::THIRD);
}

#[test]
fn new_keys_of_webhooks_need_the_fourth_level() {
    let level = |key| good(&format!("[notify.a]\nwebhook.secret = 'a'\n{key}")).workload_feature().level();
    let keys = ["body = '1'", "headers.a = 'b'", "proxy = 'http://a'", "user = 'a'\npassword.secret = 'a'"];
    assert_eq!(keys.map(level), [level::FOURTH; 4]);
    assert_eq!(level("token.secret = 'a'"), level::THIRD);
}

/// A section produces the same schedule as the equivalent `taskd schedule add`.
#[test]
fn a_file_describes_what_the_command_line_adds() {
    let command =
        ExecPayload { argv: vec!["backup".to_owned(), "--all".to_owned()], ..ExecPayload::default() };
    let payload = serde_json::to_vec(&command).expect("encodes");
    let spec = ScheduleSpec::new("30 3 * * *", TaskSpec::new("exec", payload));
    let config = good("[schedule.nightly]\ncron = \"30 3 * * *\"\ncommand = [\"backup\", \"--all\"]");
    assert_eq!(config.workload.schedules[&"nightly".parse().expect("valid")].spec, spec);
}

#[test]
fn differences_are_said_in_the_words_of_the_file() {
    let old = "
        [schedule.gone]
        cron = '@daily'
        command = ['x']
        [schedule.nightly]
        cron = '30 3 * * *'
        command = ['backup']
        env = { TOKEN = 'old', LANG = 'C' }
        retries = 3
        [schedule.same]
        cron = '@daily'
        command = ['x']
        retry_backoff = '90s'
        [quota.exec]
        running = 20
        per_node = 4
        [quota.gone]
        queued = 1
    ";
    let new = "
        [schedule.same]
        cron = '@daily'
        retry_backoff = '1m 30s'
        command = ['x']
        [schedule.nightly]
        cron = '0 4 * * *'
        tz = 'Europe/Vilnius'
        command = ['backup', '--all']
        env = { TOKEN = 'new', LANG = 'C', KEY = 'secret' }
        paused = true
        [schedule.fresh]
        cron = '@daily'
        command = ['y']
        env = { KEY = 'secret' }
        [schedule.by-hand]
        cron = '@daily'
        command = ['z']
        [quota.exec]
        running = 10
        [quota.scrub]
        bytes = '1K'
    ";
    let (old, new) = (good(old).workload, good(new).workload);
    let mut present = PresentWorkload::from(&old);
    let by_hand = "by-hand".parse().expect("valid");
    let same = PresentWorkload::from(&new).schedules.remove(&by_hand).expect("it is there");
    present.schedules.insert(by_hand, proto::config::PresentSchedule { configured: false, ..same });
    let said = diff(&present, &new).join("\n");
    assert!(!said.contains("secret") && !said.contains("old"), "CI logs are read by many: {said}");
    insta::assert_snapshot!(said);
    assert_eq!(diff(&PresentWorkload::from(&new), &new), Vec::<String>::new());
}

proptest! {
    /// A schedule with arbitrary strings survives a round trip.
    #[test]
    fn any_text_survives(argument in "\\PC*|[\\x00-\\x7f]*", variable in "[^\\x00]{1,9}", value in any::<String>()) {
        let env = [(variable, value)].into();
        let command = ExecPayload { argv: vec!["x".to_owned(), argument], env, ..ExecPayload::default() };
        let spec = ScheduleSpec::new("@daily", TaskSpec::new("exec", serde_json::to_vec(&command).expect("encodes")));
        let name = "nightly".parse().expect("valid");
        let text = write_schedule(&name, &spec, false);
        prop_assert_eq!(&good(&text).workload.schedules[&name].spec, &spec, "{}", text);
    }
}

#[test]
fn new_service_keys_require_the_third_level_even_with_default_values() {
    let feature = |address: &str, lines: &str| {
        let text = format!("[service.a]\nvips = [{{ interface = 'e', address = {address} }}]\n{lines}");
        good(&text).service_feature.map(Feature::description)
    };
    assert_eq!(feature("'10.0.0.9/32'", "failback = true\ncheck = [{ process = 'x' }]"), None);
    assert_eq!(feature("'10.0.0.9'", ""), Some("addresses without a prefix length"));
    assert_eq!(feature("'10.0.0.9/32', label = 'e:1'", ""), Some("address labels"));
    for lines in [
        "priority.n1 = 100",
        "failback_delay = '0s'",
        "routes = []",
        "hook = []",
        "[[service.a.check]]\nprocess = 'x'\nweight = 0",
        "check = [{ process = 'x', nodes = ['n1'] }]",
    ] {
        assert!(feature("'10.0.0.9/32'", lines).is_some(), "{lines}");
    }
}
