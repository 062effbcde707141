//! The workspace's own dependency graph: a snapshot that has to be changed on purpose, and the rules it keeps.

mod engine_size;
mod interface;
mod modules;
mod names;
mod subsystems;
mod tokens;

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs;

use anyhow::{Context, Result, bail};

use crate::workspace::{Package, Workspace};

const SNAPSHOT: &str = "xtask/depgraph.txt";

/// The components that `node` runs.
const COMPONENTS: [&str; 4] = ["quorum", "runner", "dispatcher", "vip"];
/// The crates that contain the controllers of the task engine.
const CONTROLLERS: [&str; 3] = ["notices", "runs", "schedules"];
/// The dispatcher and its parts, lowest layer first. A crate may depend only on lower layers.
const DISPATCHER_LAYERS: [&[&str]; 4] =
    [&["attempts", "placement"], &["live-output", "task-engine"], &CONTROLLERS, &["dispatcher"]];
/// Crates that every other crate may use, and that use none, except that `proto` uses `text`.
const LEAVES: [&str; 4] = ["clock", "proto", "text", "typestate-derive"];
/// Examples that users would write: they may depend on taskd.
const EXAMPLES: [&str; 2] = ["hello-tasks", "storage-maintenance"];
/// Start of the names of programs that users of a release wrote; the tests run them with today's library.
const WRITTEN_FOR: &str = "written-for-";
/// Crates in `tests/` that contain no suite, and that xtask may therefore use.
const SHARED: [&str; 2] = ["harness", "tooling"];
const ZOOKEEPER: &str = "zookeeper-client";

/// Compares the graph with its snapshot, or writes the snapshot, and checks the rules.
pub(crate) fn check(workspace: &Workspace, bless: bool) -> Result<()> {
    let mut broken = names::violations(workspace)?;
    let packages = names::shortened(&workspace.packages);
    broken.extend(subsystems::violations(&workspace.root, &packages));
    broken.extend(violations(&packages));
    broken.extend(modules::violations(&packages)?);
    broken.extend(interface::violations(&packages)?);
    broken.extend(engine_size::violations(&packages)?);
    if !broken.is_empty() {
        bail!("the dependency rules are broken:\n  {}", broken.join("\n  "));
    }
    let path = workspace.root.join(SNAPSHOT);
    let now = render(&packages);
    if bless {
        return fs::write(&path, now).with_context(|| format!("failed to write {}", path.display()));
    }
    let expected = fs::read_to_string(&path).unwrap_or_default();
    if now != expected {
        bail!(
            "the dependency graph differs from {SNAPSHOT}:\n{}if that is meant: cargo xtask check --bless",
            diff(&expected, &now)
        );
    }
    Ok(())
}

/// Renders a line for each package and kind of dependency, with what it uses of the workspace.
fn render(packages: &[Package]) -> String {
    let own: BTreeSet<&str> = packages.iter().map(|package| package.name.as_str()).collect();
    let mut text =
        String::from("# What each crate uses of this workspace (and who names the ZooKeeper client).\n");
    for package in packages {
        let uses = |kind: Option<&str>| {
            let names: BTreeSet<&str> = package
                .dependencies
                .iter()
                .filter(|dependency| dependency.kind.as_deref() == kind)
                .map(|dependency| dependency.name.as_str())
                .filter(|name| own.contains(name) || *name == ZOOKEEPER)
                .collect();
            names.into_iter().collect::<Vec<_>>().join(" ")
        };
        let normal = uses(None);
        let _ =
            writeln!(text, "{} -> {}", package.name, if normal.is_empty() { "(nothing)" } else { &normal });
        for kind in ["dev", "build"] {
            let names = uses(Some(kind));
            if !names.is_empty() {
                let _ = writeln!(text, "{} [{kind}] -> {names}", package.name);
            }
        }
    }
    text
}

/// Returns the index of a crate in [`DISPATCHER_LAYERS`].
fn layer(name: &str) -> Option<usize> {
    DISPATCHER_LAYERS.iter().position(|layer| layer.contains(&name))
}

