//! Checks the grouping of `crates/`: every crate belongs to a subsystem, and dependencies between subsystems point downward.

use std::path::Path;

use crate::workspace::Package;

/// The directories of `crates/`, lowest layer first. Subsystems in the same layer never import each other.
const LAYERS: [&[&str]; 6] = [
    &["support"],
    &["proto"],
    &["coord"],
    &["failsafe"],
    &["archive", "dispatcher", "notify", "quorum", "runner", "vip", "worker"],
    &["taskd"],
];

/// Describes the crates that are misplaced below `root`, and the dependencies that do not point downward.
pub(super) fn violations(root: &Path, packages: &[Package]) -> Vec<String> {
    let crates = root.join("crates");
    let mut found = Vec::new();
    let mut placed = Vec::new();
    for package in packages {
        let Ok(path) = package.folder.strip_prefix(&crates) else { continue };
        match Subsystem::of(&package.name, path) {
            Some(subsystem) => placed.push((package, subsystem)),
            None => found.push(format!(
                "{0}: move it to crates/SUBSYSTEM/{0}, or add a subsystem to {1}",
                package.name,
                file!()
            )),
        }
    }
    for (package, from) in &placed {
        for dependency in &package.dependencies {
            let Some((_, to)) = placed.iter().find(|(other, _)| other.name == dependency.name) else {
                continue;
            };
            if to.name != from.name && to.layer >= from.layer {
                found.push(format!(
                    "{} -> {}: crates/{} is not in a lower layer than crates/{}",
                    package.name, dependency.name, to.name, from.name
                ));
            }
        }
    }
    found
}

struct Subsystem {
    name: &'static str,
    /// The index in [`LAYERS`].
    layer: usize,
}

impl Subsystem {
    /// Returns the subsystem of a package, if its `path` below `crates/` is the subsystem's directory or a child with its name.
    fn of(package: &str, path: &Path) -> Option<Self> {
        LAYERS.iter().enumerate().find_map(|(layer, names)| {
            let name = names.iter().find(|name| {
                let directory = Path::new(name);
                if package == **name { path == directory } else { path == directory.join(package) }
            })?;
            Some(Self { name, layer })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    fn package(path: &str, uses: &[&str]) -> Package {
        let name = |path: &str| path.rsplit('/').next().unwrap().to_owned();
        let dependency = |path: &&str| Dependency { name: name(path), kind: None, features: Vec::new() };
        let dependencies = uses.iter().map(dependency).collect();
        Package {
            name: name(path),
            dependencies,
            targets: Vec::new(),
            folder: Path::new("/repo").join(path),
            is_proof: false,
        }
    }

    #[test]
    fn dependencies_stay_in_a_subsystem_or_point_downward() {
        for (from, to, is_allowed) in [
            ("crates/quorum", "crates/quorum/election", true),
            ("crates/runner", "crates/failsafe/promises", true),
            ("crates/taskd/node", "crates/vip", true),
            ("tests/faults", "crates/taskd", true),
            ("crates/quorum", "crates/runner", false),
            ("crates/dispatcher", "crates/quorum", false),
            ("crates/dispatcher/task-engine", "crates/runner", false),
            ("crates/dispatcher/task-engine", "crates/runner/removal", false),
            ("crates/coord/keeper", "crates/taskd/node-config", false),
            ("crates/support/clock", "crates/proto", false),
        ] {
            let found = violations(Path::new("/repo"), &[package(from, &[to]), package(to, &[])]);
            assert_eq!(found.is_empty(), is_allowed, "{from} -> {to}: {found:?}");
        }
    }

    #[test]
    fn a_crate_outside_a_subsystem_is_rejected() {
        for path in ["crates/election", "crates/other/election", "crates/quorum/rules/election"] {
            let found = violations(Path::new("/repo"), &[package(path, &[])]);
            assert!(matches!(&found[..], [line] if line.contains("move it to crates/")), "{path}: {found:?}");
        }
    }
}
