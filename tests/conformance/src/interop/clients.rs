//! Generates API clients, type-checks a program that uses each of them, and runs it against the node.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::Daemon;
use harness::cluster::Host;
use tooling::install;
use tooling::workspace::Workspace;

use super::Check;
use super::site::Site;
use crate::python::{Needs, Python};

const PYTHON: Needs = Needs {
    name: "openapi-python-client",
    requirements: "tests/conformance/interop/python/requirements.txt",
    proof: "import mypy, openapi_python_client",
};
const PYTHON_PROJECT: &str = "tests/conformance/interop/python";
const TYPESCRIPT_PROJECT: &str = "tests/conformance/interop/typescript";
const STEP_WITHIN: Duration = Duration::from_secs(600);

pub(super) fn python(workspace: &Workspace, document: PathBuf) -> Result<Check> {
    let python = Python::prepare(workspace, PYTHON)?;
    let project = workspace.root.join(PYTHON_PROJECT);
    // The generator looks for ruff on the path.
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(
        [python.program().with_file_name("")].into_iter().chain(std::env::split_paths(&path)),
    )?;
    Ok(Box::new(move |site| {
        for file in ["client.py", "mypy.ini"] {
            fs::copy(project.join(file), site.dir.join(file))?;
        }
        let python = |args: &[&str]| {
            let mut command = python.command();
            command.current_dir(&site.dir).env("PATH", &path).args(args);
            command
        };
        let mut generator = python(&["-m", "openapi_python_client", "generate"]);
        generator.args(["--meta", "none", "--output-path", "taskd_client", "--path"]).arg(document);
        let log = step(site, "openapi-python-client", &mut generator)?;
        // The generator cannot send this released media type, and uses the alternative that the document offers.
        let expected = log.matches("Unsupported content type text/plain").count();
        ensure!(
            log.matches("WARNING").count() <= expected.min(1),
            "openapi-python-client printed warnings:\n{log}"
        );
        step(site, "mypy", &mut python(&["-m", "mypy", "client.py", "taskd_client"]))?;
        step(site, "client.py", &mut python(&["client.py"])).map(drop)
    }))
}

pub(super) fn typescript(workspace: &Workspace, document: PathBuf) -> Result<Check> {
    let project = install::npm_project(workspace, TYPESCRIPT_PROJECT, "openapi-typescript")?;
    Ok(Box::new(move |site| {
        let node = |script: &str| {
            let mut command = Host::Loopback.command("node");
            command.current_dir(&project).arg(script);
            command
        };
        let mut generator = node("node_modules/.bin/openapi-typescript");
        let log = step(site, "openapi-typescript", generator.arg(document).args(["--output", "taskd.d.ts"]))?;
        // Warnings do not affect the exit code.
        ensure!(!log.contains('⚠'), "openapi-typescript printed warnings:\n{log}");
        step(site, "tsc", &mut node("node_modules/.bin/tsc"))?;
        step(site, "client.js", &mut node("client.js")).map(drop)
    }))
}

/// Runs a command with the node's URL and a token in its environment, and returns its output.
fn step(site: &Site, name: &str, command: &mut Command) -> Result<String> {
    command
        .env("NODE_URL", format!("http://127.0.0.1:{}", site.port))
        .env("NODE_TOKEN", &site.operator_token);
    let mut process = Daemon::new(name, site.dir.join(format!("{name}.log")));
    process.start(command)?;
    let status = site.interrupt.poll(&format!("the exit of {name}"), STEP_WITHIN, || process.ended())?;
    ensure!(status.success(), "{name} failed ({status}):\n{}", process.last_words());
    Ok(fs::read_to_string(process.log())?)
}
