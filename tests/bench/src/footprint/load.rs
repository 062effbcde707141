//! The loads whose memory is measured. Each batch is processed before the next one is submitted.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::cluster::Node;
use harness::worker::{End, Start, Worker};
use harness::{Interrupt, http};

use crate::cluster::requests::status;

const BATCH: usize = 1_000;
const BATCH_WITHIN: Duration = Duration::from_secs(120);
const WAIT_MS: u32 = 500;
/// The number of steps after which a workflow waits for its signal.
const STEPS: usize = 5;

/// Runs worker tasks with two small arguments.
pub(super) fn tasks(node: &Node, count: u32, interrupt: &Interrupt) -> Result<()> {
    let task = |n| format!(r#"{{"kind":"shop.charge","worker":true,"payload":{{"args":["acme",{n}]}}}}"#);
    process(node, count, task, |_| true, |_| End::Result("null".to_owned()), interrupt)
}

/// Runs workflows until they wait for a signal.
pub(super) fn workflows(node: &Node, count: u32, interrupt: &Interrupt) -> Result<()> {
    let task =
        |n| format!(r#"{{"kind":"shop.order","worker":true,"workflow":true,"payload":{{"args":["{n}"]}}}}"#);
    let is_last = |start: &Start| start.workflow.as_ref().is_some_and(|it| it.steps.len() == STEPS);
    process(node, count, task, is_last, order, interrupt)?;
    // The step that waits for the signal is a blocked task.
    interrupt.poll("the wait of every workflow", BATCH_WITHIN, || {
        Ok((status(node)?["tasks"]["blocked"] == count).then_some(()))
    })
}

/// Submits `count` tasks. Each is complete after the attempt that `is_last` selects.
fn process(
    node: &Node,
    count: u32,
    task: fn(u32) -> String,
    is_last: fn(&Start) -> bool,
    handler: fn(&Start) -> End,
    interrupt: &Interrupt,
) -> Result<()> {
    let mut worker = Worker::new("footprint", &["shop.charge", "shop.order"]);
    for first in (0..count).step_by(BATCH) {
        let tasks: Vec<_> = (first..count).take(BATCH).map(task).collect();
        http::post(node.http(), "/v1/tasks", &format!(r#"{{"tasks":[{}]}}"#, tasks.join(",")))?;
        let submitted = Instant::now();
        let mut complete = 0;
        while complete < tasks.len() || !worker.is_idle() {
            interrupt.check()?;
            ensure!(
                submitted.elapsed() < BATCH_WITHIN,
                "only {complete} tasks from number {first} completed"
            );
            worker.sync(node.http(), WAIT_MS, |start| {
                complete += usize::from(is_last(start));
                handler(start)
            })?;
        }
    }
    Ok(())
}

/// Runs a step or a decision of a workflow with the shape of `order` in `tests/workers/apps/workflows.mjs`.
fn order(start: &Start) -> End {
    let token = &start.attempt.task;
    let Some(workflow) = &start.workflow else { return End::Result(format!("{token:?}")) };
    let step = |name: &str| {
        let payload = format!(r#"{{"args":["12345","{name}","{token}"]}}"#);
        format!(
            r#""name":"{name}","task":{{"kind":"shop.charge","worker":true,"retries":5,"payload":{payload}}}"#
        )
    };
    let seen = workflow.steps.len();
    let (additions, wait): (_, &[_]) = match seen {
        0 => (format!(r#""values":{{"token":"\"{token}\""}},"steps":[{{{}}}]"#, step("charge")), &["charge"]),
        1 => {
            let cleanups = format!(r#"[{{{}}},{{{},"on":"failure"}}]"#, step("close"), step("undo"));
            let steps = format!("[{{{}}},{{{}}}]", step("pack-0"), step("pack-1"));
            (format!(r#""cleanups":{cleanups},"steps":{steps}"#), &["pack-0", "pack-1"])
        }
        3 => (format!(r#""steps":[{{{}}}]"#, step("ship")), &["ship"]),
        4 => (r#""steps":[{"name":"transit","sleep_ms":100}]"#.to_owned(), &["transit"]),
        STEPS => (r#""steps":[{"name":"delivered","signal":true}]"#.to_owned(), &["delivered"]),
        _ => return End::Failure(format!("unexpected decision after {seen} steps")),
    };
    End::Decision(format!(r#"{{"version":1,"seen":{seen},{additions},"wait":{{"all":{wait:?}}}}}"#))
}
