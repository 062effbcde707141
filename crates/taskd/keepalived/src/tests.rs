use super::*;

/// Includes the files `n1/conf.d/a.conf` and `loop.conf`.
struct Fixed;

impl Includes for Fixed {
    fn read(&self, pattern: &Path) -> Result<Vec<(PathBuf, String)>, String> {
        match pattern.to_str() {
            Some("n1/conf.d/*.conf") => Ok(vec![("n1/conf.d/a.conf".into(), instance("use_vmac"))]),
            Some("loop.conf") => Ok(vec![("loop.conf".into(), "include loop.conf".to_owned())]),
            _ => Err("not found".to_owned()),
        }
    }
}

/// Converts files, each of which is named by `PATH` or `NODE=PATH`.
fn import(files: &[(&str, &str)]) -> Result<Conversion, Error> {
    let file = |&(name, text): &(&str, &str)| {
        let (node, path) =
            name.split_once('=').map_or((None, name), |(node, path)| (node.parse().ok(), path));
        File { node, path: path.into(), text: text.to_owned() }
    };
    convert(&files.iter().map(file).collect::<Vec<_>>(), &Fixed)
}

/// Returns an instance whose fourth line begins `lines`.
fn instance(lines: &str) -> String {
    format!("vrrp_instance VI_1 {{\ninterface eth0\nvirtual_ipaddress {{ 10.0.0.9/24 }}\n{lines}\n}}\n")
}

/// Returns the configuration, the findings and the notes as one text.
fn everything(files: &[(&str, &str)]) -> String {
    let Conversion { text, findings, notes, .. } = import(files).unwrap();
    let findings: Vec<_> = findings.iter().map(ToString::to_string).collect();
    format!("{text}{}\n{}", findings.join("\n"), notes.join("\n"))
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "expected {part}\nin {text}");
}

