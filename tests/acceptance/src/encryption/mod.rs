//! `cargo xtask acceptance encryption`: everything that an operator does with certificates, on a cluster that works all the time.
//!
//! ```text
//! ┌────────────────────── a bridge, in a network namespace ──────────────────────┐
//!  zookeeper      oslo  turin  varna          desk: the CA, and ada      stranger
//!                 taskd serve, docs/guides/install.md
//! ```
//!
//! | module | contents |
//! |---|---|
//! | `lab` | the machines, and what an operator types there |
//! | `load` | tasks all the time: that none is lost or runs twice, and the leader stays |
//! | `address` | the virtual IP, which stays where it is |
//! | `certificates` | files of `taskd cert`, brought to their machines |
//! | `capture` | what everybody on the network can read |
//! | `stranger` | a machine without an accepted certificate |

mod address;
mod capture;
mod certificates;
mod lab;
mod load;
mod stranger;

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Interrupt, Interrupted, stats};
use tooling::install;
use tooling::released::OLDEST;
use tooling::workspace::{Profile, Workspace};

use self::capture::{Capture, has};
use self::certificates::{Certificates, LOOKED_AT_EVERY};
use self::lab::{DESK, Lab, NODES, PORT};
use self::load::{Load, NAME, PAYLOAD};
use self::stranger::{Held, refused_everywhere};

/// Time for an order to take effect on every node. Mostly that is a fraction of a second.
const DONE: Duration = Duration::from_secs(30);
/// Time within which an open connection ends whose certificate is denied.
const SHUT_OUT: Duration = Duration::from_secs(5);
/// Tasks that are accepted between two steps, at the least.
const BETWEEN: usize = 5;
/// The node whose certificate is stolen: neither the leader nor the holder of the virtual IP.
const ROBBED: &str = NODES[2];

pub(super) fn run(workspace: &Workspace) -> Result<()> {
    let interrupt = Interrupt::install()?;
    install::network_lab()?;
    let taskd = workspace.build_taskd(Profile::Dev);
    // Ctrl-C ends cargo too.
    interrupt.check()?;
    let (taskd, unpacked) = (taskd?, workspace.run_dir()?);
    let released = OLDEST.copy_to(workspace, unpacked.path())?;
    let start = Instant::now();
    let mut lab = Lab::start(workspace, taskd, &interrupt)?;
    let mut story = Story { start, last: start };
    story.step("three nodes and a ZooKeeper work, and trust the network");
    let played = story.play(&lab, &released);
    if played.as_ref().is_err_and(|error| !error.is::<Interrupted>()) {
        lab.cluster.keep_files();
    }
    let tasks = played?;
    lab.stop()?;
    println!(
        "{tasks} tasks ran once each while their cluster came to encryption, renewed its certificates and shut out a thief, in {}",
        stats::human(start.elapsed())
    );
    Ok(())
}

/// Prints each step, with the time that it took.
struct Story {
    start: Instant,
    last: Instant,
}

impl Story {
    fn step(&mut self, text: &str) {
        let now = Instant::now();
        let (at, took) = (now - self.start, now - self.last);
        println!("{:>6.1} s  {text} ({:.1} s)", at.as_secs_f64(), took.as_secs_f64());
        self.last = now;
    }

