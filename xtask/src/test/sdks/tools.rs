//! Finds or installs the servers and frameworks that the suites in `tests/workers` use.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::Result;
use harness::process;
use tooling::released::RELEASES;
use tooling::sdk;

use crate::install::{self, Program, Unpacked, if_available};
use crate::workspace::Workspace;

/// The environment variables that locate the tools. A test is skipped if its variable is absent.
pub(super) type Variables = BTreeMap<&'static str, OsString>;

/// Provides HAProxy, PgBouncer, PostgreSQL, curl and jq, as far as they are available.
pub(super) fn servers(workspace: &Workspace) -> Result<Variables> {
    let mut variables = Variables::new();
    let mut libraries = Vec::new();
    for (variable, name) in [("TASKD_HAPROXY", "haproxy"), ("TASKD_PGBOUNCER", "pgbouncer")] {
        if let Ok(program) = if_available(Program::ensure(workspace, name, name, "usr/sbin"))? {
            variables.insert(variable, program.path.into());
            libraries.extend(program.library_path);
        }
    }
    if !libraries.is_empty() {
        variables.insert("LD_LIBRARY_PATH", std::env::join_paths(libraries)?);
    }
    if let Ok(dir) = if_available(postgres(workspace))? {
        variables.insert("TASKD_POSTGRES", dir.into());
    }
    // The tests find these on the path, and are skipped without them.
    let _ = if_available(install::programs(&[("curl", "curl"), ("jq", "jq")]))?;
    Ok(variables)
}

/// Provides the frameworks of `examples/agents`, as far as their interpreters are available.
pub(super) fn agents(workspace: &Workspace) -> Result<Variables> {
    let mut variables = Variables::new();
    if let Ok(python) = if_available(sdk::agents_python(workspace))? {
        variables.insert("TASKD_AGENTS_PYTHON", python.into());
    }
    let project = install::npm_project(workspace, "examples/agents/typescript", "agents-typescript");
    if let Ok(project) = if_available(project)? {
        variables.insert("TASKD_AGENTS_TYPESCRIPT", project.into());
    }
    Ok(variables)
}

/// Returns a variable `TASKD_RELEASE_N` for each released binary that is available without a build.
pub(super) fn released(workspace: &Workspace) -> Result<Vec<(String, PathBuf)>> {
    let mut variables = Vec::new();
    for release in RELEASES {
        if let Ok(binary) = if_available(release.find(workspace))? {
            variables.push((format!("TASKD_RELEASE_{}", release.format), binary));
        }
    }
    Ok(variables)
}

/// Returns the directory of the server on `PATH`, or else the root of Debian's unpacked package.
fn postgres(workspace: &Workspace) -> Result<PathBuf> {
    match process::find("postgres") {
        Some(server) => Ok(server.canonicalize()?.with_file_name("")),
        None => Ok(Unpacked::postgres(workspace)?.path("")),
    }
}

/// Installs the tools of the long tests that pytest's `args` select.
pub(super) fn for_long_tests(workspace: &Workspace, args: &[String]) -> Result<Variables> {
    install::zookeeper()?;
    let mentions = |text: &str| args.iter().any(|arg| arg.contains(text));
    let is_selected = |file: &str| mentions(file) || !mentions(".py");
    let mut variables = Variables::new();
    if is_selected("test_frameworks.py") || is_selected("test_recipes.py") {
        let python =
            install::virtual_env(workspace, "tests/workers/frameworks/requirements.txt", "frameworks")?;
        variables.insert("TASKD_FRAMEWORKS_PYTHON", python.into());
    }
    if is_selected("test_recipes.py") {
        install::programs(&[("podman", "podman"), ("runc", "runc")])?;
    }
    if is_selected("test_frameworks.py") {
        let nest = install::npm_project(workspace, "tests/workers/frameworks/nest", "nest")?;
        variables.insert("TASKD_NEST", nest.into());
    }
    if is_selected("test_hot_reload.py") {
        let bundlers = install::npm_project(workspace, "tests/workers/frameworks/bundlers", "bundlers")?;
        variables.insert("TASKD_BUNDLERS", bundlers.into());
    }
    if is_selected("test_outbox_libraries.py") {
        let libraries = install::npm_project(workspace, "tests/workers/libraries", "libraries")?;
        variables.insert("TASKD_LIBRARIES", libraries.into());
    }
    if is_selected("test_values_faults.py") {
        install::programs(&[("curl", "curl")])?;
        variables.insert("TASKD_SEAWEEDFS", install::seaweedfs(workspace)?.into());
    }
    Ok(variables)
}
