//! Injects faults into running handlers, services and leader services, and checks that none overlap.
//!
//! An exit ends all code of a process, and would hide a missing check. Each test that expects an exit
//! therefore blocks only one type of code. In all other tests, the victim must survive unless it is killed.

mod cluster;
mod scenario;

use anyhow::Result;
use rust_faults::Behavior::{BlocksFuture, BlocksThread, Panics, RunsSubprocess};
use rust_faults::{SERVICE_KIND, Work};
use taskd::worker::Kind;

use crate::scenario::Code::{Handler, Service, WhileLeader};
use crate::scenario::{Scenario, Unreachable, Victim};

#[tokio::test]
async fn stop_of_a_node_ends_code_that_yields() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[]).await?;
    scenario.stop().await?;
    scenario.expect_takeover().await;
    scenario.finish().await
}

#[tokio::test]
async fn stop_of_a_worker_ends_code_that_yields() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Worker, &[]).await?;
    scenario.stop().await?;
    scenario.expect_takeover().await;
    scenario.finish().await
}

#[tokio::test]
async fn stopped_node_exits_for_a_blocked_handler() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[(Handler, BlocksFuture)]).await?;
    scenario.stop().await?;
    scenario.expect_takeover().await;
    scenario.expect_exit(Work::NAME).await?;
    scenario.finish().await
}

#[tokio::test]
async fn stopped_node_exits_for_a_blocked_service() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[(Service, BlocksThread)]).await?;
    scenario.stop().await?;
    scenario.expect_takeover().await;
    scenario.expect_exit(SERVICE_KIND).await?;
    scenario.finish().await
}

#[tokio::test]
async fn stopping_node_exits_for_a_blocked_leader_service() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[(WhileLeader, BlocksThread)]).await?;
    scenario.request_stop()?;
    scenario.expect_takeover().await;
    scenario.expect_exit("leader service").await?;
    scenario.finish().await
}

#[tokio::test]
async fn stopped_worker_exits_for_a_blocked_handler() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Worker, &[(Handler, BlocksThread)]).await?;
    scenario.stop().await?;
    scenario.expect_takeover().await;
    scenario.expect_exit(Work::NAME).await?;
    scenario.finish().await
}

#[tokio::test]
async fn killed_leader_is_replaced() -> Result<()> {
    let blocked = [(Handler, BlocksThread), (Handler, RunsSubprocess), (Service, BlocksFuture)];
    let mut scenario = Scenario::start(Victim::Leader, &blocked).await?;
    scenario.kill()?;
    scenario.expect_takeover().await;
    scenario.finish().await
}

#[tokio::test]
async fn killed_worker_is_replaced() -> Result<()> {
    let blocked = [(Handler, BlocksFuture), (Handler, RunsSubprocess)];
    let mut scenario = Scenario::start(Victim::Worker, &blocked).await?;
    scenario.kill()?;
    scenario.expect_takeover().await;
    scenario.finish().await
}

#[tokio::test]
async fn panics_in_a_node_wait_for_their_threads() -> Result<()> {
    let blocked = [(Handler, Panics), (Service, Panics), (WhileLeader, Panics)];
    let scenario = Scenario::start(Victim::Leader, &blocked).await?;
    scenario.panic().await?;
    scenario.release_and_expect_retries().await?;
    scenario.finish().await
}

#[tokio::test]
async fn handovers_move_only_the_leader_service() -> Result<()> {
    let blocked = [(Handler, BlocksFuture), (Service, BlocksFuture)];
    let scenario = Scenario::start(Victim::Leader, &blocked).await?;
    scenario.hand_over("n2").await?;
    scenario.hand_over("n3").await?;
    scenario.expect_attempts_to_continue().await;
    scenario.finish().await
}

#[tokio::test]
async fn handover_terminates_a_blocked_leader_service() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[(WhileLeader, BlocksFuture)]).await?;
    scenario.hand_over("n2").await?;
    scenario.expect_takeover().await;
    scenario.expect_exit("leader service").await?;
    scenario.finish().await
}

#[tokio::test]
async fn leader_without_coordination_exits_for_a_thread_after_a_panic() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[(WhileLeader, Panics)]).await?;
    scenario.panic().await?;
    scenario.partition(Unreachable::Coordination);
    scenario.expect_takeover().await;
    scenario.expect_exit("leader service").await?;
    scenario.finish().await
}

#[tokio::test]
async fn leader_without_coordination_stops_its_service() -> Result<()> {
    let scenario = Scenario::start(Victim::Leader, &[]).await?;
    scenario.partition(Unreachable::Coordination);
    scenario.expect_new_leader().await;
    scenario.finish().await
}

#[tokio::test]
async fn isolated_leader_ends_code_that_yields() -> Result<()> {
    let scenario = Scenario::start(Victim::Leader, &[]).await?;
    scenario.partition(Unreachable::All);
    scenario.expect_takeover().await;
    scenario.finish().await
}

#[tokio::test]
async fn isolated_leader_exits_for_a_blocked_handler() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Leader, &[(Handler, BlocksThread)]).await?;
    scenario.partition(Unreachable::All);
    scenario.expect_takeover().await;
    scenario.expect_exit(Work::NAME).await?;
    scenario.finish().await
}

#[tokio::test]
async fn partitioned_follower_exits_for_a_thread_after_a_panic() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Follower, &[(Service, Panics)]).await?;
    scenario.panic().await?;
    scenario.partition(Unreachable::Peers);
    scenario.expect_takeover().await;
    scenario.expect_exit(SERVICE_KIND).await?;
    scenario.finish().await
}

#[tokio::test]
async fn partitioned_worker_ends_code_that_yields() -> Result<()> {
    let scenario = Scenario::start(Victim::Worker, &[(Handler, RunsSubprocess)]).await?;
    scenario.partition(Unreachable::Peers);
    scenario.expect_takeover().await;
    scenario.finish().await
}

#[tokio::test]
async fn partitioned_worker_exits_for_a_thread_after_a_panic() -> Result<()> {
    let mut scenario = Scenario::start(Victim::Worker, &[(Handler, Panics)]).await?;
    scenario.panic().await?;
    scenario.partition(Unreachable::Peers);
    scenario.expect_takeover().await;
    scenario.expect_exit(Work::NAME).await?;
    scenario.finish().await
}

#[tokio::test]
async fn control_node_that_only_logs_causes_overlaps() -> Result<()> {
    let blocked = [(Handler, BlocksFuture), (Service, BlocksThread), (WhileLeader, BlocksThread)];
    let mut scenario = Scenario::start_control(Victim::Leader, &blocked).await?;
    scenario.stop().await?;
    scenario.expect_takeover().await;
    scenario.finish_control().await
}

#[tokio::test]
async fn control_worker_that_only_logs_causes_overlaps() -> Result<()> {
    let scenario = Scenario::start_control(Victim::Worker, &[(Handler, BlocksFuture)]).await?;
    scenario.partition(Unreachable::Peers);
    scenario.expect_takeover().await;
    scenario.finish_control().await
}
