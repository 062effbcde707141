//! A sweep of stop points: a node is stopped at each poll of each of its components, in each scenario. Every run must stop within
//! the bound and in the right order, release each resource exactly once, and leave no session, ephemeral node, process, task,
//! partial file or lock.
//!
//! - `TASKD_SWEEP_FULL=1` tests every poll. The default is all early polls and a random sample of the rest.
//! - `TASKD_TEST_SEED` reproduces a sample.

mod history;
mod ladder;
mod process;
mod run;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use self::run::{Life, Scene, Seen, live};

const SEED: &str = "TASKD_TEST_SEED";

/// Number of nodes that run concurrently. More would starve each other, and miss their shutdown deadlines.
const AT_A_TIME: usize = 12;

const COMPONENTS: [&str; 7] = ["vip", "failsafe", "runner", "quorum", "dispatcher", "supervisor", "listener"];

fn full() -> bool {
    std::env::var("TASKD_SWEEP_FULL").as_deref() == Ok("1")
}

/// Returns the random source for sampling polls, and prints its seed.
fn draw(what: &str) -> StdRng {
    let seed: u64 = std::env::var(SEED).ok().map_or_else(rand::random, |seed| seed.parse().unwrap());
    eprintln!("{what}: polls drawn with {SEED}={seed}");
    StdRng::seed_from_u64(seed)
}

/// Executes all runs, several at a time.
fn live_all(lives: Vec<Life>) -> Vec<(Life, Seen)> {
    let nodes_per_run = if lives.iter().any(|life| life.scene == Scene::Handover) { 2 } else { 1 };
    let (queue, seen) = (Mutex::new(lives), Mutex::new(Vec::new()));
    let failed = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..AT_A_TIME / nodes_per_run {
            scope.spawn(|| {
                let next = || queue.lock().unwrap().pop().filter(|_| !failed.load(Ordering::SeqCst));
                while let Some(life) = next() {
                    let lived = std::panic::catch_unwind(|| live(life));
                    match lived {
                        Ok(lived) => seen.lock().unwrap().push((life, lived)),
                        Err(_) => {
                            eprintln!("this failed: {life}");
                            failed.store(true, Ordering::SeqCst);
                        }
                    }
                }
            });
        }
    });
    assert!(!failed.load(Ordering::SeqCst), "see above");
    seen.into_inner().unwrap()
}

/// Sweeps a scenario: the first `dense` polls of its specific part, and `sampled` of the others.
fn sweep(scene: Scene, components: &[&'static str], dense: u64, sampled: u64) {
    let mut rng = draw(&format!("{scene:?}"));
    let begun = Instant::now();
    let undisturbed = components.iter().map(|component| Life { scene, component, poll: None }).collect();
    let mut lives = Vec::new();
    for (life, seen) in live_all(undisturbed) {
        // All scenarios start alike, so only the basic ones are swept from the first poll. Poll counts vary slightly between
        // runs.
        let from = if matches!(scene, Scene::Work | Scene::Embedded) {
            1
        } else {
            seen.began.saturating_sub(4).max(1)
        };
        let over = seen.over + seen.over / 8 + 2;
        let all: Vec<u64> = if full() || over <= from + dense + sampled {
            (from..=over).collect()
        } else {
            let rest = (0..sampled).map(|_| rng.random_range(from + dense..=over));
            (from..from + dense).chain(rest).collect()
        };
        eprintln!("{scene:?}: {}: {} of the polls {from}..={over}", life.component, all.len());
        lives.extend(all.into_iter().map(|poll| Life { poll: Some(poll), ..life }));
    }
    let seen = live_all(lives);
    let reached = seen.iter().filter(|(_, seen)| seen.reached).count();
    let longest = seen.iter().map(|(_, seen)| seen.took).max().unwrap_or_default();
    eprintln!(
        "{scene:?}: {} combinations, {reached} of them stopped before the end; the longest stop took {longest:?}; {:?}",
        seen.len(),
        begun.elapsed()
    );
    // On a busy machine, the reference run can have more polls than the others.
    assert!(reached * 5 > seen.len(), "{scene:?}: only {reached} of {} were stopped in time", seen.len());
    assert!(longest < Duration::from_secs(5));
}

#[test]
#[ignore = "long: CPU-intensive"]
fn while_it_boots_joins_claims_and_works() {
    sweep(Scene::Work, &COMPONENTS, 16, 8);
}

#[test]
#[ignore = "long: CPU-intensive"]
fn while_a_task_ignores_sigterm() {
    sweep(Scene::Stubborn, &COMPONENTS, 3, 5);
}

#[test]
#[ignore = "long: CPU-intensive"]
fn while_it_hands_over() {
    sweep(Scene::Handover, &COMPONENTS, 3, 5);
}

#[test]
#[ignore = "long: CPU-intensive"]
fn while_its_session_expires() {
    sweep(Scene::Expiry, &COMPONENTS, 3, 5);
}

#[test]
#[ignore = "long: CPU-intensive"]
fn while_zookeeper_is_silent() {
    sweep(Scene::Silence, &COMPONENTS, 2, 3);
}

#[test]
#[ignore = "long: CPU-intensive"]
fn with_its_own_coordination_service() {
    sweep(Scene::Embedded, &["embedded keeper", "runner", "quorum", "dispatcher", "supervisor"], 4, 4);
}
