use certificates::{Authority, Participant};
use proto::ensemble::PortVerdict;

use super::*;
use crate::cluster::join::{Observed, Request};
use crate::cluster::join_file::JoinFile;
use crate::cluster::paths::Path;
use crate::cluster::peers::{Reports, State};

const CONFIGURED: &[Stage] = &[Stage::Check, Stage::Configuration];
const STARTED: &[Stage] = &[Stage::Check, Stage::Configuration, Stage::ServerStart];

/// Returns the machine `c`, while only the founder `a` is running.
fn newcomer() -> Observed {
    let servers = servers();
    let machine = &servers.machines()[2];
    let ca = Authority::new(NOW_MS).unwrap();
    let file = JoinFile {
        founder: "a".parse().ok(),
        access: Some("secret".to_owned()),
        bundle: ca.issue(&Participant::Node(machine.name.clone()), 1, NOW_MS).unwrap().bundle,
        ..JoinFile::draft(machine, Some(&servers), Vec::new(), &member(0).settings).unwrap()
    };
    Observed {
        request: Request { file, path: "c.join".into() },
        facts: empty("c"),
        now_ms: NOW_MS,
        node_port: Ok(()),
        server_prerequisites: Ok(()),
        survey: Some(survey(LIST, ["looking", "off", "off"])),
        is_predecessor_running: false,
        paths: Vec::new(),
        peers: founder(State::New),
    }
}

fn founder(state: State) -> Reports {
    Reports { states: vec![("x:10601".to_owned(), Ok(state))] }
}

#[test]
fn an_empty_server_votes_only_while_the_cluster_is_new() {
    let blocked = ["begin\nwait, because 2 other ZooKeeper servers must be serving", "!vote"];
    check::<Observed>(
        newcomer,
        &[
            (|_| {}, &[], &["begin\nwrite /etc/taskd/node.pem", "environment\nobserve\nlet the empty"]),
            (|_| {}, CONFIGURED, &["begin\nlet the empty ZooKeeper server vote"]),
            (|it| it.peers = founder(State::Disconnected), &[], &blocked),
            (|it| it.peers = founder(State::Disconnected), CONFIGURED, &blocked),
            (|it| it.request.file.founder = None, &[], &blocked),
            (|it| it.peers = founder(State::Absent(String::new())), &[], &["cannot confirm", "!vote"]),
            (
                |it| it.survey = Some(survey(LIST, ["xyz", "xyz", "off"])),
                CONFIGURED,
                &["begin\nstart", "!vote"],
            ),
            (
                |it| {
                    it.survey = Some(survey(LIST, ["xyw", "xyw", "off"]));
                    it.is_predecessor_running = true;
                },
                &[],
                &["begin\nwait, because w is running as the server"],
            ),
        ],
    );
}

#[test]
fn the_node_switches_only_after_another_node_has_reported_the_cluster() {
    check::<Observed>(
        || Observed { survey: Some(survey(LIST, ["xyz", "off", "xyz"])), ..newcomer() },
        &[
            (|_| {}, STARTED, &["has not started the cluster yet", "observe\nwrite /etc/taskd/taskd.toml"]),
            (|it| it.peers = founder(State::Member), STARTED, &["taskd.toml\nobserve\nstart", "!because"]),
            (
                |it| it.survey = Some(survey(LIST, ["xvz", "off", "xyz"])),
                STARTED,
                &["a uses the servers x,v,z"],
            ),
            (|it| it.facts.has_keeper_data = true, STARTED, &["Failed", "has a single-node cluster"]),
            (|it| it.request.file.servers = None, &[], &["begin\nwait, because", "!zookeeper"]),
        ],
    );
}

#[test]
fn https_from_the_join_file_leaves_a_certificate_of_the_operator() {
    for (text, expected) in [("", Some(443)), ("http.cert = '/own.pem'", None)] {
        let mut observed = newcomer();
        observed.request.file.https_port = Some(443);
        observed.facts.settings = Settings::parse(text).unwrap();
        let steps = observed.plan(&Progress::default()).unwrap().steps;
        let port = steps.into_iter().flat_map(|step| step.actions).find_map(|action| match action {
            Action::StoreSettings(settings) => Some(settings.https_port()),
            _ => None,
        });
        assert_eq!(port, Some(expected), "{text}");
    }
}

#[test]
fn a_member_keeps_its_settings_and_its_identity() {
    let joined = || {
        let observed = newcomer();
        Observed {
            facts: Facts { bundle: Some(observed.request.file.bundle.clone()), ..member(2) },
            ..observed
        }
    };
    check::<Observed>(
        joined,
        &[
            (|_| {}, &[], &["begin\nstart taskd-zookeeper", "is a member", "!write", "!restart", "!vote"]),
            (|it| it.facts.server.service = Service::Stale, &[], &["is a member", "!restart"]),
            (|it| it.facts.server.myid = Some("1".to_owned()), &[], &["the data of another server"]),
            (
                |it| it.facts.bundle = Some(newcomer().request.file.bundle),
                &[],
                &["belongs to another cluster"],
            ),
            (|it| it.facts.config.tls.cert = None, &[], &["node already belongs"]),
        ],
    );
}

#[test]
fn a_blocked_path_or_a_duplicate_id_prevents_the_start() {
    fn inbound(verdict: PortVerdict) -> Vec<Path> {
        vec![Path { from: "a=x".parse().unwrap(), to: "c=z".parse().unwrap(), port: 3888, verdict }]
    }
    let blocked = ["begin\nwait, because a cannot connect to port 3888 of c at z (dropped)", "!vote"];
    check::<Observed>(
        newcomer,
        &[
            (|it| it.paths = inbound(PortVerdict::Blocked("dropped".to_owned())), &[], &blocked),
            (|it| it.paths = inbound(PortVerdict::Blocked("dropped".to_owned())), CONFIGURED, &blocked),
            (|it| it.paths = inbound(PortVerdict::Unknown), CONFIGURED, &["begin\nlet the empty"]),
            (
                |it| {
                    let mut survey = survey(LIST, ["xyz", "xyz", "off"]);
                    survey.responses[1].conf.as_mut().unwrap().id = 3;
                    it.survey = Some(survey);
                },
                &[],
                &["begin\nwait, because b runs with the server ID 3 instead of 2"],
            ),
            (|it| it.facts.server.disk = Disk::Initialized, &[], &["the data of another server", "-delete"]),
        ],
    );
}