/// The edges that must not exist, of whatever kind.
fn violations(packages: &[Package]) -> Vec<String> {
    let own: BTreeSet<&str> = packages.iter().map(|package| package.name.as_str()).collect();
    let proofs: BTreeSet<&str> =
        packages.iter().filter(|package| package.is_proof).map(|package| package.name.as_str()).collect();
    let mut found = Vec::new();
    // `test-features` has no code, and names crates only to enable their features.
    for package in packages.iter().filter(|package| package.name != "test-features") {
        let (from, proof) = (package.name.as_str(), package.is_proof);
        for dependency in &package.dependencies {
            let to = dependency.name.as_str();
            let dev = dependency.kind.as_deref() == Some("dev");
            let reason = if proofs.contains(to)
                && !proof
                && !dev
                && (from != "xtask" || !SHARED.contains(&to))
            {
                "nothing depends on tests/, but for the tests of a crate, and xtask on the harness and the tooling"
            } else if layer(from).is_some() && layer(from) <= layer(to) {
                "the dispatcher's crates use only lower layers: neither the engine nor a controller imports a controller"
            } else if layer(from).is_none() && layer(to).is_some() && to != "dispatcher" {
                "the dispatcher's parts are used only through the dispatcher"
            } else if layer(to).is_some() && !dev && dependency.features.iter().any(|it| it == "testing") {
                "`testing` exposes private state, so it is only for dev-dependencies"
            } else if from == "runner" && to == "coord" {
                "the runner knows no ZooKeeper"
            } else if to == ZOOKEEPER && from != "coord" {
                "only coord names the ZooKeeper client"
            } else if LEAVES.contains(&from) && own.contains(to) && (from, to) != ("proto", "text") {
                "it is a leaf: everybody uses it, it uses nobody"
            } else if to == "failpoints"
                && dependency.features.iter().any(|feature| feature == "enabled")
                && !dev
                && !proof
            {
                "a product build must have no fault to switch on: `enabled` is for dev-dependencies"
            } else if from == "election"
                && own.contains(to)
                && !["clock", "failpoints", "proto", "text"].contains(&to)
            {
                "the election is without IO"
            } else if from == "reachability" && own.contains(to) && !["clock", "election"].contains(&to) {
                "reachability is without IO: the node runs the probes"
            } else if from == "promises" && own.contains(to) && !["clock", "proto"].contains(&to) {
                "promises is without IO: the crate failsafe sends and stores them"
            } else if from == "task-store"
                && own.contains(to)
                && !["coord", "lifecycle", "msgpack", "ordered", "proto", "text"].contains(&to)
            {
                "the task database is without IO, and does not know its users"
            } else if to == "taskd" && from != "xtask" && !proof && !EXAMPLES.contains(&from) {
                "taskd is the program: no crate builds on it"
            } else if to == "node" && !["cli", "taskd"].contains(&from) && !proof {
                "node is the composition root: only the program and its commands build on it"
            } else if from == "audit"
                && own.contains(to)
                && !dev
                && !["clock", "lifecycle", "proto", "text"].contains(&to)
            {
                "the audit log depends on requests and responses, not on the components that serve them"
            } else if from == "diagnosis" && own.contains(to) && !dev && !["proto", "text"].contains(&to) {
                "the diagnosis is without IO: the node passes it plain data"
            } else if ["node-config", "tunnel"].contains(&from) && COMPONENTS.contains(&to) {
                "the doctor uses this crate without building the node's components"
            } else if to == "node-config"
                && !["cli", "doctor", "node", "setup", "tunnel"].contains(&from)
                && !proof
            {
                "components get their own options from the node, not its configuration"
            } else if to == "cli" && from != "taskd" {
                "the command line belongs to the program"
            } else if from == "client"
                && own.contains(to)
                && !dev
                && !["clock", "lifecycle", "msgpack", "proto", "task-spec", "text", "tls"].contains(&to)
            {
                "a program that only submits tasks builds nothing else of taskd"
            } else if to == "listener" && !["node", "taskd", "web"].contains(&from) && !proof {
                "only servers accept connections"
            } else if from == "task-spec" && own.contains(to) && !["proto", "text"].contains(&to) {
                "clients and nodes share the task document, so it uses neither"
            } else if from == "access" && own.contains(to) && to != "text" {
                "who may do what is decided without the cluster"
            } else if from == "addresses" && to == "coord" {
                "this machine's addresses know no cluster"
            } else if from == "keeper"
                && own.contains(to)
                && !["access", "clock"].contains(&to)
                && !(dev && to == "tooling")
            {
                "the keeper knows nobody but the clock, and who may connect"
            } else if from == "harness" && own.contains(to) && !["clock", "keeper", "removal"].contains(&to) {
                "what every test uses, uses the keeper at most"
            } else if to == "keeper" && !["node", "cli"].contains(&from) && !proof {
                "only the node, its command line and tests start a keeper, the others speak to one"
            } else if to.starts_with(WRITTEN_FOR) {
                "it belongs to users of a release: nobody builds on it"
            } else if to == "xtask" {
                "xtask is automation: nobody builds on it"
            } else {
                continue;
            };
            found.push(format!("{from} -> {to}: {reason}"));
        }
    }
    found
}

