//! Credentials for ZooKeeper reach a living cluster node by node, with every mistake on the way, and go back again. Somebody leads all
//! the time, no task is lost, and in the end strangers can do nothing.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::client::{Client, Submission, lock};
use harness::cluster::{Cluster, Host, STOP_WITHIN, Service, Settings};
use harness::trace::{self, Trace};
use harness::{Interrupt, Interrupted, process, stats};
use tooling::released::OLDEST;
use tooling::workspace::{Profile, Workspace};

const NODES: u16 = 3;
/// The promise: nobody waits longer than this for a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
/// Starting, joining and telling the others takes seconds; the members are listed at least every 80 s.
const SOON: Duration = Duration::from_secs(30);
const SUBMIT_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);
const AUTH_FILE: &str = "coordination.auth_file";
const RIGHT: &str = "taskd:right";
const WRONG: &str = "taskd:wrong";

struct Rollout {
    cluster: Cluster,
    /// The first release, which does not say which credentials it has.
    older: PathBuf,
    start: Instant,
}

pub(crate) fn run(workspace: &Workspace, base_port: u16) -> Result<()> {
    let interrupt = Interrupt::install()?;
    tooling::install::zookeeper()?;
    let program = workspace.build_taskd(Profile::Dev)?;
    let binaries = workspace.build_for_tests(&["--package=taskd-coord", "--example=strangers"])?;
    let strangers = Command::new(binaries.join("examples/strangers"));
    let dir = workspace.run_dir()?;
    let older = OLDEST.copy_to(workspace, dir.path())?;
    let start = Instant::now();
    let server = |n: u16| (Host::Loopback, SocketAddrV4::new(Ipv4Addr::LOCALHOST, base_port + 10 + 3 * n));
    let ensemble = Service::zookeeper(dir.path(), &[0, 1, 2].map(server), Host::Loopback, Settings::DEFAULT)?;
    let mut cluster = Cluster::new(program, ensemble, dir, &interrupt)?;
    for n in 1..=NODES {
        let mut config = cluster.config(&format!("n{n}"), &format!("127.0.0.1:{}", base_port + n));
        config.set("exec.allow", "true");
        cluster.add(config, Host::Loopback)?.arguments.extend(["--on-stop", "leave"].map(str::to_owned));
    }
    let mut rollout = Rollout { cluster, older, start };
    let played = rollout.play(strangers);
    if played.as_ref().is_err_and(|error| !error.is::<Interrupted>()) {
        rollout.cluster.keep_files();
    }
    let stopped = rollout.cluster.stop_nodes(STOP_WITHIN);
    let longest = played?;
    stopped?;
    println!(
        "acl-rollout: passed in {}; the longest time without a leader was {}",
        stats::human(start.elapsed()),
        stats::human(longest)
    );
    Ok(())
}

impl Rollout {
    /// Plays every step under tasks and a watcher. Returns the longest time without a leader.
    fn play(&mut self, strangers: Command) -> Result<Duration> {
        let trace = Trace::create(self.cluster.dir())?;
        self.restart(1, Release::Older, None)?;
        self.cluster.wait_leader(SOON)?;
        for n in 2..=3 {
            self.restart(n, Release::This, None)?;
        }
        self.status("three members", |_, members| members == 3)?;
        let (client, over) = (self.client(), AtomicBool::new(false));
        let (acknowledged, longest) = (Mutex::new(BTreeSet::new()), Mutex::new(Duration::ZERO));
        let interrupt = &self.cluster.interrupt.clone();
        thread::scope(|scope| {
            let submitter = scope.spawn(|| submit(&client, &trace, &acknowledged, &over, interrupt));
            let watcher = scope.spawn(|| watch(&client, &longest, &over));
            let steps = self.steps(strangers);
            over.store(true, Ordering::Relaxed);
            let submitted = submitter.join().unwrap_or_else(|_| bail!("the submitter panicked"));
            watcher.join().unwrap_or_else(|_| bail!("the watcher panicked"))?;
            steps.and(submitted)
        })?;
        let longest = *lock(&longest);
        ensure!(longest <= LEADERLESS_MAX, "nobody led for {}", stats::human(longest));
        let ids = lock(&acknowledged).clone();
        interrupt.poll("the end of every task", SOON * 2, || {
            Ok(client.unfinished(&ids)?.is_empty().then_some(()))
        })?;
        let tasks = client.tasks()?;
        let findings = trace::explain(&trace.read()?, &tasks, &ids);
        let failed = tasks.iter().filter(|task| task.state != "succeeded").count();
        ensure!(
            findings.violations.is_empty() && failed == 0,
            "{failed} tasks failed; {:?}",
            findings.violations
        );
        println!("{} tasks were accepted on the way, and each succeeded", ids.len());
        Ok(longest)
    }

