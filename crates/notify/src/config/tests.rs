use super::*;

fn parse(text: &str) -> Result<BTreeMap<String, Target>, String> {
    sections::read(text, usize::MAX, take).map_err(|errors| errors.to_string())
}

/// Parses the keys of a target.
pub(crate) fn target(keys: &str) -> Target {
    parse(&format!("[notify.ops]\n{keys}")).unwrap().remove("ops").unwrap()
}

pub(crate) const HOOK: &str = "webhook = 'http://127.0.0.1:1/hook'\n";
pub(crate) const MAIL: &str =
    "email = ['Zoë <a@example.com>', 'root@localhost']\nfrom = 'taskd@example.com'\n";

#[test]
fn default_events_depend_on_the_method_and_the_patterns() {
    let events =
        |keys: &str| Vec::from_iter(target(keys).route.events.into_iter().map(Event::as_str)).join(" ");
    assert_eq!(events(HOOK), "failed recovered missed late overlong node_lost node_returned vip_moved");
    assert_eq!(events(&format!("{HOOK}jobs = ['db-*']")), "failed recovered missed late overlong");
    assert_eq!(events(&format!("{HOOK}events = ['output', 'failed']")), "failed output");
    let ping = "ping = { secret = 'url' }\nschedules = ['nightly']";
    assert_eq!(events(ping), "failed succeeded");
    assert_eq!(target(ping).events, [Event::Succeeded].into());
}

#[test]
fn the_output_event_includes_the_output_by_default() {
    for (keys, expected) in [
        ("", false),
        ("events = ['failed']", false),
        ("events = ['failed', 'output']", true),
        ("events = ['output']\noutput = false", false),
    ] {
        assert_eq!(target(&format!("{HOOK}{keys}")).route.output, expected, "{keys}");
    }
}

#[test]
fn mail_is_encrypted_except_on_loopback_or_on_request() {
    for (keys, expected) in [
        ("smtp = 'smtp://mail.example.com:587'", (587, false, true)),
        ("smtp = 'smtp://mail.example.com'\nstarttls = false", (25, false, false)),
        ("smtp = 'smtps://mail.example.com'", (465, true, false)),
        ("smtp = 'smtp://localhost:25'", (25, false, false)),
        ("smtp = 'smtp://[::1]:2525'", (2525, false, false)),
        ("smtp = 'smtp://127.0.0.1'\nstarttls = true", (25, false, true)),
    ] {
        let Method::Email(mail) = target(&format!("{MAIL}{keys}")).method else { panic!("{keys}") };
        assert_eq!((mail.server.port, mail.server.tls, mail.starttls), expected, "{keys}");
    }
}

