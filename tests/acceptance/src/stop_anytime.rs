//! SIGTERM at random moments of a node's life: it ends within its promise, and says so with its exit code.

use std::net::{Ipv4Addr, TcpListener};
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use harness::client::Submission;
use harness::cluster::{Cluster, Node};
use harness::process::Stopped;
use harness::{Interrupt, free_ports, stats};
use nix::sys::signal::Signal;
use std::os::unix::process::ExitStatusExt;
use tooling::local::ClusterArgs;
use tooling::workspace::{self, Profile, Workspace};

/// Longest that a stop may take, as a node promises.
const STOP_WITHIN: Duration = Duration::from_secs(5);
/// The moments lie within this time of the start; a node is up and leads after about one second.
const MOMENTS_WITHIN_MS: u64 = 3_000;
/// Before this the program may not have got to its signal handlers; then the signal itself ends it.
const HANDLERS_WITHIN: Duration = Duration::from_millis(300);

/// Surroundings of the node that is stopped.
#[derive(Clone, Copy, Debug)]
enum Situation {
    /// The coordination service is there.
    Reachable,
    /// No server listens on its port.
    Refused,
    /// A server accepts connections there and never answers.
    Silent,
    /// The coordination service is there, and a command runs that ignores SIGTERM.
    Working,
    /// The coordination service is a keeper inside the node.
    Embedded,
}

const SITUATIONS: [Situation; 5] =
    [Situation::Reachable, Situation::Refused, Situation::Silent, Situation::Working, Situation::Embedded];

pub(crate) fn run(workspace: &Workspace, args: &ClusterArgs, rounds: u32, seed: u64) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let mut plan = args.plan(Profile::Dev);
    // Another one for the keeper inside: a node stays with the cluster that it has met.
    plan.nodes = 2;
    plan.program = Some(workspace::prebuilt()?.map_or_else(|| workspace.build_plain_taskd(), Ok)?);
    let mut cluster = plan.prepare(workspace, &interrupt)?;
    if workspace::prebuilt()?.is_some() || !workspace::is_built() {
        refuses_planted_faults(&mut cluster.nodes[0])?;
    }
    let refused = format!("127.0.0.1:{}", free_ports(Ipv4Addr::LOCALHOST, 1)?);
    // Connections are accepted by the kernel and answered by nobody.
    let silent_listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let silent = silent_listener.local_addr()?.to_string();
    let mut random = Random(seed);
    let mut slowest = Duration::ZERO;
    let mut broken = Vec::new();
    for round in 0..rounds {
        let situation = SITUATIONS[round as usize % SITUATIONS.len()];
        let coordination = match situation {
            Situation::Refused => Some(refused.clone()),
            Situation::Silent => Some(silent.clone()),
            Situation::Reachable | Situation::Working => Some(cluster.service.hosts().to_owned()),
            Situation::Embedded => None,
        };
        let moment = Duration::from_millis(random.next() % MOMENTS_WITHIN_MS);
        let stopped = one(&mut cluster, situation, coordination.as_deref(), moment, &interrupt)?;
        println!(
            "{situation:<10} SIGTERM after {:>5} ms: ended after {} ({})",
            moment.as_millis(),
            stats::human(stopped.took),
            stopped.status,
            situation = format!("{situation:?}")
        );
        slowest = slowest.max(stopped.took);
        if stopped.killed || !right(stopped.status, moment) {
            broken
                .push(format!("{situation:?} after {moment:?}: {} after {:?}", stopped.status, stopped.took));
        }
    }
    if !broken.is_empty() {
        cluster.keep_files();
    }
    cluster.stop()?;
    drop(silent_listener);
    if !broken.is_empty() {
        bail!("{} of {rounds} stops went wrong:\n  {}", broken.len(), broken.join("\n  "));
    }
    println!("stop-anytime: {rounds} of {rounds} ended in time, the slowest after {}", stats::human(slowest));
    Ok(())
}

/// The build that people run has no faults to switch on, and says so instead of going on without them.
fn refuses_planted_faults(node: &mut Node) -> Result<()> {
    node.start_with(|mut command| {
        command.env("TASKD_FAILPOINTS", "plant:no-lease");
        command
    })?;
    let process = &mut node.process;
    let ended = process.wait(STOP_WITHIN);
    process.kill()?;
    let log = process.last_words();
    if ended?.is_none_or(|status| status.success()) || !log.contains("does not support fault injection") {
        bail!("a product build took TASKD_FAILPOINTS for something:\n{log}");
    }
    Ok(())
}

/// Starts the node, waits for the moment, and tells it to stop.
fn one(
    cluster: &mut Cluster,
    situation: Situation,
    coordination: Option<&str>,
    moment: Duration,
    interrupt: &Interrupt,
) -> Result<Stopped> {
    let index = usize::from(coordination.is_none());
    cluster.nodes[index].configure(|config| match coordination {
        Some(hosts) => config.set_quoted("coordination.hosts", hosts),
        None => config.embed(),
    })?;
    cluster.nodes[index].start()?;
    if matches!(situation, Situation::Working) {
        stubborn_task(cluster, interrupt)?;
    }
    let start = Instant::now();
    while start.elapsed() < moment {
        interrupt.check()?;
        thread::sleep(Duration::from_millis(1));
    }
    cluster.nodes[index].check_alive()?;
    cluster.nodes[index].process.stop(STOP_WITHIN)?.context("the node does not run")
}

/// Waits until the node leads, and has it run a command that does not want to end.
fn stubborn_task(cluster: &Cluster, interrupt: &Interrupt) -> Result<()> {
    let client = cluster.client();
    let marker = cluster.dir().join("stubborn");
    if marker.exists() {
        std::fs::remove_file(&marker)?;
    }
    cluster.wait_leader(Duration::from_secs(30))?;
    let script = "trap '' TERM; : >\"$0\"; while :; do sleep 0.1; done";
    let argv = ["/bin/sh", "-c", script].map(str::to_owned).into_iter();
    let argv = argv.chain([marker.to_string_lossy().into_owned()]).collect();
    client.submit(&Submission { name: "stubborn".to_owned(), argv }, Duration::from_secs(30))?;
    interrupt.poll("the start of the task", Duration::from_secs(30), || Ok(marker.exists().then_some(())))
}

/// Stopped as told is success; so is the signal's own end of a program that had hardly begun.
fn right(status: ExitStatus, moment: Duration) -> bool {
    status.success() || (moment < HANDLERS_WITHIN && status.signal() == Some(Signal::SIGTERM as i32))
}

/// SplitMix64, so that a seed tells the whole run.
#[derive(Debug)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_success_is_right_once_the_handlers_are_there() {
        let (success, failure, term) = (0, 1 << 8, 15);
        let rows = [
            (success, 0, true),
            (success, 2_000, true),
            (failure, 0, false),
            (term, 10, true),
            (term, 2_000, false),
        ];
        for (raw, moment_ms, expected) in rows {
            let status = ExitStatus::from_raw(raw);
            assert_eq!(
                right(status, Duration::from_millis(moment_ms)),
                expected,
                "{status} after {moment_ms} ms"
            );
        }
    }
}
