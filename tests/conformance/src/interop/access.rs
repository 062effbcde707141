//! The manual's proxy configurations, in front of a node with the packaged access rules.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tooling::install::Unpacked;

use super::proxy::Proxy;
use super::site::Site;
use super::{PROMPTLY, curl};

const PACKAGED: &str = include_str!("../../../../etc/access.toml");

/// The longest wait that a node permits, in milliseconds.
const WAIT_MS: u64 = 25_000;

/// Starts a separate node in a subdirectory of `parent`, and checks each proxy.
pub(super) fn check(parent: &Site, taskd: &Path, nginx: &Unpacked, haproxy: &Unpacked) -> Result<()> {
    let dir = parent.dir.join("access");
    fs::create_dir(&dir)?;
    let roles = PACKAGED.replace("\noperator = [", "\noperator = ['token:ci', ");
    let (site, mut node) = Site::with_roles(taskd, &dir, &roles, &parent.interrupt)?;
    expect(site.port, "/v1/tasks", &[], 200).context("a local user")?;
    for mut proxy in [Proxy::nginx(&site, nginx)?, Proxy::haproxy(&site, haproxy)?] {
        proxy.start(&site.interrupt)?;
        let checked = tokens(&site, proxy.port).and_then(|()| limits(&site, proxy.port));
        checked.with_context(|| proxy.process.name().to_owned())?;
    }
    let released = format!(
        "location / {{ proxy_pass http://127.0.0.1:{}; proxy_set_header Host $http_host; }}",
        site.port
    );
    let mut proxy = Proxy::nginx_with(&site, nginx, &released)?;
    proxy.start(&site.interrupt)?;
    tokens(&site, proxy.port).context("nginx as documented in release 0.3")?;
    node.process.stop(PROMPTLY)?;
    Ok(())
}

fn expect(port: u16, path: &str, options: &[&str], expected: u16) -> Result<()> {
    let status = curl::send(curl::get(port, path).args(options))?.status;
    ensure!(status == expected, "{path} with {options:?} returned {status}, expected {expected}");
    Ok(())
}

/// Checks that the API needs a token, and that a browser can log in.
fn tokens(site: &Site, port: u16) -> Result<()> {
    for path in ["/v1/tasks", "/v1/status", "/v1/events", "/v1/me", "/metrics"] {
        expect(port, path, &[], 401)?;
    }
    for options in [
        ["--json", r#"{"kind": "noop"}"#],
        ["--user", "ada:password"],
        ["--oauth2-bearer", "wrong"],
        ["--header", "Connection: Taskd-Require-Token"],
    ] {
        expect(port, "/v1/tasks", &options, 401)?;
    }
    expect(port, "/v1/tasks", &["--oauth2-bearer", &site.operator_token], 200)?;
    expect(port, "/readyz", &[], 200)?;
    expect(port, "/", &[], 200)?;
    let jar = site.dir.join(format!("cookies-{port}")).display().to_string();
    let login = json!({ "token": site.operator_token }).to_string();
    expect(port, "/v1/login", &["--json", &login, "--cookie-jar", &jar], 204)?;
    expect(port, "/v1/tasks", &["--cookie", &jar], 200)
}

/// Submits a batch of almost 8 MiB that no worker runs, and waits for one of its tasks for as long as the node permits.
fn limits(site: &Site, port: u16) -> Result<()> {
    let wait = Duration::from_millis(WAIT_MS);
    let post = |path: &str, body: Value| -> Result<Value> {
        let file = site.dir.join("request.json");
        fs::write(&file, body.to_string())?;
        let mut request = curl::get(port, path);
        request.args(["--oauth2-bearer", &site.operator_token, "--json", &format!("@{}", file.display())]);
        curl::send_within(&mut request, wait + PROMPTLY)?.json()
    };
    // Payloads may total 4 MiB, and escaping doubles their size.
    let tasks = vec![json!({ "kind": "idle", "worker": true, "payload": "\n".repeat(32_000) }); 125];
    let batch = post("/v1/tasks", json!({ "tasks": tasks }))?;
    ensure!((0..tasks.len()).all(|n| batch["tasks"][n]["id"].is_string()), "tasks were rejected: {batch}");
    let start = Instant::now();
    let response = post("/v1/tasks/wait", json!({ "ids": [batch["tasks"][0]["id"]], "wait_ms": WAIT_MS }))?;
    ensure!(start.elapsed() >= wait.mul_f32(0.9), "the wait returned early: {response}");
    Ok(())
}
