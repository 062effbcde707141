use super::*;
use crate::cluster::invite::{Member, Observed, Request};

fn members(nodes: &[(&str, &str)]) -> Result<Vec<Member>, Error> {
    let member = |(node, host): &(&str, &str)| Member {
        node: node.parse().unwrap(),
        address: format!("{host}:10601"),
    };
    Ok(nodes.iter().map(member).collect())
}

#[test]
fn a_machine_is_removed_only_if_it_is_off_and_the_others_have_a_quorum() {
    let replacement = || Observed {
        request: Request { machine: "d=w".parse().unwrap(), replaces: "c".parse().ok() },
        facts: member(0),
        ca: Ok(()),
        is_old_known: false,
        is_old_server_running: false,
        members: members(&[("a", "x"), ("b", "y")]),
        survey: Some(survey("a=x b=y d=w", ["xyz", "xyz", "off"])),
    };
    check::<Observed>(
        replacement,
        &[
            (
                |_| {},
                &[],
                &["begin\nissue", "remove it from the cluster\nobserve", "write d.join", "!servers"],
            ),
            (|it| it.request.replaces = None, &[], &["write d.join", "!remove", "!replaced"]),
            (
                |it| it.request.machine = "d=z".parse().unwrap(),
                &[],
                &["write /etc/taskd/servers\nwrite d.join"],
            ),
            (
                |it| it.members = members(&[("c", "z")]),
                &[],
                &["begin\nwait, because the node on c is running"],
            ),
            (|it| it.is_old_server_running = true, &[], &["begin\nwait, because the ZooKeeper server on c"]),
            (|it| it.members = failure("no leader"), &[], &["begin\nwait, because no leader"]),
            (
                |it| it.survey = Some(survey("a=x b=y d=w", ["looking", "off", "off"])),
                &[],
                &["begin\nwait, because 2 other"],
            ),
            (|it| it.members = members(&[("e", "w")]), &[], &["Usage", "already has the node e"]),
            (|it| it.request.replaces = "e".parse().ok(), &[], &["Usage", "no machine named e"]),
            (|it| it.ca = failure("no CA"), &[], &["Failed(\"no CA"]),
            (|it| it.facts = empty("a"), &[], &["this is a single-node cluster"]),
        ],
    );
}