#[test]
fn errors_name_the_key_and_never_quote_a_credential() {
    let smtp = format!("{MAIL}smtp = 'smtp://localhost'\n");
    for (base, keys, expected) in [
        ("", "output = true", "line 1: notify.ops: must have exactly one of"),
        (HOOK, "slack = 'https://example.com'", "must have exactly one of"),
        (
            "",
            "webhook = 'https://me:hunter2@example.com/'",
            "line 2: notify.ops.webhook: the URL must not contain",
        ),
        ("", "webhook = 'ftp://example.com/hunter2'", "invalid URL"),
        ("", "webhook = 'https://example.com/hunter2 x'", "invalid URL"),
        ("", "webhook = 'https://example.com:99999/hunter2'", "invalid"),
        ("", "slack = { secret = '../hunter2' }", "slack.secret: invalid secret name"),
        ("", "ping = 'https://example.com/hunter2'", "line 1: notify.ops: a ping requires schedules"),
        ("", "slack = {}", "slack: expected { secret"),
        (HOOK, "token = 'hunter2'", "token: found a string, expected { secret"),
        (HOOK, "from = 'a@example.com'", "from: cannot be used with webhook"),
        (HOOK, "user = 'me:hunter2'\npassword = { secret = 'a' }", "must not contain a colon"),
        (HOOK, "user = 'me'\npassword = { secret = 'a' }\ntoken = { secret = 'a' }", "only one of token"),
        (HOOK, "headers.Authorization = 'hunter2'", "found a string, expected { secret"),
        (HOOK, "headers = {}", "expected 1 to 32"),
        (HOOK, "headers.Content-Length = '1'", "cannot be set"),
        (HOOK, "headers = { A = 'a', a = 'b' }", "defined twice"),
        (HOOK, "headers.'a b' = 'hunter2'", "invalid header name"),
        (HOOK, r#"headers.A = "hunter2\r\nB: c""#, "expected one line"),
        (HOOK, "proxy = 'http://me:hunter2@example.com'", "use the keys proxy_user and"),
        (HOOK, "proxy_user = 'me'\nproxy_password = { secret = 'a' }", "requires proxy"),
        (HOOK, r#"body = '["hunter2", {text}]'"#, "placeholders belong inside strings"),
        (HOOK, r#"body = '["hunter2 {subjct}"]'"#, "did you mean subject?"),
        (HOOK, r#"body = '["{secret.../hunter2}"]'"#, "invalid secret name"),
        ("", "slack = { secret = 'a' }\nbody = '{}'", "body: cannot be used with slack"),
        (&smtp, "proxy = 'http://example.com'", "proxy: cannot be used with email"),
        (HOOK, "events = ['faild']", "did you mean failed?"),
        (HOOK, "events = ['degraded']", "set degraded_after"),
        (HOOK, "backlog_after = '0s'", "out of range"),
        ("ping = 'http://127.0.0.1:1'\n", "failing_after = '1m'", "cannot be used with ping"),
        (HOOK, "events = []", "events: must not be empty"),
        (HOOK, "schedules = ['*-db']", "schedules[0]: invalid pattern"),
        (HOOK, "link = 'https://example.com/#x'", "link: must not contain"),
        (HOOK, "ca = 'ca.pem'", "absolute path"),
        (HOOK, "intervall = '1s'", "did you mean interval?"),
        (HOOK, "[notify.Ops]", "invalid target name"),
        (MAIL, "", "notify.ops.smtp: is required"),
        (MAIL, "smtp = 'smtp://me:hunter2@example.com'", "must not contain a user or password"),
        (MAIL, "smtp = 'smtps://example.com'\nstarttls = false", "always encrypted"),
        (&smtp, "user = 'me'", "must be set together"),
        (&smtp, "user = 'me'\npassword = 'hunter2'", "password: found a string"),
        ("", r#"email = ["a@example.com\r\nBcc: b@example.com"]"#, "email[0]: invalid address"),
    ] {
        let error = parse(&format!("[notify.ops]\n{base}{keys}")).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{keys}: {error}");
    }
    let many: String = (0..=TARGETS_MAX).map(|n| format!("[notify.t{n}]\n{HOOK}")).collect();
    assert!(parse(&many).unwrap_err().contains("at most 200"));
}

#[test]
fn each_delivery_setting_changes_the_checksum() {
    let smtp = format!("{MAIL}smtp = 'smtp://localhost'\n");
    let variants = [
        HOOK.to_owned(),
        HOOK.replace("/hook", "/other"),
        HOOK.replace("webhook", "slack"),
        format!("{HOOK}token = {{ secret = 'a' }}"),
        format!("{HOOK}interval = '1s'"),
        format!("{HOOK}link = 'http://localhost'"),
        format!("{HOOK}ca = '/ca.pem'"),
        format!("{HOOK}user = 'me'\npassword.secret = 'a'"),
        format!("{HOOK}headers.a = 'a'"),
        format!("{HOOK}headers.a.secret = 'a'"),
        format!("{HOOK}proxy = 'http://localhost'"),
        format!("{HOOK}proxy = 'http://localhost'\nproxy_user = 'me'\nproxy_password.secret = 'a'"),
        format!("{HOOK}body = '[]'"),
        smtp.replace("root@", "ops@"),
        format!("{smtp}starttls = true"),
        format!("{smtp}user = 'me'\npassword = {{ secret = 'a' }}"),
        smtp,
    ];
    let checksums: BTreeSet<_> = variants.iter().map(|keys| target(keys).route.delivery_checksum).collect();
    assert_eq!(checksums.len(), variants.len());
}
