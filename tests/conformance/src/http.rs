//! schemathesis against a node: it makes requests from `docs/openapi.json`, valid ones and others, and compares the answers with it.
//!
//! The node runs no commands, since some of the requests submit what they make up.

use std::fs;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use clap::Args;
use harness::{Daemon, Interrupt, free_ports, process};
use nix::sys::signal::Signal;
use tooling::local::{self, RunDir};
use tooling::workspace::{Profile, Workspace};

use super::python::{Needs, Python};

const DOCUMENT: &str = "docs/openapi.json";
const NEEDS: Needs = Needs {
    name: "schemathesis",
    requirements: "tests/conformance/schemathesis/requirements.txt",
    proof: "import schemathesis",
};
/// What an answer must keep.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,\
                      response_headers_conformance,unsupported_method";
/// One has no end, and the other says "no" with 503.
const EXCLUDED: [&str; 2] = ["/v1/events", "/holds/{service}"];
const READY_WITHIN: Duration = Duration::from_secs(30);
const STOP_WITHIN: Duration = Duration::from_secs(10);

#[derive(Args, Debug)]
pub(crate) struct Options {
    /// The same seed makes the same requests
    #[arg(long, default_value_t = 21)]
    seed: u64,
    /// Requests of each kind for each call
    #[arg(long, value_name = "N", default_value_t = 10)]
    examples: u32,
    /// The longest that it may take, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    timeout: u64,
}

pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let python = Python::prepare(workspace, NEEDS)?;
    let taskd = workspace.build_taskd(Profile::Dev)?;
    let runs = workspace.target.join("run");
    local::sweep(&runs);
    let dir = RunDir::create(&runs)?;
    let port = free_ports(Ipv4Addr::LOCALHOST, 2)?;
    let address = format!("127.0.0.1:{}", port + 1);

    let config = dir.path().join("taskd.toml");
    let text = format!(
        "[node]\nid = \"n1\"\nlisten = \"127.0.0.1:{port}\"\nsocket = \"\"\ndata_dir = {:?}\n\
         [http]\nlisten = \"{address}\"\n\
         [coordination]\nembedded = true\nembedded_listen = \"127.0.0.1:0\"\n\
         [vip]\nbackend = \"dry-run\"\n",
        dir.path().join("n1")
    );
    fs::write(&config, text).with_context(|| format!("failed to write {}", config.display()))?;
    let mut node = Daemon::new("the node", dir.path().join("n1.log"));
    let mut serve = process::tied_to_us(&taskd, Signal::SIGKILL, None);
    process::without_settings(&mut serve);
    node.start(serve.arg("serve").arg("--config").arg(&config).stdin(Stdio::null()))?;
    let leads = interrupt.until(READY_WITHIN, || {
        let mut status = Command::new(&taskd);
        status.args(["cluster", "status", "--addr", &format!("127.0.0.1:{port}")]);
        Ok(process::succeeds(&mut status).then_some(()))
    })?;
    if leads.is_none() {
        bail!("the node does not lead within {READY_WITHIN:?}:\n{}", node.last_words());
    }

    let mut command =
        process::tied_to_us(python.program().with_file_name("schemathesis"), Signal::SIGKILL, None);
    command
        .current_dir(dir.path())
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .arg("run")
        .arg(workspace.root.join(DOCUMENT))
        .args([
            "--url",
            &format!("http://{address}"),
            "--checks",
            CHECKS,
            "--phases",
            "examples,coverage,fuzzing",
        ])
        .args(EXCLUDED.iter().flat_map(|path| ["--exclude-path", path]))
        .args(["--request-timeout", "60", "--warnings", "off", "--no-shrink"])
        .args(["--seed", &options.seed.to_string(), "--max-examples", &options.examples.to_string()]);
    let output = process::output(&mut command, Duration::from_secs(options.timeout))?;
    println!("{}", output.stdout.trim());
    let Some(ended) = node.ended()? else {
        node.stop(STOP_WITHIN)?;
        if !output.status.success() {
            bail!("the node does not answer as {DOCUMENT} says: {}", output.stderr.trim());
        }
        return Ok(());
    };
    bail!("the node has ended with {ended}:\n{}", node.last_words());
}
