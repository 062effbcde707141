//! Credentials for ZooKeeper reach a living cluster node by node, with every mistake on the way, and go back again. Somebody leads all
//! the time, no task is lost, and in the end strangers can do nothing.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use harness::client::{Client, Submission, lock};
use harness::trace::{self, Trace};
use harness::{Daemon, Interrupt, Interrupted, process, stats};
use nix::sys::signal::Signal;
use tooling::local::RunDir;
use tooling::shell;
use tooling::workspace::{self, Profile, Workspace};

use super::ensemble::Ensemble;
use super::package::released;

const NODES: u16 = 3;
/// The promise: nobody waits longer than this for a leader.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
const STOP_WITHIN: Duration = Duration::from_secs(6);
/// Starting, joining and telling the others takes seconds; the members are listed at least every 80 s.
const SOON: Duration = Duration::from_secs(30);
const SUBMIT_WITHIN: Duration = Duration::from_secs(60);
const LOOK_EVERY: Duration = Duration::from_millis(250);
const RIGHT: &str = "taskd:right";
const WRONG: &str = "taskd:wrong";

/// A node, and what its administrator has written into its file.
struct Node {
    name: String,
    process: Daemon,
}

struct Cluster<'a> {
    program: PathBuf,
    /// The first release, which does not say which credentials it has.
    older: PathBuf,
    ensemble: &'a Ensemble,
    dir: &'a Path,
    base_port: u16,
    nodes: Vec<Node>,
    interrupt: &'a Interrupt,
    start: Instant,
}

pub(crate) fn run(workspace: &Workspace, base_port: u16) -> Result<()> {
    let interrupt = Interrupt::install()?;
    tooling::install::zookeeper()?;
    let program = workspace.build_taskd(Profile::Dev)?;
    let older = released(workspace)?;
    if !workspace::is_built() {
        let build = ["build", "--package", "coord", "--example", "strangers"];
        shell::run("build strangers", &mut workspace.cargo(&build))?;
    }
    let strangers = Command::new(workspace.target.join("debug/examples/strangers"));
    let mut dir = RunDir::create(&workspace.target.join("run"))?;
    let start = Instant::now();
    let mut ensemble = Ensemble::start(dir.path(), base_port + 10, &interrupt)?;
    let nodes = (1..=NODES).map(|n| {
        let name = format!("n{n}");
        Node { process: Daemon::new(&name, dir.path().join(format!("{name}.log"))), name }
    });
    let nodes = nodes.collect();
    let mut cluster = Cluster {
        program,
        older,
        ensemble: &ensemble,
        dir: dir.path(),
        base_port,
        nodes,
        interrupt: &interrupt,
        start,
    };
    let played = cluster.play(strangers);
    let stopped = cluster.stop();
    drop(cluster);
    if played.as_ref().is_err_and(|error| !error.is::<Interrupted>()) {
        dir.keep();
    }
    ensemble.stop()?;
    let longest = played?;
    stopped?;
    println!(
        "acl-rollout: passed in {}; the longest time without a leader was {}",
        stats::human(start.elapsed()),
        stats::human(longest)
    );
    Ok(())
}