#[test]
fn the_files_of_a_pair_become_one_service() {
    let primary = r#"! Primary
        global_defs { router_id LB1 }
        vrrp_script chk_haproxy {
            script "/usr/bin/killall -0 haproxy"   # cheaper than pidof
            interval 2
            weight -60
        }
        vrrp_instance VI_1
        {
            state BACKUP
            interface eth0
            priority 150
            preempt_delay 30
            virtual_ipaddress {
                10.0.0.9 label eth0:1
            }
            virtual_ipaddress_excluded {
                fd00::9/64 dev eth1
            }
            virtual_routes {
                src 10.0.0.9 to 10.1.0.0/16 via 10.0.0.1 dev eth0 metric 5
            }
            track_script {
                chk_haproxy
            }
            notify_fault "/usr/local/bin/alert 'lb #1'"
        }"#;
    let backup = primary.replace("LB1", "lb2.example.org").replace("150", "100").replace("VI_1", "OTHER");
    let backup = backup
        .replace("eth0\n", "ens3\n")
        .replace("eth0 ", "ens3 ")
        .replace("notify_fault", "#")
        .replace('\n', "\r\n");
    let conversion = import(&[("b", &backup), ("a", primary)]).unwrap();
    let expected = r#"[service.vi-1]
enabled = false
vips = [
    { address = "10.0.0.9/32", interface = "vi-1-if1", label = "eth0:1" },
    { address = "fd00::9/64", interface = "eth1" },
]
priority = { lb1 = 150, lb2 = 100 }
failback = true
failback_delay = "30s"
hold_down = "0s"
routes = [{ to = "10.1.0.0/16", via = "10.0.0.1", interface = "vi-1-if1", source = "10.0.0.9", metric = 5 }]
check = [{ name = "chk-haproxy", process = "haproxy", interval = "2s", timeout = "2s", fall = 1, rise = 1, weight = -60 }]
hook = [{ on = "fault", script = ["/usr/local/bin/alert", "lb #1"], nodes = ["lb1"] }]
"#;
    assert_eq!(conversion.text.split_once("\n\n").unwrap().1, expected);
    assert_eq!(conversion.findings, []);
    assert_contains(&conversion.notes.join("\n"), r#"on lb2, add vi-1-if1 = "ens3""#);
}

#[test]
fn commands_become_built_in_checks_where_possible() {
    let rows = [
        ("killall -q -0 nginx", r#"process = "nginx""#),
        ("/bin/pidof nginx > /dev/null 2>&1", r#"process = "nginx""#),
        ("/bin/sh -c 'pgrep -x nginx'", r#"process = "nginx""#),
        ("</dev/tcp/127.0.0.1/80", r#"tcp = "127.0.0.1:80""#),
        ("pkill -0 ngin", r#"script = ["/usr/bin/env", "pgrep", "ngin"]"#),
        ("killall -9 nginx", r#"script = ["/usr/bin/env", "killall", "-9", "nginx"]"#),
        ("pidof a && pidof b", r#"script = ["/bin/bash", "-c", "pidof a && pidof b", "bash"]"#),
        ("/bin/check 'a|b' \\\"c d\\\"", r#"script = ["/bin/check", "a|b", "c d"]"#),
    ];
    for (command, expected) in rows {
        let text = format!("vrrp_script c {{\nscript \"{command}\"\n}}\n{}", instance("track_script { c }"));
        assert_contains(&everything(&[("n1", &text)]), expected);
    }
}

#[test]
fn statements_are_converted_or_reported_with_their_line() {
    let definitions = "vrrp_script s {\nscript /bin/s\nweight 5\nfall 3\n}\nvrrp_track_process p {\nprocess nginx\ndelay 2\n}\n\
                       track_file f {\nfile /run/f\n}\n";
    let rows = [
        ("state MASTER", "priority = { n1 = 255 }"),
        ("nopreempt", "priority = { n1 = 100 }\nhold_down"),
        ("nopreempt\nstate MASTER\npriority 9", "n1:4: warning: keepalived ignores nopreempt"),
        ("priority 300", "n1:4: not imported: priority must be an integer from 1 to 255"),
        ("advert_int 1", "n1:4: not needed: advert_int"),
        ("unicast_peer {\n10.0.0.2\n}", "n1:4: not needed: unicast_peer"),
        ("use_vmac", "# n1:4: not imported: use_vmac"),
        ("smtp_alert", "n1:4: not needed"),
        (
            "smtp_alert\n}\nglobal_defs {\nnotification_email { a@example.org }\nsmtp_server mx 2525",
            "[notify.keepalived]\nemail = [\"a@example.org\"]\nsmtp = \"smtp://mx:2525\"",
        ),
        ("}\nvirtual_server 10.0.0.9 80 {\nlb_algo rr", "n1:5: not imported: virtual_server"),
        ("prioirty 5", "n1:4: warning: prioirty: unknown keyword"),
        ("notify_master \"/bin/x", "n1:4: not imported: the line has an unterminated quotation"),
        ("notify /bin/n", r#"{ on = "standby", script = ["/bin/n", "INSTANCE", "VI_1", "BACKUP", "100"] }"#),
        ("notify_stop \"/bin/n \u{1b}\"", r#"script = ["/bin/n", "\u001B"]"#),
        ("track_script { s weight -7 }", "fall = 3, rise = 1, weight = -7"),
        (
            "track_script { s weight 7 reverse }",
            r#""! \"$@\"", "sh", "/bin/s"], fall = 1, rise = 3, weight = -7"#,
        ),
        ("track_script { other }", "n1:4: warning: other is not defined"),
        ("", "not needed: s: no instance tracks it"),
        ("track_process { p }", r#"process = "nginx", fall = 3, rise = 3 }"#),
        ("track_file { f weight 0 }", r#""sh", "/run/f"], fall = 1, rise = 1 }"#),
        ("track_file { f weight 20 }", r#""/run/f"], fall = 1, rise = 1, weight = 20 }"#),
        ("track_interface { eth2 weight -9 }", r#"carrier = "eth2", fall = 1, rise = 1, weight = -9"#),
        (
            "virtual_ipaddress { 10.0.0.0/24 }",
            "n1:4: not imported: address: 10.0.0.0/24 is the network address",
        ),
        ("virtual_ipaddress { 10.0.0.8 peer 10.0.0.7 }", "not imported: the address option peer"),
        ("virtual_routes { default via 10.0.0.1 }", "n1:4: not imported: a default route without src"),
        (
            "virtual_routes { default via 10.0.0.1 src 10.0.0.9 }",
            r#"to = "0.0.0.0/0", via = "10.0.0.1", source = "10.0.0.9""#,
        ),
        ("virtual_routes { default via 10.0.0.1 src 10.0.0.9 }", "must not be the one to ZooKeeper"),
        (
            "notify \"/bin/n >> /log 2>&1\"",
            r#""/bin/n >> /log 2>&1 \"$@\"", "bash", "INSTANCE", "VI_1", "MASTER""#,
        ),
        ("notify \"/bin/n | logger\"", "n1:4: not imported: the state cannot be passed"),
        ("notify_stop \"/bin/n | logger\"", r#""/bin/n | logger", "bash"]"#),
        ("notify_stop /bin/n", "notify_stop, have 1 s"),
        ("authentication { auth_pass x}\npriority 150", "n1:1: not imported: the block has no closing }"),
        ("virtual_routes { 10.1.0.0/16 via 10.0.0.1 table 7 }", "n1:4: not imported: the route option table"),
        ("virtual_routes { src 10.0.0.2 10.1.0.0/16 dev eth0 }", "n1:4: not imported: a route requires"),
    ];
    for (lines, expected) in rows {
        assert_contains(&everything(&[("n1", &(instance(lines) + definitions))]), expected);
    }
}

#[test]
fn a_sync_group_becomes_one_service_without_the_weights_of_its_members() {
    let text = |option: &str| {
        let second =
            instance("track_script { s }").replace("VI_1", "VI_2").replace("0.9/24", "1.9/24 dev eth1");
        format!(
            "vrrp_script s {{\nscript /bin/s\nweight 5\n}}\nvrrp_sync_group G {{\ngroup {{\nVI_1\nVI_2\n}}\n{option}\n}}\n{}{second}",
            instance("")
        )
    };
    let plain = everything(&[("n1", &text("notify /bin/n"))]);
    assert_eq!(plain.matches("[service.").count(), 1);
    for part in [
        "[service.g]",
        "10.0.1.9/24",
        r#"carrier = "eth0""#,
        r#""GROUP", "G", "MASTER""#,
        "ignores the check",
    ] {
        assert_contains(&plain, part);
    }
    assert!(!plain.contains("weight = 5"));
    let different = text("sync_group_tracking_weight");
    assert_contains(
        &everything(&[("n1", &different)]),
        "not imported: VI_1 and VI_2 track different weighted checks",
    );
    let same = everything(&[("n1", &different.replace("VI_1 {", "VI_1 {\ntrack_script { s }"))]);
    assert_eq!((same.matches("weight = 5").count(), same.contains("not imported")), (1, false), "{same}");
}

#[test]
fn preemption_is_taken_from_the_nodes_that_can_preempt() {
    let pair = |high: &str| {
        everything(&[("a", &instance(&format!("priority 150\nnopreempt\n{high}"))), ("b", &instance(""))])
    };
    assert!(!pair("").contains("failback") && !pair("").contains("not imported"));
    assert_contains(
        &pair("track_interface { eth1 weight -60 }"),
        "b:1: not imported: nopreempt and preempt_delay cannot differ",
    );
}

#[test]
fn variables_conditions_and_includes_are_expanded() {
    let shared = "@Main $P=150\n@^Main $P=90\n$NET=10.0.${N}\n$I= \\\nvrrp_instance V${N} { \\\npriority $P \\\n\
                  virtual_ipaddress { \\\n${NET}.9 \\\n} \\\n}\n$N=1\n$I\n$N=2\n$I\n";
    let both = everything(&[("main=f", shared), ("spare=f", shared)]);
    assert_contains(
        &both,
        "[service.v2]\nenabled = false\nvips = [{ address = \"10.0.2.9/32\", interface = \"eth0\" }]",
    );
    assert_eq!(
        (both.matches("{ main = 150, spare = 90 }").count(), both.contains("not imported")),
        (2, false)
    );
    assert_contains(
        &everything(&[("spare=f", shared)]),
        "f:1: not imported: the lines for @main match no node",
    );
    assert_contains(&everything(&[("f", shared)]), "f:2: not imported: the line depends on the node's name");
    for pattern in ["conf.d/*.conf", "/etc/keepalived/conf.d/*.conf"] {
        let included = everything(&[("n1/keepalived.conf", &format!("include {pattern}"))]);
        assert_contains(&included, "n1/conf.d/a.conf:4: not imported: use_vmac");
        assert_contains(&included, "priority = { n1 = 100 }");
    }
}

#[test]
fn passwords_are_never_printed() {
    for lines in [
        "authentication {\nauth_type PASS\nauth_pass secret\n}",
        "authentication { auth_type PASS auth_pass se\"{secret }",
        "authentication {\nauth_pass\nsecret\n}",
        "auth_pass secret",
        "auth_passwd secret",
        "auth_pass=secret",
        "# auth_pass secret",
        "$PASS=secret\nvirtual_routes {\nauth_pass $PASS",
    ] {
        let result = everything(&[("n1", &instance(lines))]);
        assert!(result.contains("[service.vi-1]") && !result.contains("secret"), "{lines}: {result}");
    }
}

#[test]
fn unusable_input_is_an_error() {
    let doubling: Vec<_> = (0..25).map(|n| format!("$V{n}=${{V{0}}}${{V{0}}}\n", n + 1)).collect();
    let rows = [
        ("include loop.conf".to_owned(), "check for a cycle"),
        ("$A=${A}\n$A".to_owned(), "check for a cycle"),
        (doubling.concat() + "$V0", "exceeds the limit"),
        ("a {".repeat(100), "nested more than 16 levels"),
        ("\ninclude missing".to_owned(), "n1:2: cannot read the included file missing: not found"),
        ("[service.a]".to_owned(), "n1 has no vrrp_instance"),
    ];
    for (text, expected) in rows {
        assert_contains(&import(&[("n1", &text)]).unwrap_err().to_string(), expected);
    }
    let same = instance("");
    assert_eq!(
        import(&[("a/n1.conf", &same), ("b/n1.conf", &same)]).unwrap_err(),
        Error::NodeName("b/n1.conf".to_owned())
    );
}

#[test]
fn a_command_that_ends_in_a_backslash_is_not_imported() {
    let text = everything(&[("n1=a.conf", &instance("notify_master /bin/promote \\\n--dry-run"))]);
    assert_contains(&text, "join the lines");
    assert!(!text.contains("/bin/promote"), "{text}");
}
