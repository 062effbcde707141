//! Situations in which members, their connections or the task log have a problem.

use super::*;

/// Passes the description and the input of each situation to `row`.
pub(super) fn situations(mut row: impl FnMut(&str, &StatusInput)) {
    let mut input = healthy();
    silent(&mut input.members[2]);
    input.members[2].heard_ms = Some(12_300);
    row("a member is unreachable", &input);
    input.vips.holders = [("n1", "nfs"), ("n3", "iscsi"), ("n3", "management")]
        .map(|(holder, service)| (node(holder), service.to_owned()))
        .into();
    row("a member that holds services is unreachable", &input);
    input.members.remove(2);
    input.fences = vec![FenceStatus { node: node("n3"), attempts: 3, run_again: 2, over_in_ms: 21_400 }];
    row("attempts wait for their fence", &input);
    input.fences[0] = FenceStatus { node: node("n3"), attempts: 1, run_again: 0, over_in_ms: 500 };
    row("an attempt waits for its fence, to be given up", &input);
    let mut input = healthy();
    input.members[2].fault = Some(NodeFault {
        words: "cannot write below /var/lib/taskd/runner: No space left on device (os error 28)".to_owned(),
        remedy: "free space there: df -h /var/lib/taskd/runner".to_owned(),
        since_ms: input.wall_ms - 125_000,
    });
    row("a member has a full disk", &input);
    silent(&mut input.members[2]);
    row("a member had a full disk and is unreachable", &input);
    let mut input = healthy();
    input.members[2].audit_trouble = Some(
        "failed to write to /var/lib/taskd/audit/orders-00000001.jsonl: No space left on device (os error 28); \
         3 entries were lost since 2027-01-15T08:00:00Z"
            .to_owned(),
    );
    row("a member does not write its audit log", &input);
    let mut input = healthy();
    input.members[0].access = Some("0011aabbccdd".to_owned());
    input.members[1].access = Some("0011aabbccdd".to_owned());
    row("a member lets everybody in, the others do not", &input);
    input.members[2].level = Some(1);
    row("a member of the first release lets everybody in", &input);
    input.members[2].access = Some("private".to_owned());
    row("the access rules differ", &input);
    let mut input = healthy();
    let step = |input: &mut StatusInput, steps: [Option<&str>; 3]| {
        for (member, step) in input.members.iter_mut().zip(steps) {
            let step = step.map(str::to_owned);
            member.encryption = Some(EncryptionStatus { step, ..EncryptionStatus::default() });
        }
    };
    step(&mut input, [Some("accept"), Some("accept"), None]);
    row("a member has no certificate", &input);
    step(&mut input, [Some("accept"); 3]);
    row("every member accepts encrypted connections", &input);
    step(&mut input, [Some("dial"), Some("accept"), Some("dial")]);
    row("a member does not open encrypted connections yet", &input);
    step(&mut input, [Some("dial"); 3]);
    let reason = "its certificate is not accepted here: it is of another CA".to_owned();
    input.members[0].encryption.as_mut().unwrap().unencrypted =
        [("former.example.org:10601".to_owned(), reason.clone())].into();
    row("every member opens encrypted connections", &input);
    input.members[0].encryption.as_mut().unwrap().unencrypted =
        [(input.members[2].address.clone(), reason.clone())].into();
    row("a member has the certificate of another CA", &input);
    step(&mut input, [Some("require"); 3]);
    row("everything is encrypted", &input);
    let mut expired = input.clone();
    for (member, at) in expired.members.iter_mut().zip([-1, 3 * 24 * 3_600_000, 15 * 24 * 3_600_000]) {
        member.encryption.as_mut().unwrap().expires_ms = Some(expired.wall_ms.saturating_add_signed(at));
    }
    row("certificates expire", &expired);
    silent(&mut input.members[2]);
    input.rejections = [(input.members[2].address.clone(), reason)].into();
    row("a member that requires encryption has the certificate of another CA", &input);
    let denied = |input: &StatusInput, index: usize| Excluded {
        node: input.members[index].node.clone(),
        address: input.members[index].address.clone(),
        is_own: input.members[index].node == input.node,
        problem: "is excluded from leadership and tasks because the others deny its certificate".to_owned(),
        hint: "block its access to ZooKeeper".to_owned(),
    };
    input.excluded = vec![denied(&input, 2)];
    row("a member is denied", &input);
    let mut input = healthy();
    input.excluded = vec![denied(&input, 1)];
    row("this node is denied, and reaches the leader", &input);
    input.serving = None;
    silent(&mut input.members[0]);
    row("this node is denied, and the leader rejects it", &input);
    let mut input = healthy();
    let mut twin = member("n3", 4);
    twin.note = Some(MemberNote::DuplicateId.as_str().to_owned());
    input.members[2].note = Some(MemberNote::DuplicateId.as_str().to_owned());
    input.members.push(twin);
    row("two members share an id", &input);
    let failure = |error: &str| {
        let mut failure = proto::status::ProbeFailure::default();
        (failure.for_ms, failure.error) = (7_000, error.to_owned());
        failure
    };
    let mut input = StatusInput { log: None, ..healthy() };
    row("the dispatcher has not been measured", &input);
    input.stalls.requests_ms = Some(12_000);
    row("requests are stalled", &input);
    let mut input = healthy();
    input.stalls.components = [(node("n3"), [("archive".to_owned(), 14_000)].into())].into();
    row("a component is stalled", &input);
    input.stalls.components = [(node("n3"), [(crate::STARVED_COMPONENT.to_owned(), 14_000)].into())].into();
    row("a node is starved", &input);
    let mut input = healthy();
    input.stalls.commit_ms = Some(6_000);
    row("commits are stalled", &input);
    input.stalls.coordination = Some(failure("no answer within 2s"));
    row("large packets to ZooKeeper are dropped", &input);
    let mut input = healthy();
    input.stalls.members = [(node("n3"), failure("10.0.0.3:10601 did not answer within 4s"))].into();
    row("only the leader cannot reach a member", &input);
    silent(&mut input.members[2]);
    row("nobody reaches a member", &input);
    input.members[2].heard_ms = Some(700);
    row("a member that sends heartbeats does not respond", &input);
    let mut input = healthy();
    input.fences = vec![FenceStatus { node: node("n3"), attempts: 1, run_again: 1, over_in_ms: 9_000 }];
    row("a member that responds sends no heartbeats", &input);
    let mut input = healthy();
    input.serving = None;
    silent(&mut input.members[0]);
    input.leader.as_mut().unwrap().misses_members = true;
    row("the leader reaches ZooKeeper and not this node", &input);
    let mut input = healthy();
    input.log = Some(LogStatus {
        bytes: 99 << 20,
        live_bytes: 87 << 20,
        budget_bytes: 100 << 20,
        segments: 9,
        limit: None,
        key_bytes: Some(1 << 20),
    });
    row("the log is nearly full", &input);
    let mut keys = healthy();
    keys.log = input.log.map(|log| LogStatus { key_bytes: Some(80 << 20), ..log });
    row("idempotency keys fill the log", &keys);
    for (limit, what) in [
        (LogLimit::Quota, "the log has nearly filled a quota"),
        (LogLimit::QuotaNodes, "a quota leaves the log no more nodes"),
        (LogLimit::QuotaExceeded, "a quota refuses every write"),
        (LogLimit::RequestBytes, "a segment is above jute.maxbuffer"),
    ] {
        input.log = input.log.map(|log| LogStatus { limit: Some(limit), ..log });
        row(what, &input);
    }
    for (limit, embedded, what) in [
        (LogLimit::Quota, false, "the log has nearly filled the disk of a keeper"),
        (LogLimit::QuotaNodes, true, "the volume of an embedded keeper is nearly full"),
    ] {
        input.service.kind = Some(CoordinationKind::Keeper);
        input.service.embedded = embedded;
        input.log = input.log.map(|log| LogStatus { limit: Some(limit), ..log });
        row(what, &input);
    }
    let mut input = healthy();
    (input.timing.session, input.timing.session_requested) = (s(10.0), s(4.0));
    input.flapping = vec![Flapping { node: node("n3"), again: 4, span: s(290.0) }];
    input.line[2].held_down = Some(s(12.3));
    input.line[2].failed = Some((1, "it did not come to serve by its deadline".to_owned()));
    row("worth knowing: another timeout, a node that comes and goes, a failed term", &input);
}
