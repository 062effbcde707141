//! Queries cargo for the product's libraries and for the compiled files of their dependencies.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

/// The build whose files rustdoc reads. Cargo compiles only what is out of date.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Build {
    /// `cargo check` of the root package, the cheapest build that suffices.
    Check,
    /// `cargo build --workspace --all-targets`, which CI has already run.
    AllTargets,
}

/// The root package and everything that it depends on, excluding development and build dependencies.
#[derive(Debug)]
pub(crate) struct Product {
    /// The libraries that are members of the workspace, by crate name.
    pub(crate) libraries: BTreeMap<String, Library>,
    /// The compatibility-relevant part of the version of every other library, by crate name.
    pub(crate) versions: BTreeMap<String, String>,
    /// Cargo's target directory.
    pub(crate) target: PathBuf,
}

/// The inputs that rustdoc needs for one library.
#[derive(Debug)]
pub(crate) struct Library {
    pub(crate) version: String,
    pub(crate) edition: String,
    pub(crate) source: PathBuf,
    pub(crate) compiled: PathBuf,
    /// The features that the product requests. Those that only tests enable are not public API.
    pub(crate) features: BTreeSet<String>,
    /// The compiled file of each direct dependency, by crate name.
    pub(crate) externs: BTreeMap<String, PathBuf>,
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_members: BTreeSet<String>,
    resolve: Resolve,
    target_directory: PathBuf,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    version: String,
    dependencies: Vec<Declared>,
}

/// A dependency as the manifest declares it.
#[derive(Deserialize)]
struct Declared {
    name: String,
    kind: Option<String>,
    features: Vec<String>,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    /// The name of its library.
    name: String,
    pkg: String,
    dep_kinds: Vec<DependencyKind>,
}

#[derive(Deserialize)]
struct DependencyKind {
    kind: Option<String>,
}

/// A `compiler-artifact` message.
#[derive(Deserialize)]
struct Artifact {
    package_id: String,
    target: Target,
    features: Vec<String>,
    filenames: Vec<PathBuf>,
    profile: Profile,
}

#[derive(Deserialize)]
struct Target {
    kind: Vec<String>,
    name: String,
    src_path: PathBuf,
    edition: String,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Finds the libraries of the package `root` in the workspace at `tree`.
pub(crate) fn product(tree: &Path, root: &str, build: Build) -> Result<Product> {
    let metadata: Metadata = serde_json::from_str(&cargo(tree, &["metadata", "--format-version=1"])?)
        .context("failed to parse the output of cargo metadata")?;
    let artifacts = artifacts(tree, root, build)?;
    let packages: HashMap<&str, &Package> = metadata.packages.iter().map(|one| (&*one.id, one)).collect();
    let nodes: HashMap<&str, &Node> = metadata.resolve.nodes.iter().map(|one| (&*one.id, one)).collect();
    let members = || metadata.packages.iter().filter(|one| metadata.workspace_members.contains(&one.id));
    let first = members().find(|one| one.name == root).with_context(|| format!("no package {root}"))?;

    let mut reached = Vec::new();
    let mut versions = BTreeMap::new();
    let mut seen = BTreeSet::from([&first.id]);
    // Breadth first: of two versions of a crate, the public API names the nearer one.
    let mut next = VecDeque::from([first]);
    while let Some(package) = next.pop_front() {
        let mut externs = BTreeMap::new();
        for dependency in nodes.get(&*package.id).into_iter().flat_map(|node| &node.deps) {
            // Dependencies for other platforms and for disabled features were not compiled.
            let is_normal = dependency.dep_kinds.iter().any(|kind| kind.kind.is_none());
            let Some(file) = artifacts.get(&dependency.pkg).map(Artifact::file).filter(|_| is_normal) else {
                continue;
            };
            externs.insert(dependency.name.clone(), file.to_owned());
            next.extend(packages.get(&*dependency.pkg).filter(|one| seen.insert(&one.id)));
        }
        let artifact =
            artifacts.get(&package.id).with_context(|| format!("cargo did not compile {}", package.name))?;
        if metadata.workspace_members.contains(&package.id) {
            reached.push((package, artifact, externs));
        } else {
            versions
                .entry(artifact.target.name.clone())
                .or_insert_with(|| compatible(&package.version).to_owned());
        }
    }

    let declared: Vec<&Declared> = reached.iter().flat_map(|(package, ..)| &package.dependencies).collect();
    let libraries = reached.into_iter().map(|(package, artifact, externs)| {
        let target = &artifact.target;
        let requests = declared.iter().filter(|one| one.name == package.name && one.kind.is_none());
        let library = Library {
            version: package.version.clone(),
            edition: target.edition.clone(),
            source: target.src_path.clone(),
            compiled: artifact.file().to_owned(),
            features: requests.flat_map(|one| one.features.iter().cloned()).collect(),
            externs,
        };
        (target.name.clone(), library)
    });
    Ok(Product { libraries: libraries.collect(), versions, target: metadata.target_directory.clone() })
}

/// Runs the build, and returns the compiled library of each package by its id.
fn artifacts(tree: &Path, root: &str, build: Build) -> Result<HashMap<String, Artifact>> {
    let args = match build {
        Build::Check => ["check", "--package", root],
        Build::AllTargets => ["build", "--workspace", "--all-targets"],
    };
    let messages = cargo(tree, &[&args[..], &["--message-format=json-render-diagnostics"]].concat())?;
    let mut artifacts: Vec<Artifact> = messages
        .lines()
        .filter_map(|line| serde_json::from_str::<Artifact>(line).ok())
        .filter(|one| !one.profile.test && (one.target.is("lib") || one.target.is("proc-macro")))
        .collect();
    // A package that macros or build scripts also use may be compiled twice. The product's copy is the one that is only checked,
    // or else the one with more features. It sorts last, and so replaces the other in the map.
    artifacts.sort_by_key(|one| (one.filenames.len() == 1, one.features.len()));
    Ok(artifacts.into_iter().map(|one| (one.package_id.clone(), one)).collect())
}

impl Artifact {
    /// Returns the metadata file, or the shared library of a procedural macro.
    fn file(&self) -> &Path {
        let metadata = self.filenames.iter().find(|file| file.extension().is_some_and(|end| end == "rmeta"));
        metadata.or(self.filenames.first()).map_or(Path::new(""), PathBuf::as_path)
    }
}

impl Target {
    fn is(&self, kind: &str) -> bool {
        self.kind.iter().any(|one| one == kind)
    }
}

/// The part of a version that changes when something may break: `1` of `1.54.0`, `0.38` of `0.38.1`.
fn compatible(version: &str) -> &str {
    let parts = if version.starts_with("0.") { 2 } else { 1 };
    version.match_indices('.').nth(parts - 1).map_or(version, |(at, _)| &version[..at])
}

/// Runs cargo and returns its standard output.
fn cargo(tree: &Path, args: &[&str]) -> Result<String> {
    let output = Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
        .current_dir(tree)
        .args(args)
        .arg("--quiet")
        .stderr(Stdio::inherit())
        .output()
        .context("failed to run cargo")?;
    ensure!(output.status.success(), "cargo {} failed ({})", args.join(" "), output.status);
    Ok(String::from_utf8(output.stdout)?)
}
