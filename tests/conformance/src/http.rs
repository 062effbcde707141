//! schemathesis against a node: it makes requests from `docs/openapi.json`, valid ones and others, and compares the answers with it.
//!
//! The node runs no commands, since some of the requests submit what they make up.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, bail};
use clap::Args;
use harness::cluster::{Host, Node, NodeConfig};
use harness::{Interrupt, free_ports, process};
use nix::sys::signal::Signal;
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
    let dir = workspace.run_dir()?;
    let port = free_ports(Ipv4Addr::LOCALHOST, 2)?;
    let address = format!("127.0.0.1:{}", port + 1);

    let mut config = NodeConfig::standard("n1", &format!("127.0.0.1:{port}"), "", &dir.path().join("n1"));
    config.embed();
    config.set_quoted("node.socket", "");
    config.set_quoted("http.listen", &address);
    let mut node = Node::new(config, dir.path(), &taskd, Host::Loopback)?;
    node.start()?;
    node.wait_leader(READY_WITHIN, &interrupt)?;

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
    node.check_alive()?;
    node.process.stop(STOP_WITHIN)?;
    if !output.status.success() {
        bail!("the node does not answer as {DOCUMENT} says: {}", output.stderr.trim());
    }
    Ok(())
}
