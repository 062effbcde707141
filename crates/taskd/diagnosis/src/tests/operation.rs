//! Situations of a cluster that has a leader: operator settings, clocks, stalled work and upgrades.

use proto::finding::Advice;

use super::*;

/// Passes the description and the input of each situation to `row`.
pub(super) fn situations(mut row: impl FnMut(&str, &StatusInput)) {
    row("all is well", &healthy());
    row("all is well, asked at the leader", &seen_by_leader());
    let mut input = healthy();
    input.vips.notes = vec!["DRY RUN on n1 and n2: no address is put on an interface there".to_owned()];
    row("all is well, but virtual IPs are nowhere", &input);
    input.vips.findings = vec![VipProblem {
        message: "service iscsi: BLOCKED: n1 does not put its addresses, since 52:54:00:12:34:56 answers for 172.0.20.241 on eth1"
            .to_owned(),
        hint: Some("find the machine with 52:54:00:12:34:56 and take the address off it".to_owned()),
        command: None,
    }];
    row("a service is blocked", &input);

    let said =
        |by: &str, reason: &str| Annotation { by: Some(by.into()), reason: Some(reason.into()), at_ms: 0 };
    let mut input = healthy();
    input.drained =
        BTreeMap::from([(node("n3"), Drain { said: said("ada", "new disks"), deadline_ms: None })]);
    row("a node is drained", &input);
    input.paused = Some(said("bob", "the storage moves"));
    row("the cluster is paused, too", &input);
    silent(&mut input.members[2]);
    row("the same, and a node does not answer", &input);
    let mut input = healthy();
    input.members.remove(2);
    let since_ms = input.wall_ms - 12_000;
    input.absent =
        vec![AbsentNode { node: node("n3"), address: "10.0.0.3:10601".to_owned(), since_ms, stopped: false }];
    row("a node is missing", &input);
    input.unit = None;
    row("a node is missing that systemd does not start", &input);

    let mut input = healthy();
    input.members[1].clock_off_ms = Some(3_600_000);
    row("a clock is an hour ahead", &input);
    input.members[0].clock_off_ms = Some(-12_000);
    row("another one is behind", &input);
    input.members.iter_mut().for_each(|member| member.clock_off_ms = Some(-3_600_000));
    row("ZooKeeper's clock is an hour ahead", &input);
    let mut input = healthy();
    input.service.has_clock_majority = true;
    input.service.clock_off_ms = Some(600_000);
    input.members[1].clock_off_ms = Some(600_000);
    row("a node and ZooKeeper's leader are ahead of the majority", &input);
    let mut input = healthy();
    let first = "nightly".parse().unwrap();
    input.schedules_ahead = Some(SchedulesAhead { first, count: 3, until_ms: 1_797_829_200_000 });
    row("a clock was an hour ahead", &input);

    let mut input = healthy();
    let cause =
        |problem: &str| proto::finding::finding(problem.to_owned(), Some("undrain n3".to_owned()), None);
    let work = input.stalled_work.insert(Default::default());
    (work.tasks, work.first_task) = (1, Some(cause("task 7: n3 is drained")));
    row("no node can run a task", &input);
    let work = input.stalled_work.insert(Default::default());
    (work.schedules, work.first_schedules) =
        (3, [("backup".parse().unwrap(), cause("n3 is drained"))].into());
    row("the runs of schedules do not start", &input);

    let mut input = healthy();
    input.exposed = Some(Advice::new(
        "every client of ZooKeeper can use the cluster's data, because n3 has no credentials for it",
        "set coordination.auth_file on n3 as on n1, and restart taskd there",
    ));
    row("a node was forgotten when the others got credentials", &input);

    let mut input = healthy();
    input.level = 1;
    (input.members[2].version, input.members[2].level) = ("0.1.0".to_owned(), None);
    row("an upgrade, node by node", &input);
    (input.members[2].version, input.members[2].level) = ("0.2.0".to_owned(), Some(2));
    row("every node is upgraded", &input);
}
