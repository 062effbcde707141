//! Retention of the tasks that hooks and clients' requests need.

use std::time::Duration;

use proto::task::TaskState::{Failed, Succeeded};
use task_engine::testing::retention::{self, id, ten};
use task_store::{Retention, WAITER, hook_key, hook_task};

use crate::core::Core;

type Cluster = retention::Cluster<Core>;

#[test]
fn a_failure_and_its_hook_are_retained_for_each_other() {
    for failed_count in [0, 10] {
        let mut cluster = Cluster::new(3, Retention { failed_count, count: 0, ..ten() });
        cluster.core.engine.internals().settings.on_failure.command = Some("true".to_owned());
        cluster.core.engine.internals().db.set_hook_for_all(true);
        cluster.run(1, Failed);
        cluster.flood(100);
        let hook = hook_task(&hook_key(cluster.core.db().get(id(1)).expect("its hook has yet to run")));
        cluster.finish(hook, Succeeded);
        cluster.flood(100);
        let retained = [id(1), hook].map(|id| cluster.core.db().get(id).is_some());
        assert_eq!(retained, [failed_count > 0; 2]);
    }
}

#[test]
fn a_client_holds_its_task_also_over_a_leader_change_and_then_gets_the_final_state() {
    let mut cluster = Cluster::new(3, ten());
    cluster.run(1, Succeeded);
    cluster.run(2, Succeeded);
    cluster.core.engine.internals().db.hold(id(1), WAITER);
    cluster.flood(100);
    assert_eq!((cluster.shown(1), cluster.shown(2)), (Some(Succeeded), None));
    cluster.fail_over(true);
    cluster.flood(100);
    let now = cluster.now;
    let located = cluster.core.locate(now, &live_output::Tracker::new(now.at), &id(1).to_string(), 0);
    assert!(located.is_err(), "it has no attempt, but the read holds it");
    cluster.pass(2 * WAITER);
    assert_eq!(cluster.shown(1), Some(Succeeded));
    cluster.pass(Duration::from_secs(300));
    let views = cluster.core.db().views(&[(id(1), 0), (id(3), 0)]);
    let views: Vec<_> = views.iter().map(|view| (view.id, view.state, view.is_purged())).collect();
    assert_eq!(views, [(id(1), Succeeded, true)]);
}