    /// Returns the number of tasks.
    fn play(&mut self, lab: &Lab, released: &std::path::Path) -> Result<usize> {
        address::hold(lab)?;
        let leader = lab.client(NODES[0]).leader()?.filter(|leader| leader.node == NODES[0]);
        let mut load =
            Load::start(lab, leader.ok_or_else(|| anyhow::anyhow!("{} does not lead", NODES[0]))?)?;
        let capture = Capture::start(&lab.net, NODES[1], PORT)?;
        lab.wait("a task that can be read on the network", DONE, |_| {
            let traffic = capture.traffic();
            Ok(has(&traffic, NAME) && has(&traffic, PAYLOAD))
        })?;
        drop(capture);
        self.step("tasks run all the time, and everybody on the network can read them");

        let mut certificates = Certificates::make(lab)?;
        self.encrypt(lab, &mut load, &certificates)?;
        unreadable(lab, &load)?;
        self.step("nothing of a task can be read between the nodes any more");

        // The nodes find these by themselves, while strangers knock.
        certificates.renew(lab)?;
        certificates.distribute(lab, |_| Ok(()))?;
        let since = Instant::now();
        let foreign = certificates::foreign(lab)?;
        let tried = refused_everywhere(lab, released, &foreign)?;
        self.step(&format!(
            "a machine without a certificate is refused in {tried} ways, and learns no name and no release"
        ));
        lab.wait("renewed certificates without SIGHUP", LOOKED_AT_EVERY + DONE, |lab| {
            certificates.are_used(lab)
        })?;
        undisturbed(lab, &load)?;
        let waited = since.elapsed().as_secs();
        self.step(&format!("renewed certificates are used {waited} s after they were put in their place"));

        certificates.renew(lab)?;
        self.distribute(lab, &load, &certificates)?;
        self.step("certificates are renewed, with a SIGHUP for each node");
        self.replace_ca(lab, &load, &mut certificates)?;
        self.step("the CA is replaced, in two rounds");

        self.theft(lab, &mut load, &mut certificates)?;
        load.finish(lab)
    }

    /// Takes each step on each node, and reads what comes next from `taskd cluster status`.
    fn encrypt(&mut self, lab: &Lab, load: &mut Load, certificates: &Certificates) -> Result<()> {
        for node in NODES {
            certificates.bring(lab, node)?;
            let cert = lab.path(node).join("node.pem");
            lab.edit(node, "taskd.toml", |file| format!("{file}\n[tls]\ncert = {cert:?}\n"))?;
            if node == NODES[1] {
                says(
                    lab,
                    &format!(
                        "{} has no certificate, so some connections between nodes are not encrypted",
                        NODES[2]
                    ),
                )?;
                undisturbed(lab, load)?;
                self.step(&format!(
                    "two nodes have a certificate, and the status names {}, which has none",
                    NODES[2]
                ));
            }
        }
        says(lab, "next, set tls.peers = \"dial\" on")?;
        undisturbed(lab, load)?;
        self.step("every node accepts encrypted connections");
        for node in NODES {
            // The robbed machine looks at other nodes, too.
            lab.edit(node, "access.toml", |file| {
                let file = file.replace("\"user:root\"", "\"user:root\", \"cert:ada\"");
                file.replace("\"user:*\"", &format!("\"user:*\", \"cert:{ROBBED}\""))
            })?;
            let ada = lab.client_on(DESK, node, Some(&certificates.ada()));
            lab.wait("the reloaded access rules", DONE, |_| ada.status().map(|_| true))?;
        }
        load.submit(DESK, lab.client_on(DESK, NODES[1], Some(&certificates.ada())));

        for node in NODES {
            lab.edit(node, "taskd.toml", |file| file + "peers = \"dial\"\n")?;
            undisturbed(lab, load)?;
        }
        says(lab, "next, set tls.peers = \"require\" and remove node.insecure on")?;
        self.step("every node opens encrypted connections, and ada submits tasks from another machine");

        for node in NODES {
            lab.edit(node, "taskd.toml", |file| {
                file.replace("peers = \"dial\"\n", "peers = \"require\"\n").replace("insecure = true\n", "")
            })?;
            undisturbed(lab, load)?;
        }
        lab.wait("a cluster that is healthy, with nothing left to do", DONE, |lab| {
            let said = lab.status(NODES[0])?;
            Ok(said.starts_with("HEALTHY") && !said.contains("next, set"))
        })?;
        self.step("every node requires encryption");
        Ok(())
    }

    /// Brings every bundle to its machine, one after the other, and reloads the node there.
    fn distribute(&self, lab: &Lab, load: &Load, certificates: &Certificates) -> Result<()> {
        certificates.distribute(lab, |node| {
            lab.reload(node)?;
            undisturbed(lab, load)
        })?;
        lab.wait("new certificates after SIGHUP", DONE, |lab| certificates.are_used(lab))
    }

