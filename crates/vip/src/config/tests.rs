use coord::LeaseTiming;

use super::*;

fn service(text: &str) -> Service {
    let config = parse(text).unwrap_or_else(|errors| panic!("{errors}"));
    config.services.into_values().next().expect("one service")
}

fn errors(text: &str) -> String {
    parse(text).expect_err("must be refused").to_string()
}

/// Returns the errors for a service that has a valid address and these lines.
fn complaint(lines: &str) -> String {
    let text =
        format!("[service.a]\nvips = [{{ address = \"10.0.0.9/24\", interface = \"eth0\" }}]\n{lines}\n");
    parse(&text).err().map(|errors| errors.to_string()).unwrap_or_default()
}

#[test]
fn the_example_says_what_its_comments_say() {
    let text = include_str!("../../../../docs/examples/vips.toml");
    let config = parse(text).unwrap_or_else(|errors| panic!("{errors}"));
    assert_eq!(
        config.services.keys().map(ServiceName::as_str).collect::<Vec<_>>(),
        ["archive", "iscsi", "management", "nfs", "web"]
    );
    let iscsi = &config.services[&"iscsi".parse().unwrap()];
    assert_eq!(iscsi.vips.len(), 2);
    assert_eq!(iscsi.checks[0], Check::new(Probe::Tcp("127.0.0.1:3260".to_owned())));
    assert_eq!(
        iscsi.checks[1].to_string(),
        "pool: script /usr/local/lib/check-pool --online every 2s within 1s, fall 3, rise 2"
    );
    assert!(!iscsi.failback && iscsi.enabled);
    assert!(!config.services[&"archive".parse().unwrap()].enabled);
    assert_eq!(check(&config, timing(4000, 2500)), Findings::default(), "nothing to say about it at T = 4 s");
}

#[test]
fn what_is_left_out_has_a_default() {
    let least = service("[service.a]\nvips = [{ address = \"10.0.0.9/24\", interface = \"eth0\" }]");
    assert_eq!(least, Service::new(least.vips.clone()));
    assert_eq!(parse("").unwrap(), Config::default());
}

/// Inline tables and arrays of tables are equivalent, and each kind of check has its own key.
#[test]
fn checks_are_read_in_both_forms() {
    let vips = r#"vips = [{ address = "10.0.0.9/24", interface = "eth0" }]"#;
    let inline = service(&format!(
        "[service.a]\n{vips}\ncheck = [{{ script = [\"/bin/x\", \"\"], interval = \"2s\", fall = 1 }}, {{ carrier = \"eth1\" }}]"
    ));
    let long = service(&format!(
        "[service.a]\n{vips}\n[[service.a.check]]\nscript = [\"/bin/x\", \"\"]\ninterval = \"2s\"\nfall = 1\n[[service.a.check]]\ncarrier = \"eth1\""
    ));
    assert_eq!(inline.checks, long.checks);
    assert_eq!(inline.checks[0].probe, Probe::Script(vec!["/bin/x".to_owned(), String::new()]));
    assert_eq!(
        (inline.checks[0].interval, inline.checks[0].fall, inline.checks[0].rise),
        (Duration::from_secs(2), 1, 2)
    );
}

#[test]
fn every_problem_is_found_at_once() {
    insta::assert_snapshot!(errors(include_str!("tests/everything-wrong.toml")));
}

#[test]
fn broken_toml_is_said_with_its_lines() {
    insta::assert_snapshot!(errors("[service.a]\nvips = [\nenabled = true\n[service.b\nfailback = yes\n"));
}

/// Valid addresses are accepted, and invalid ones are rejected with a reason.
#[test]
fn addresses() {
    let good = [
        "172.0.20.241/24",
        "10.0.0.0/31",
        "10.0.0.1/31",
        "10.255.255.254/8",
        "fd00::1/64",
        "2001:db8::/127",
        "fe80::5/64",
        // Single addresses.
        "172.0.20.241/32",
        "fd00::1/128",
        "172.0.20.241",
        "fd00::1",
    ];
    for text in good {
        let said = complaint(&format!("# {text}")).is_empty() && address::parse(text).is_ok();
        assert!(said, "{text}: {:?}", address::parse(text));
    }
    let bad = [
        "172.0.20.241/33",
        "iscsi",
        "172.0.20.0/24",
        "172.0.20.255/24",
        "224.0.0.18/24",
        "127.0.0.1/8",
        "0.0.0.0/8",
        "0.1.2.3/8",
        "250.1.2.3/8",
        "10.0.0.9/0",
        "127.0.0.1/32",
        "0.0.0.0/32",
        "fd00::/64",
        "ff02::1/64",
        "::1/64",
        "::/64",
        "::ffff:10.0.0.9/112",
    ];
    let said: Vec<_> = bad.iter().map(|text| address::parse(text).expect_err(text)).collect();
    insta::assert_snapshot!(said.join("\n"));
}

