//! `taskd coordination setup`: servers that run with its files form a quorum, and it reports what is missing.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use harness::{Daemon, free_ports, process, until};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::support::{Ran, run};

const MEMBERS: &str = "127.0.0.21,127.0.0.22,127.0.0.23";

/// Three JVMs start slowly on a busy machine.
const WITHIN: Duration = Duration::from_secs(90);

/// Starts a server as Debian's start script does.
const START: &str = r#". "$1/environment"
exec "$JAVA" -cp "$CLASSPATH" $JAVA_OPTS -Dzookeeper.log.dir="$ZOO_LOG_DIR" -Dzookeeper.root.logger="$ZOO_LOG4J_PROP" "$ZOOMAIN" "$ZOOCFG""#;

/// Runs the command with these arguments, with loopback addresses as the machines.
async fn setup(ports: &str, arguments: &[&str]) -> Ran {
    let mut line = vec!["coordination", "setup", "--ports", ports, "--members", MEMBERS];
    line.extend(arguments);
    run(&line).await
}

fn start(server: &mut Daemon, directory: &Path) {
    let mut command = process::tied_to_us("sh", Signal::SIGKILL, None);
    command.args(["-c", START, "sh"]).arg(directory);
    server.start(&mut command).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts ZooKeeper"]
async fn three_servers_with_its_files_form_a_quorum() {
    if let Some(reason) = harness::missing() {
        return harness::skip(&reason);
    }
    let directory = tempfile::tempdir().unwrap();
    let first = free_ports(Ipv4Addr::UNSPECIFIED, 3).unwrap();
    let ports = format!("{first},{},{}", first + 1, first + 2);
    let mut servers = Vec::new();
    for id in 1..=3 {
        let place = directory.path().join(id.to_string());
        let (me, dir) = (format!("127.0.0.2{id}"), place.to_str().unwrap());
        let arguments = ["--me", &me, "--dir", dir, "--timeout", "0s"];
        let ran = setup(&ports, &arguments).await;
        assert!(ran.stdout.contains("NO QUORUM: at least 2 of 3"), "{ran:?}");
        assert!(setup(&ports, &arguments).await.stdout.starts_with("the configuration is unchanged"));
        let mut server = Daemon::new(&me, place.join("output"));
        start(&mut server, &place);
        servers.push((server, place));
    }
    // Returns the exit code, whether there is a quorum, and the problems.
    let check = async || {
        let ran = setup(&ports, &["--check", "-o", "json"]).await;
        let problems: Vec<String> = serde_json::from_value(ran.json()["problems"].clone()).unwrap();
        (ran.code, ran.json()["quorum"] == Value::Bool(true), problems)
    };
    let becomes = async |code: i32, quorum: bool, silent: &[u8]| {
        let line =
            format!("sudo taskd coordination setup --members {MEMBERS} --ports {ports} --me HOST --dir DIR");
        let silent = silent
            .iter()
            .map(|id| format!("127.0.0.2{id} is not running ZooKeeper. On that machine, run: {line}"));
        let expected = (code, quorum, silent.collect::<Vec<_>>());
        until(&format!("the check says {expected:?}"), WITHIN, async || {
            (check().await == expected).then_some(())
        })
        .await;
    };
    becomes(0, true, &[]).await;
    let log = std::fs::read_to_string(servers[0].1.join("log/zookeeper.log")).unwrap();
    assert!(log.contains("INFO"), "the server writes a log that people can read");

    servers[2].0.stop(WITHIN).unwrap();
    becomes(3, true, &[3]).await;
    servers[1].0.stop(WITHIN).unwrap();
    becomes(3, false, &[2, 3]).await;
    start(&mut servers[1].0, &directory.path().join("2"));
    becomes(3, true, &[3]).await;
}