    /// Replaces the CA: once every machine has a bundle from after its renewal, the former one is retired.
    fn replace_ca(&self, lab: &Lab, load: &Load, certificates: &mut Certificates) -> Result<()> {
        for round in ["--renew", "--retire"] {
            certificates.ca(lab, round)?;
            certificates.renew(lab)?;
            self.distribute(lab, load, certificates)?;
        }
        Ok(())
    }

    /// Shuts a stolen certificate out, and then replaces the CA, so that the robbed node can come back.
    fn theft(&mut self, lab: &Lab, load: &mut Load, certificates: &mut Certificates) -> Result<()> {
        let stolen = lab.path("stolen.pem");
        fs::copy(lab.path(ROBBED).join("node.pem"), &stolen)?;
        let mut held = Held::open(lab, NODES[0], ROBBED, &stolen)?;
        lab.wait("a welcome for the thief", DONE, |_| held.is_welcome())?;
        let thief = lab.client_on(lab::STRANGER, NODES[0], Some(&stolen));
        thief.status()?;
        self.step(&format!("a thief is let in with the certificate of {ROBBED}"));

        load.leave(ROBBED);
        lab.order(NODES[0], &["node", "drain", ROBBED, "--reason", "its certificate was stolen"])?;
        lab.wait("a drained node", DONE, |lab| {
            Ok(lab
                .order(NODES[0], &["node", "list"])?
                .lines()
                .any(|line| line.contains(ROBBED) && line.contains("drained")))
        })?;
        let denied = format!("denied = [\"cert:{ROBBED}\"]\n");
        let since = Instant::now();
        for node in NODES {
            lab.edit(node, "access.toml", |file| format!("{denied}{file}"))?;
        }
        let interrupt = &lab.cluster.interrupt;
        interrupt
            .poll("the end of the thief's connection", SHUT_OUT, || Ok(held.has_ended()?.then_some(())))?;
        let took = since.elapsed();
        ensure!(thief.status().is_err(), "the thief is let in again");
        undisturbed(lab, load)?;
        self.step(&format!(
            "one line in access.toml ended the thief's connection after {}",
            stats::human(took)
        ));

        self.replace_ca(lab, load, certificates)?;
        for node in NODES {
            lab.edit(node, "access.toml", |file| file.replace(&denied, ""))?;
        }
        lab.order(NODES[0], &["node", "undrain", ROBBED])?;
        lab.wait("a healthy cluster of three", DONE, |lab| {
            let status = lab.client(ROBBED).status()?;
            Ok(status.health == "healthy" && status.members.len() == NODES.len())
        })?;
        ensure!(thief.status().is_err(), "the thief is let in with a certificate of the former CA");
        undisturbed(lab, load)?;
        self.step(&format!("{ROBBED} is back with a certificate of another CA, and the thief is not"));
        Ok(())
    }
}

/// Waits until `taskd cluster status` says `words`.
fn says(lab: &Lab, words: &str) -> Result<()> {
    lab.wait(words, DONE, |lab| Ok(lab.status(NODES[0])?.contains(words)))
}

/// Lets the cluster work for a moment, and checks that it does so as before.
fn undisturbed(lab: &Lab, load: &Load) -> Result<()> {
    let enough = load.accepted() + BETWEEN;
    lab.wait("more tasks", DONE, |_| Ok(load.accepted() >= enough))?;
    load.undisturbed(lab)
}

/// Checks that tasks cross the network, and that nobody there can read them.
fn unreadable(lab: &Lab, load: &Load) -> Result<()> {
    for node in &NODES[1..] {
        let capture = Capture::start(&lab.net, node, PORT)?;
        undisturbed(lab, load)?;
        let traffic = capture.traffic();
        let bytes: usize = traffic.values().map(Vec::len).sum();
        ensure!(bytes > BETWEEN * PAYLOAD.len(), "only {bytes} bytes were read on the network of {node}");
        for text in [NAME, PAYLOAD] {
            ensure!(!has(&traffic, text), "{text} can be read on the network of {node}");
        }
    }
    Ok(())
}
