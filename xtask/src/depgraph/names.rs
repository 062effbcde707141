//! Checks the names of the packages in `crates/`.
//!
//! An application that depends on taskd selects these packages and its own with the same `--package` flag, so
//! their names have a prefix. Libraries have the name of their directory, because log filters refer to it.

use std::fs;

use anyhow::{Context, Result};

use crate::workspace::{Package, Workspace};

const PREFIX: &str = "taskd-";

/// The packages that have the name of their directory.
const UNCHANGED: [&str; 7] =
    ["dispatcher", "quorum", "runner", "taskd", "taskd-worker", "typestate-derive", "vip"];

/// The package in `crates/worker`, whose prefixed name belongs to the public SDK.
const WORKER_CORE: &str = "taskd-worker-core";

/// Describes the misnamed packages and libraries, and the profile overrides that match no package.
pub(super) fn violations(workspace: &Workspace) -> Result<Vec<String>> {
    let crates = workspace.root.join("crates");
    let product = workspace.packages.iter().filter(|package| package.folder.starts_with(&crates));
    let mut found: Vec<String> = product.filter_map(misnamed).collect();
    let read = |file: &str| {
        fs::read_to_string(workspace.root.join(file)).with_context(|| format!("failed to read {file}"))
    };
    let (manifest, lock) = (read("Cargo.toml")?, read("Cargo.lock")?);
    let unknown = unknown_overrides(&manifest, &lock);
    found
        .extend(unknown.iter().map(|name| format!("Cargo.toml: a profile names the unknown package {name}")));
    Ok(found)
}

/// Returns the packages under their short names, which the other rules and the snapshot use.
pub(super) fn shortened(packages: &[Package]) -> Vec<Package> {
    let mut packages = packages.to_vec();
    for package in &mut packages {
        package.name = short_name(&package.name).to_owned();
        for dependency in &mut package.dependencies {
            dependency.name = short_name(&dependency.name).to_owned();
        }
    }
    packages.sort_by(|a, b| a.name.cmp(&b.name));
    packages
}

fn short_name(package: &str) -> &str {
    match package {
        WORKER_CORE => "worker",
        _ if UNCHANGED.contains(&package) => package,
        _ => package.strip_prefix(PREFIX).unwrap_or(package),
    }
}

fn misnamed(package: &Package) -> Option<String> {
    let directory = package.folder.file_name()?.to_str()?;
    let expected = match directory {
        "worker" => WORKER_CORE.to_owned(),
        _ if UNCHANGED.contains(&directory) => directory.to_owned(),
        _ => format!("{PREFIX}{directory}"),
    };
    if package.name != expected {
        return Some(format!("{}: rename the package to {expected}", package.name));
    }
    let expected = directory.replace('-', "_");
    let library = package.targets.iter().find(|target| target.kind == ["lib"])?;
    (library.name != expected).then(|| format!("{}: set `name = {expected:?}` under [lib]", package.name))
}

/// Returns the packages that a profile overrides and the lock file lacks. Cargo only warns about them.
fn unknown_overrides<'a>(manifest: &'a str, lock: &str) -> Vec<&'a str> {
    let mut names = Vec::new();
    let mut is_in_overrides = false;
    for line in manifest.lines().filter(|line| !line.starts_with('#')) {
        if let Some(header) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            let keys: Vec<_> = header.split('.').collect();
            is_in_overrides = matches!(keys[..], ["profile", _, "package"]);
            if let ["profile", _, "package", name] = keys[..] {
                names.push(name);
            }
        } else if is_in_overrides {
            names.extend(line.split_once('.').map(|(name, _)| name));
        }
    }
    names.retain(|name| *name != "\"*\"" && !lock.contains(&format!("\nname = \"{name}\"\n")));
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Target;

    #[test]
    fn packages_have_the_prefix_and_libraries_do_not() {
        for (directory, name, library, hint) in [
            ("task-store", "taskd-task-store", "task_store", None),
            ("task-store", "task-store", "task_store", Some("rename the package to taskd-task-store")),
            ("task-store", "taskd-task-store", "taskd_task_store", Some("name = \"task_store\"")),
            ("worker", "taskd-worker-core", "worker", None),
            ("taskd-worker", "taskd-worker", "taskd_worker", None),
            ("vip", "vip", "vip", None),
        ] {
            let package = Package {
                name: name.to_owned(),
                dependencies: Vec::new(),
                targets: vec![Target {
                    name: library.to_owned(),
                    kind: vec!["lib".to_owned()],
                    doctest: false,
                }],
                folder: directory.into(),
                is_proof: false,
            };
            let found = misnamed(&package);
            assert_eq!(found.is_some(), hint.is_some(), "{name}: {found:?}");
            assert!(found.unwrap_or_default().contains(hint.unwrap_or_default()), "{name}");
            assert_eq!(short_name(name), directory);
        }
    }

    #[test]
    fn overrides_of_unknown_packages_are_found() {
        let manifest = "[package]\nversion.workspace = true\n[profile.dev.package.\"*\"]\ndebug = false\n\
            [profile.dev.package.snip]\n[profile.release.package]\n# Hot. Very.\n\
            cli.opt-level = 3\ntaskd-cli.opt-level = 3\n";
        assert_eq!(unknown_overrides(manifest, "[[package]]\nname = \"taskd-cli\"\n"), ["snip", "cli"]);
    }
}