    fn steps(&mut self, mut strangers: Command) -> Result<()> {
        self.say("release 0.1.0 leads two nodes of this release; nobody has credentials");
        for n in 2..=3 {
            self.restart(n, Release::This, Some(RIGHT))?;
        }
        self.named("n2 and n3 have them", "n1 runs a release that does not report")?;
        self.restart(1, Release::This, None)?;
        self.named("n1 is upgraded and was forgotten", "n1 has no ZooKeeper credentials")?;
        self.restart(1, Release::This, Some(WRONG))?;
        self.named("n1 has a wrong password", "the credentials of n1 differ from those of n2 and n3")?;
        self.restart(1, Release::This, Some(RIGHT))?;
        self.status("nobody is named any more", |summary, members| {
            members == 3 && summary.starts_with("HEALTHY")
        })?;
        let credentials = [self.cluster.service.hosts(), "/taskd", RIGHT].map(str::to_owned);
        strangers.args(credentials);
        self.protected(&mut strangers)?;

        self.restart(2, Release::This, None)?;
        let log = self.cluster.nodes[1].process.log().to_owned();
        self.cluster.interrupt.poll("the refusal of n2", SOON, || {
            Ok(fs::read_to_string(&log)?
                .contains("set coordination.auth_file to match the other nodes")
                .then_some(()))
        })?;
        self.say("n2 came back without credentials: it is refused, and told why");
        self.restart(2, Release::This, Some(RIGHT))?;
        self.status("n2 is back", |summary, members| members == 3 && summary.starts_with("HEALTHY"))?;

        self.say(&format!("the way back: {}", self.db(&["--open"])?));
        ensure!(!process::succeeds(&mut strangers), "the data are still protected");
        self.restart(1, Release::Older, None)?;
        self.named("release 0.1.0 is back on n1", "n1 runs a release that does not report")?;
        let refused = self.db(&[]).err().context("taskd db protect locked n1 out")?;
        self.say(&format!("{refused:#}"));
        self.restart(1, Release::This, Some(RIGHT))?;
        self.named("n1 is upgraded again", "an operator removed the protection")?;
        self.say(&self.db(&[])?);
        self.protected(&mut strangers)
    }

    /// Waits until the members protect what they have written, and tries every node of the tree without credentials.
    fn protected(&self, strangers: &mut Command) -> Result<()> {
        let mut last = String::new();
        let protected = self.cluster.interrupt.until(SOON, || {
            let output = process::output(strangers, SOON)?;
            last = output.stdout + &output.stderr;
            Ok(output.status.success().then_some(()))
        })?;
        ensure!(protected.is_some(), "the data are not protected within {SOON:?}:\n{last}");
        self.say(last.trim());
        Ok(())
    }

    /// `taskd db protect` with the file of n3. Returns what it prints.
    fn db(&self, args: &[&str]) -> Result<String> {
        let mut command = Host::Child.command(&self.cluster.program);
        command.args(["db", "protect", "--config"]).arg(self.cluster.nodes[2].config_path());
        let output = process::output(command.args(args), SOON)?;
        ensure!(output.status.success(), "{}", output.stderr.trim());
        Ok(output.stdout.trim().to_owned())
    }

    /// Restarts a node as an administrator does who has changed its file, or has installed another release.
    fn restart(&mut self, n: u16, release: Release, password: Option<&str>) -> Result<()> {
        let program = if release == Release::Older { &self.older } else { &self.cluster.program };
        let node = &mut self.cluster.nodes[usize::from(n) - 1];
        if node.process.stop(STOP_WITHIN)?.is_some_and(|stopped| stopped.killed) {
            bail!("{} did not stop within {STOP_WITHIN:?}:\n{}", node.id, node.process.last_words());
        }
        let file = node.config_path().with_extension("auth");
        if let Some(password) = password {
            fs::write(&file, format!("digest:{password}\n"))?;
            node.configure(|config| config.set_quoted(AUTH_FILE, &file))?;
        } else if file.exists() {
            fs::remove_file(&file)?;
            node.configure(|config| config.unset(AUTH_FILE))?;
        }
        node.program.clone_from(program);
        node.start()
    }

    /// Waits until the cluster's status names a node that keeps the data open.
    fn named(&self, step: &str, words: &str) -> Result<()> {
        let summary = self.status(step, |summary, members| members == 3 && summary.contains(words))?;
        self.say(&format!("{step}: {summary}"));
        Ok(())
    }

    fn status(&self, what: &str, accept: impl Fn(&str, usize) -> bool) -> Result<String> {
        let status = self.client().wait(what, SOON, &self.cluster.interrupt, |status| {
            Ok(status.is_some_and(|status| accept(&status.summary, status.members.len())))
        })?;
        Ok(status.summary)
    }

    /// A client that asks n1 last, because its older release does not tell who has credentials.
    fn client(&self) -> Client {
        let mut client = self.cluster.client();
        client.addresses.reverse();
        client.patience = Duration::from_secs(5);
        client
    }

    fn say(&self, text: &str) {
        println!("{:>7.1} s  {text}", self.start.elapsed().as_secs_f64());
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Older,
    This,
}

/// Submits tasks one after the other, until all steps are over.
fn submit(
    client: &Client,
    trace: &Trace,
    acknowledged: &Mutex<BTreeSet<String>>,
    over: &AtomicBool,
    interrupt: &Interrupt,
) -> Result<()> {
    for n in 0.. {
        if over.load(Ordering::Relaxed) {
            break;
        }
        let submission = Submission { name: format!("task-{n}"), argv: trace.argv(1 + n % 10, None) };
        lock(acknowledged).insert(client.submit(&submission, SUBMIT_WITHIN)?);
        interrupt.sleep(LOOK_EVERY)?;
    }
    Ok(())
}

/// Asks who leads, until all steps are over. Keeps the `longest` time in which no answer named a leader.
fn watch(client: &Client, longest: &Mutex<Duration>, over: &AtomicBool) -> Result<()> {
    let mut led = Instant::now();
    while !over.load(Ordering::Relaxed) {
        let leads = client.leader().is_ok_and(|leader| leader.is_some());
        let mut longest = lock(longest);
        *longest = led.elapsed().max(*longest);
        if leads {
            led = Instant::now();
        }
        drop(longest);
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}
