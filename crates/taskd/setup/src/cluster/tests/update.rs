use super::*;
use crate::cluster::update::Observed;

fn healthy() -> Observed {
    Observed { https: false, facts: member(0), survey: survey(LIST, ["xyz"; 3]), address: Ok(()) }
}

#[test]
fn only_outdated_services_restart() {
    check::<Observed>(
        healthy,
        &[
            (|_| {}, &[], &["is a member", "!write", "!restart"]),
            (
                |it| it.facts.node = Service::Stale,
                &[],
                &["observe\nrestart taskd-node", "!restart taskd-zoo"],
            ),
            (
                |it| it.survey = survey("a=x b=y d=w", ["xyz", "xyz", "xyw"]),
                &[],
                &["servers", "zoo.cfg", "observe\nrestart taskd-zookeeper", "observe\nrestart taskd-node"],
            ),
            (
                |it| it.survey = survey("a=x b=y d=w", ["xyz", "xyz", "off"]),
                &[],
                &["let that machine join first"],
            ),
            (|it| it.survey = survey("d=x b=y c=z", ["xyz"; 3]), &[], &["Usage", "must keep its position"]),
            (|it| it.https = true, &[], &["taskd.toml", "restart taskd-node", "!restart taskd-zoo"]),
            (
                |it| it.facts.server.environment = Some("JAVA_OPTS=\"-Xmx1024m\"".to_owned()),
                &[],
                &["in a file\nwrite /etc/taskd-zookeeper/environment\nobserve\nrestart taskd-zookeeper"],
            ),
            (|it| it.facts.is_node_blocked = true, &[], &["has not finished joining"]),
            (
                |it| {
                    it.survey = survey("a=w b=y c=z", ["off", "xyz", "xyz"]);
                    it.address = failure("not local");
                },
                &[],
                &["Failed(\"not local"],
            ),
        ],
    );
}

#[test]
fn a_restart_never_breaks_a_quorum() {
    let stale = || {
        let mut observed = healthy();
        observed.facts.server.service = Service::Stale;
        observed
    };
    let written = &[Stage::Configuration];
    check::<Observed>(
        stale,
        &[
            (|_| {}, written, &["begin\nrestart taskd-zookeeper"]),
            (
                |it| it.survey = survey(LIST, ["xyz", "xyz", "off"]),
                written,
                &["begin\nwait, because 2 other"],
            ),
            (|it| it.survey = survey(LIST, ["looking", "off", "off"]), written, &["begin\nrestart"]),
        ],
    );
}
