//! Task IDs that equal the storage key of a setting.

use proto::api::{Submission, Submitted};
use proto::operate::{Annotation, OperateOrder, Quota};
use proto::{NodeId, TaskId};
use task_engine::testing::workers::{KIND, Leader, task};
use task_store::{node_key, quota_key};

use crate::core::Core;

#[test]
fn a_setting_and_a_task_never_share_a_storage_key() {
    let node: NodeId = "n9".parse().unwrap();
    let set_quota = |quota| OperateOrder::SetQuota { kind: KIND.to_owned(), quota };
    let said = Annotation::default();
    let cases = [
        (node_key(&node), OperateOrder::Drain { node, deadline_in_ms: None, absent: true, said }),
        (quota_key(KIND), set_quota(Quota { running: Some(1), ..Quota::default() })),
        (quota_key(KIND), set_quota(Quota { running: Some(0), ..Quota::default() })),
    ];
    for (key, order) in cases {
        let id = TaskId::from_u128(key);
        let submit = |leader: &mut Leader<Core>| {
            let tasks = vec![(Submission { id, spec: task(&[]) }, None)];
            leader.core.engine.submit(leader.now(), tasks, &mut 1_000_000).remove(0)
        };
        let mut leader = Leader::new();
        assert!(matches!(submit(&mut leader), Submitted::Accepted { .. }));
        let error = leader.core.engine.operate(leader.now(), order.clone()).unwrap_err();
        assert!(error.message.contains(&id.to_string()), "{error:?}");

        let mut leader = Leader::<Core>::new();
        leader.core.engine.operate(leader.now(), order).unwrap();
        assert!(matches!(submit(&mut leader), Submitted::Refused(_)));
    }
}