#[test]
fn bounds() {
    let many =
        |count: usize, line: &dyn Fn(usize) -> String| (0..count).map(line).collect::<Vec<_>>().join("\n");
    let one =
        |n: usize| format!("[service.s{n}]\nvips = [{{ address = \"10.0.{n}.9/24\", interface = \"e\" }}]");
    assert!(parse(&many(SERVICES_MAX, &one)).is_ok());
    assert!(errors(&many(SERVICES_MAX + 1, &one)).contains("service: has 65 services, but at most 64"));

    let vip = |n: usize| format!("{{ address = \"10.0.0.{}/24\", interface = \"e\" }},", n + 1);
    let with = |count: usize| format!("[service.a]\nvips = [\n{}\n]", many(count, &vip));
    assert!(parse(&with(ADDRESSES_MAX)).is_ok());
    assert!(
        errors(&with(ADDRESSES_MAX + 1)).contains("service.a.vips: too many entries (33); the limit is 32")
    );

    let tcp = |n: usize| format!("{{ tcp = \"h:{}\" }},", n + 1);
    assert_eq!(complaint(&format!("check = [\n{}\n]", many(CHECKS_MAX, &tcp))), "");
    assert!(
        complaint(&format!("check = [\n{}\n]", many(CHECKS_MAX + 1, &tcp)))
            .contains("service.a.check: too many entries (9)")
    );
    assert!(errors(&"#".repeat(TEXT_BYTES_MAX + 1)).contains("the limit is 262144"));
}

fn timing(timeout_ms: u64, margin_ms: u64) -> LeaseTiming {
    LeaseTiming::new(
        Duration::from_millis(timeout_ms),
        Duration::from_millis(margin_ms),
        Duration::from_secs(1),
    )
}

#[test]
fn what_does_not_fit_the_cluster() {
    let text = r#"
        [service.thin]
        vips = [{ address = "10.0.0.1/24", interface = "e" }]
        takeover_grace = "1s"
        [service.none]
        vips = [{ address = "10.0.0.2/24", interface = "e" }]
        takeover_grace = "849ms"
        failback = true
        spread = "alone"
        [service.odd]
        vips = [{ address = "10.0.0.3/24", interface = "e" }]
        failback = true
        check = [{ process = "x", interval = "1m", fall = 3 }]
    "#;
    let findings = check(&parse(text).unwrap(), timing(4000, 2500));
    insta::assert_snapshot!(format!(
        "errors\n{}\nwarnings\n{}",
        findings.errors.join("\n"),
        findings.warnings.join("\n")
    ));
    // The suggested value is sufficient.
    let repaired = text.replace("849ms", "850ms");
    assert!(check(&parse(&repaired).unwrap(), timing(4000, 2500)).errors.is_empty());
}

#[test]
fn differences() {
    let old = r#"
        [service.gone]
        vips = [{ address = "10.0.1.1/24", interface = "e" }]
        [service.iscsi]
        vips = [
            { address = "10.0.0.1/24", interface = "storage" },
            { address = "10.0.0.2/24", interface = "storage" },
            { address = "10.0.0.3/24", interface = "storage" },
        ]
        preferred = ["n1", "n2"]
        check = [{ tcp = "h:1" }, { process = "x" }]
        [service.same]
        vips = [{ address = "10.0.2.1/24", interface = "e" }]
        hold_down = "90s"
    "#;
    let new = r#"
        [service.same]
        hold_down = "1m 30s"     # another way to say it
        vips = [{ interface = "e", address = "10.0.2.1/24" }]
        [service.iscsi]
        vips = [
            { address = "10.0.0.4/24", interface = "storage" },
            { address = "10.0.0.3/25", interface = "storage" },
            { address = "10.0.0.2/24", interface = "management" },
        ]
        preferred = ["n2"]
        labels = { site = "a" }
        failback = true
        spread = "g"
        hold_down = "1m"
        check = [{ tcp = "h:1" }, { process = "x", fall = 5 }]
        [service.fresh]
        vips = [{ address = "10.0.1.1/24", interface = "e" }]
        enabled = false
    "#;
    let (old, new) = (parse(old).unwrap(), parse(new).unwrap());
    let lines = |changes: Vec<Change>| changes.iter().map(Change::to_string).collect::<Vec<_>>().join("\n");
    insta::assert_snapshot!(lines(diff(&old, &new)));
    assert_eq!(diff(&new, &new), []);
    let back: Vec<_> = diff(&new, &old).iter().map(|change| change.service.clone()).collect();
    assert!(!back.contains(&"same".parse().unwrap()) && back.contains(&"gone".parse().unwrap()));
}