impl Cluster<'_> {
    /// Plays every step under tasks and a watcher. Returns the longest time without a leader.
    fn play(&mut self, strangers: Command) -> Result<Duration> {
        let trace = Trace::create(self.dir)?;
        self.restart(1, Release::Older, None)?;
        self.leads()?;
        for n in 2..=3 {
            self.restart(n, Release::This, None)?;
        }
        self.status("three members", |_, members| members == 3)?;
        let (client, over) = (self.client(), AtomicBool::new(false));
        let (acknowledged, longest) = (Mutex::new(BTreeSet::new()), Mutex::new(Duration::ZERO));
        let interrupt = self.interrupt;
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
        self.named("n2 and n3 have them", "n1 runs a release that does not tell")?;
        self.restart(1, Release::This, None)?;
        self.named("n1 is upgraded and was forgotten", "n1 has no credentials")?;
        self.restart(1, Release::This, Some(WRONG))?;
        self.named("n1 has a wrong password", "the credentials of n1 are not those of n2 and n3")?;
        self.restart(1, Release::This, Some(RIGHT))?;
        self.status("nobody is named any more", |summary, members| {
            members == 3 && summary.starts_with("HEALTHY")
        })?;
        let credentials = [self.ensemble.hosts().as_str(), "/taskd", RIGHT].map(str::to_owned);
        strangers.args(credentials);
        self.protected(&mut strangers)?;

        self.restart(2, Release::This, None)?;
        let log = self.nodes[1].process.log().to_owned();
        self.interrupt.poll("the refusal of n2", SOON, || {
            Ok(fs::read_to_string(&log)?
                .contains("set coordination.auth_file as on the other nodes")
                .then_some(()))
        })?;
        self.say("n2 came back without credentials: it is refused, and told why");
        self.restart(2, Release::This, Some(RIGHT))?;
        self.status("n2 is back", |summary, members| members == 3 && summary.starts_with("HEALTHY"))?;

        self.say(&format!("the way back: {}", self.db(&["--open"])?));
        ensure!(!process::succeeds(&mut strangers), "the data are still protected");
        self.restart(1, Release::Older, None)?;
        self.named("release 0.1.0 is back on n1", "n1 runs a release that does not tell")?;
        let refused = self.db(&[]).err().context("taskd db protect locked n1 out")?;
        self.say(&format!("{refused:#}"));
        self.restart(1, Release::This, Some(RIGHT))?;
        self.named("n1 is upgraded again", "an operator has opened them")?;
        self.say(&self.db(&[])?);
        self.protected(&mut strangers)
    }

    /// Waits until the members protect what they have written, and tries every node of the tree without credentials.
    fn protected(&self, strangers: &mut Command) -> Result<()> {
        let mut last = String::new();
        let protected = self.interrupt.until(SOON, || {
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
        let mut command = Command::new(&self.program);
        process::without_settings(&mut command)
            .args(["db", "protect", "--config"])
            .arg(self.dir.join("n3.toml"));
        let output = process::output(command.args(args), SOON)?;
        ensure!(output.status.success(), "{}", output.stderr.trim());
        Ok(output.stdout.trim().to_owned())
    }

    /// Restarts a node as an administrator does who has changed its file, or has installed another release.
    fn restart(&mut self, n: u16, release: Release, password: Option<&str>) -> Result<()> {
        let node = &mut self.nodes[usize::from(n) - 1];
        if node.process.stop(STOP_WITHIN)?.is_some_and(|stopped| stopped.killed) {
            bail!("{} did not stop within {STOP_WITHIN:?}:\n{}", node.name, node.process.last_words());
        }
        let file = |ending: &str| self.dir.join(format!("{}.{ending}", node.name));
        let auth = match password {
            Some(password) => {
                fs::write(file("auth"), format!("digest:{password}\n"))?;
                format!("auth_file = {:?}\n", file("auth"))
            }
            None => String::new(),
        };
        let config = format!(
            "[node]\nid = {:?}\nlisten = \"127.0.0.1:{}\"\ndata_dir = {:?}\n\n[coordination]\nhosts = {:?}\n{auth}\n\
             [exec]\nallow = true\n\n[vip]\nbackend = \"dry-run\"\n",
            node.name,
            self.base_port + n,
            self.dir.join(&node.name),
            self.ensemble.hosts(),
        );
        fs::write(file("toml"), config)?;
        let program = if release == Release::Older { &self.older } else { &self.program };
        let mut command = process::tied_to_us(program, Signal::SIGTERM, None);
        process::without_settings(&mut command).arg("serve").arg("--config").arg(file("toml"));
        node.process.start(command.args(["--on-stop", "leave"]))
    }

    /// Waits until the cluster's status names a node that keeps the data open.
    fn named(&self, step: &str, words: &str) -> Result<()> {
        let summary = self.status(step, |summary, members| members == 3 && summary.contains(words))?;
        self.say(&format!("{step}: {summary}"));
        Ok(())
    }

    fn status(&self, what: &str, accept: impl Fn(&str, usize) -> bool) -> Result<String> {
        let (client, mut last) = (self.client(), String::new());
        let found = self.interrupt.until(SOON, || {
            let Ok(status) = client.status() else { return Ok(None) };
            last = status.summary;
            Ok(accept(&last, status.members.len()).then(|| last.clone()))
        })?;
        found.with_context(|| format!("{what}: not within {SOON:?}; the status says: {last}"))
    }

    fn leads(&self) -> Result<()> {
        let client = self.client();
        self.interrupt.poll("a leader", SOON, || Ok(client.leader().ok().flatten().map(drop)))
    }

    /// A client that asks n1 last, because its older release does not tell who has credentials.
    fn client(&self) -> Client {
        let addresses = (1..=NODES).rev().map(|n| format!("127.0.0.1:{}", self.base_port + n)).collect();
        Client::new(&Command::new(&self.program), addresses, Duration::from_secs(5))
    }

    fn say(&self, text: &str) {
        println!("{:>7.1} s  {text}", self.start.elapsed().as_secs_f64());
    }

    fn stop(&mut self) -> Result<()> {
        let mut killed = Vec::new();
        for node in &mut self.nodes {
            if node.process.stop(STOP_WITHIN)?.is_some_and(|stopped| stopped.killed) {
                killed.push(node.name.clone());
            }
        }
        // The shims of tasks that were still running.
        process::kill_below(self.dir);
        ensure!(killed.is_empty(), "{} did not stop within {STOP_WITHIN:?}", killed.join(", "));
        Ok(())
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
