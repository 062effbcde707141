//! Each task costs the log few records, bytes and commits: counted for some tasks and for ten times as many.

use proto::task::TaskSpec;

use super::Cluster;
use crate::testing::{LeaderCore, capacity, sized};

const NODES: u64 = 3;
const SLOTS: u64 = 64;
/// Tasks in one submission.
const BATCH: u64 = 500;

/// Counts of what the engine has written to the log.
#[derive(Debug, Default)]
struct Written {
    commits: u64,
    records: u64,
    bytes: usize,
}

impl Written {
    /// Completes a turn of the owner loop, which writes all changes in one commit.
    fn turn(&mut self, cluster: &mut Cluster) {
        while cluster.core.dispatch(cluster.now()) {}
        let changes = cluster.core.finish_turn();
        self.commits += u64::from(!changes.is_empty());
        self.records += changes.len() as u64;
        self.bytes +=
            changes.iter().filter_map(|change| change.body.as_ref()).map(|body| body.len()).sum::<usize>();
    }
}

/// Submits tasks while others run, and finishes all running attempts in each turn.
fn written(tasks: u64) -> Written {
    let mut cluster = Cluster::new((0..NODES).map(|_| capacity(SLOTS as u32, &["noop"], &[])));
    // A realistic timestamp, which has the usual encoded size.
    cluster.ms = 1_800_000_000_000;
    cluster.members();
    (0..cluster.nodes.len()).for_each(|node| cluster.beat(node));
    Written::default().turn(&mut cluster);
    let mut written = Written::default();
    while cluster.submitted < tasks || cluster.core.engine.attempts().len() > 0 {
        let running: Vec<_> = cluster.core.engine.attempts().iter().map(|(attempt, _)| attempt).collect();
        running.into_iter().for_each(|attempt| cluster.end(attempt));
        let more = BATCH.min(tasks - cluster.submitted);
        (0..more).for_each(|_| cluster.submit(TaskSpec::new("noop", vec![])));
        written.turn(&mut cluster);
    }
    assert_eq!(cluster.core.db().open_len(), 0);
    written
}

#[test]
fn a_task_is_three_records_and_an_end_shares_its_commit_with_the_next_start() {
    println!("{:>7} {:>17} {:>15} {:>18}", "tasks", "records per task", "bytes per task", "tasks per commit");
    for tasks in sized([500, 5_000], [1_000, 10_000]) {
        let Written { commits, records, bytes } = written(tasks);
        let each = |count: f64| count / tasks as f64;
        let (records, bytes) = (each(records as f64), each(bytes as f64));
        println!("{tasks:>7} {records:>17.2} {bytes:>15.1} {:>18.1}", tasks as f64 / commits as f64);
        // One record each for the submission, the assignment and the outcome. The first tasks are assigned immediately.
        assert!(records <= 3.0, "{records} records for each of {tasks} tasks");
        assert!(bytes <= 560.0, "{bytes} bytes for each of {tasks} tasks");
        // Every turn fills all slots, and one more commit records the last outcomes.
        assert!(commits <= tasks.div_ceil(NODES * SLOTS) + 1, "{commits} commits for {tasks} tasks");
    }
}