/// Lines that only one of the two has.
fn diff(old: &str, new: &str) -> String {
    let (before, after): (BTreeSet<&str>, BTreeSet<&str>) = (old.lines().collect(), new.lines().collect());
    let gone = old.lines().filter(|line| !after.contains(line)).map(|line| format!("  - {line}\n"));
    let come = new.lines().filter(|line| !before.contains(line)).map(|line| format!("  + {line}\n"));
    gone.chain(come).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    /// A dependency whose name ends in `!` has its failpoints enabled.
    fn package(name: &str, uses: &[(&str, Option<&str>)]) -> Package {
        let dependencies = uses
            .iter()
            .map(|(name, kind)| Dependency {
                name: name.trim_end_matches('!').to_owned(),
                kind: kind.map(str::to_owned),
                features: if name.ends_with('!') { vec!["enabled".to_owned()] } else { Vec::new() },
            })
            .collect();
        let proofs = ["harness", "conformance", "public-api", "faults", "model", "bench", "tooling"];
        let is_proof = proofs.contains(&name) || name.starts_with(WRITTEN_FOR);
        Package {
            name: name.to_owned(),
            dependencies,
            targets: Vec::new(),
            folder: Default::default(),
            is_proof,
        }
    }

    #[test]
    fn only_inner_edges_are_listed_and_dev_ones_apart() {
        let packages = [
            package("clock", &[("nix", None)]),
            package("coord", &[("clock", None), ("clock", Some("dev")), ("serde", None), (ZOOKEEPER, None)]),
        ];
        let text = render(&packages);
        let lines: Vec<_> = text.lines().skip(1).collect();
        assert_eq!(lines, ["clock -> (nothing)", "coord -> clock zookeeper-client", "coord [dev] -> clock"]);
    }

    #[test]
    fn forbidden_edges_are_named() {
        let rows: [(&str, &str, Option<&str>, &str); _] = [
            ("quorum", "harness", None, "nothing depends on tests/"),
            ("quorum", "harness", Some("dev"), ""),
            ("xtask", "harness", None, ""),
            ("xtask", "faults", None, "nothing depends on tests/"),
            ("task-engine", "runs", Some("dev"), "lower layers"),
            ("schedules", "notices", None, "lower layers"),
            ("runs", "dispatcher", Some("dev"), "lower layers"),
            ("placement", "task-engine", None, "lower layers"),
            ("runs", "task-engine", None, ""),
            ("node", "task-engine", None, "through the dispatcher"),
            ("runner", "coord", None, "knows no ZooKeeper"),
            ("quorum", ZOOKEEPER, Some("dev"), "only coord"),
            ("proto", "clock", None, "leaf"),
            ("task-store", "dispatcher", Some("dev"), "does not know its users"),
            ("task-store", "proto", None, ""),
            ("coord", "taskd", None, "is the program"),
            ("vip", "node", None, "composition root"),
            ("taskd", "node", None, ""),
            ("doctor", "node", None, "composition root"),
            ("doctor", "node-config", None, ""),
            ("runner", "node-config", None, "their own options"),
            ("node-config", "vip", None, "without building"),
            ("audit", "node", None, "composition root"),
            ("audit", "dispatcher", None, "requests and responses"),
            ("diagnosis", "quorum", None, "plain data"),
            ("diagnosis", "quorum", Some("dev"), ""),
            ("node", "cli", None, "belongs to the program"),
            ("client", "node", None, "composition root"),
            ("client", "runner", None, "submits tasks"),
            ("client", "harness", Some("dev"), ""),
            ("doctor", "listener", None, "only servers"),
            ("addresses", "coord", None, "no cluster"),
            ("hello-tasks", "taskd", None, ""),
            ("written-for-1", "taskd", None, ""),
            ("taskd", "written-for-1", Some("dev"), "users of a release"),
            ("taskd", "xtask", None, "automation"),
            ("quorum", "coord", None, ""),
            ("keeper", "clock", None, ""),
            ("keeper", "tooling", Some("dev"), ""),
            ("keeper", "harness", Some("dev"), "nobody but the clock"),
            ("harness", "keeper", None, ""),
            ("harness", "coord", None, "the keeper at most"),
            ("node", "keeper", None, ""),
            ("coord", "keeper", Some("dev"), "speak to one"),
            ("conformance", "harness", None, ""),
            ("taskd", "faults", Some("dev"), ""),
            ("taskd", "faults", None, "nothing depends on tests/"),
            ("hello-tasks", "harness", None, "nothing depends on tests/"),
            ("coord", "failpoints", None, ""),
            ("coord", "failpoints!", None, "no fault to switch on"),
            ("coord", "failpoints!", Some("dev"), ""),
            ("faults", "failpoints!", None, ""),
            ("election", "coord", None, "without IO"),
        ];
        for (from, to, kind, reason) in rows {
            let packages =
                [package(from, &[(to, kind)]), package("clock", &[]), package(to.trim_end_matches('!'), &[])];
            let found = violations(&packages);
            if reason.is_empty() {
                assert!(found.is_empty(), "{found:?}");
            } else {
                assert!(found.iter().any(|line| line.contains(reason)), "{from} -> {to}: {found:?}");
            }
        }
    }

    #[test]
    fn drift_is_shown_both_ways() {
        assert_eq!(diff("a\nb\n", "b\nc\n"), "  - a\n  + c\n");
    }
}
