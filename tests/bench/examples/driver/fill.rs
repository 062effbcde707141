//! `fill ADDRESSES TASKS` for `cargo xtask bench recovery`: pauses the cluster, submits so many tasks, which wait, and prints
//! how many a second were accepted.

use std::time::Instant;

use anyhow::{Context, Result};
use proto::operate::{Annotation, OperateOrder};
use proto::task::TaskSpec;

use crate::common;

pub(crate) async fn run(addresses: &str, tasks: usize) -> Result<()> {
    let begun = Instant::now();
    let pause = OperateOrder::Pause { said: Annotation::default() };
    common::connect(addresses).await?.operate(pause).await.context("the cluster was not paused")?;
    common::submit_many(addresses, tasks, &TaskSpec::new("noop", vec![])).await?;
    println!("{{\"accepted_per_s\":{:.1}}}", tasks as f64 / begun.elapsed().as_secs_f64());
    Ok(())
}