#[test]
fn priorities_routes_hooks_and_labels_appear_in_the_diff() {
    let text = r#"[service.a]
        vips = [{ address = "10.0.0.9", interface = "eth0", label = "eth0:1" }, { address = "10.0.1.9/24", interface = "eth1" },
                { address = "fd00::9", interface = "eth0" }]
        priority = { n1 = 150, n2 = 100 }
        failback_delay = "30s"
        check = [{ process = "haproxy", weight = -60, nodes = ["n1"] }]
        routes = [{ to = "10.2.0.0/16", via = "10.0.1.1", metric = 5 }, { to = "fd01::/64" }]
        hook = [{ on = "fault", script = ["/bin/alert", "now"] }]"#;
    let changes = diff(&Config::default(), &parse(text).unwrap());
    let expected = [
        "new",
        "+ 10.0.0.9/32 on eth0 label eth0:1",
        "+ 10.0.1.9/24 on eth1",
        "+ fd00::9/128 on eth0",
        "priority none → n1=150, n2=100",
        "failback_delay 0s → 30s",
        "+ check process haproxy every 1s within 1s, fall 2, rise 2, weight -60, only on n1",
        "+ route 10.2.0.0/16 via 10.0.1.1 on eth1 source 10.0.1.9 metric 5",
        "+ route fd01::/64 on eth0 source fd00::9",
        "+ hook on fault: /bin/alert now within 10s",
    ];
    assert_eq!(changes.iter().map(|change| change.what.as_str()).collect::<Vec<_>>(), expected);
}

#[test]
fn invalid_priorities_routes_and_hooks_are_rejected() {
    let rows = [
        ("priority = {}", "must have 1 to 64 nodes"),
        ("priority = { n1 = 0 }", "expected a number from 1 to 255"),
        ("check = [{ tcp = 'h:1', weight = 255 }]", "expected a number from -254 to 254"),
        ("check = [{ tcp = 'h:1', nodes = [] }]", "must not be empty"),
        ("routes = [{ to = '10.1.0.1/16' }]", "use 10.1.0.0/16"),
        ("routes = [{ to = '0.0.0.0/0', via = '10.0.0.1' }]", "a default route requires source"),
        ("routes = [{ to = '::/0' }]", "no address of the same IP version"),
        ("routes = [{ to = '10.1.0.0/16', via = 'fd00::1' }]", "different IP versions"),
        ("routes = [{ to = '10.1.0.0/16', source = '10.0.0.1' }]", "is not an address of this service"),
        ("routes = [{ to = '10.1.0.1' }, { to = '10.1.0.1/32' }]", "duplicate route"),
        ("hook = [{ on = 'master', script = ['/bin/x'] }]", "unknown event"),
        ("hook = [{ on = 'release', script = ['/bin/x'], retry = true }]", "retry requires on = \"take\""),
        ("hook = [{ on = 'take' }]", "requires the keys on and script"),
        (
            "[service.b]\nvips = [{ address = 'fd00::1', interface = 'e', label = 'e:1' }]",
            "cannot have a label",
        ),
    ];
    for (lines, expected) in rows {
        assert!(complaint(lines).contains(expected), "{lines}: {}", complaint(lines));
    }
}

#[test]
fn ineffective_settings_cause_a_warning() {
    let rows = [
        ("check = [{ script = ['/usr/bin/killall', '-0', 'haproxy'] }]", Some("use process = ")),
        ("check = [{ script = ['/bin/sh', '-c', 'pkill -0 nginx'] }]", Some("use process = ")),
        ("check = [{ script = ['/usr/bin/xargs', '-0'] }]", None),
        ("check = [{ process = 'x', weight = -1 }]", Some("never moves the service")),
        ("check = [{ process = 'x', weight = -1 }]\nfailback = true", None),
        ("routes = [{ to = '0.0.0.0/0', source = '10.0.0.9' }]", Some("routes cover ZooKeeper")),
        ("routes = [{ to = '10.1.0.0/16' }]", None),
        ("failback_delay = '1s'", Some("has no effect")),
        ("priority = { n1 = 1 }\npreferred = ['n2']", Some("n2 is not listed in priority")),
    ];
    for (lines, expected) in rows {
        let text = format!("[service.a]\nvips = [{{ address = '10.0.0.9', interface = 'e' }}]\n{lines}");
        let warnings = check(&parse(&text).unwrap(), timing(4000, 2500)).warnings.join("\n");
        assert!(expected.map_or(warnings.is_empty(), |part| warnings.contains(part)), "{lines}: {warnings}");
    }
}
