use super::*;
use crate::cluster::init::{Observed, Request};
use crate::cluster::{Location, Storage, migration};

const PREPARED: &[Stage] = &[Stage::Certificates, Stage::JoinFiles, Stage::Configuration];

fn first_machine() -> Observed {
    Observed {
        request: Request { servers: servers(), storage: Storage::default(), https: false },
        facts: empty("a"),
        own: 0,
        now_ms: NOW_MS,
        ca: Ok(()),
        running: None,
        node_port: Ok(()),
        server_prerequisites: Ok(()),
        location: Ok(()),
        pending: None,
        migration: migration::State::default(),
    }
}

#[test]
fn a_new_cluster_gets_its_first_vote_from_a_new_plan() {
    let complete = [
        "create the CA",
        "write b.join",
        "write c.join",
        "environment\nobserve\nlet the empty ZooKeeper server vote\nstart taskd-zookeeper",
        "responds\nobserve\nwrite /etc/taskd/taskd.toml\nobserve\nstart taskd-node",
        "!member",
    ];
    check::<Observed>(
        first_machine,
        &[
            (|_| {}, &[], &complete),
            (|_| {}, PREPARED, &["begin\nlet the empty", "!.join"]),
            (|it| it.running = "b=y".parse().ok(), PREPARED, &["b (y) already runs a ZooKeeper server"]),
            (|it| it.node_port = failure("port"), &[], &["Failed(\"port"]),
            (|it| it.server_prerequisites = failure("package"), &[], &["Failed(\"package"]),
            (|it| it.facts.server.disk = Disk::Used, &[], &["the data of another server", "-delete"]),
            (|it| it.facts.config.coordination.embedded = false, &[], &["node already belongs"]),
            (
                |it| {
                    it.facts.servers = Some(servers());
                    it.ca = failure("no CA");
                },
                &[],
                &["Failed(\"no CA"],
            ),
        ],
    );
}

#[test]
fn a_repetition_never_replaces_a_cluster() {
    let unchanged = ["start taskd-zookeeper", "is a member", "!write", "!restart", "!vote", "!issue"];
    check::<Observed>(
        || Observed { facts: member(0), ..first_machine() },
        &[
            (|_| {}, &[], &unchanged),
            (|it| it.facts.server.service = Service::Stale, &[], &unchanged),
            (|it| it.request.https = true, &[], &["Usage", "update --https"]),
            (|it| it.facts.node = Service::Stale, &[], &unchanged),
            (|it| it.facts.server.disk = Disk::Empty, &[], &["node already belongs"]),
            (|it| it.request.servers = "a=x b=y c=w".parse().unwrap(), &[], &["machine already belongs"]),
            (|it| it.request.storage.location = Some(Location::default()), PREPARED, &["is a member"]),
            (
                |it| {
                    it.request.storage.location =
                        Some(Location { url: "/a".to_owned(), ..Location::default() })
                },
                &[],
                &["Usage", "other archive settings"],
            ),
            (
                |it| {
                    it.facts.server.disk = Disk::Initialized;
                    it.request.servers = "a=x b=y c=w".parse().unwrap();
                },
                &[],
                &["write c.join", "restart taskd-zookeeper", "restart taskd-node", "!vote"],
            ),
        ],
    );
}

#[test]
fn a_migration_blocks_the_node_before_it_moves_the_data() {
    let complete = [
        "quorum\nobserve\ncheck that ZooKeeper contains no cluster",
        "running tasks\nobserve\ncheck that no task needs a large value",
        "migration.conf\nstop taskd-node\nsave a snapshot\nrestore the snapshot",
        "move the old data",
        "taskd.toml\nremove",
        "start taskd-node",
        "resume the cluster",
    ];
    check::<Observed>(
        || Observed { facts: Facts { has_keeper_data: true, ..empty("a") }, ..first_machine() },
        &[
            (|_| {}, &[], &complete),
            (|it| it.migration.live_values = Some(failure("stopped")), &[], &complete),
            (|it| it.migration.live_values = Some(Ok(2)), &[], &["would lose 2 large values"]),
            (|it| it.request.storage.abandons_values = true, &[], &["stop taskd-node", "!large value"]),
            (|it| it.facts.config.node.id = "n".parse().unwrap(), &[], &["Usage", "list it as n=x"]),
            (|it| it.migration.mounts = vec![("keeper".into(), "/k".into())], &[], &["/k is a mount point"]),
            (|it| it.migration.is_restored = true, &[], &["remains from an earlier migration"]),
            (|it| it.facts.is_node_blocked = true, &[], &["stop taskd-node\nsave", "!pause"]),
            (
                |it| {
                    it.facts = Facts { is_node_blocked: true, ..member(0) };
                    it.migration.is_restored = true;
                },
                &[],
                &["stop taskd-node", "move the old data", "resume the cluster", "!snapshot"],
            ),
        ],
    );
}

#[test]
fn the_join_files_pass_on_https() {
    for (https, expected) in [(false, None), (true, Some(10_680))] {
        let mut observed = first_machine();
        observed.request.https = https;
        let steps = observed.plan(&Progress::default()).unwrap().steps;
        let ports = steps.into_iter().flat_map(|step| step.actions).filter_map(|action| match action {
            Action::WriteJoinFile { file, .. } => Some(file.https_port),
            Action::StoreSettings(settings) => Some(settings.https_port()),
            _ => None,
        });
        assert_eq!(Vec::from_iter(ports), [expected; 3]);
    }
}
