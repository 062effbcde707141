//! Prometheus with the scrape job of docs/guides/monitoring.md and the packaged alert rules.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use harness::cluster::Host;
use harness::{Daemon, free_ports};
use serde_json::{Value, json};
use tooling::install::Unpacked;

use super::site::{NODE, Site};
use super::{PROMPTLY, curl};

pub(super) fn check(site: &Site, package: &Unpacked, rules: &Path) -> Result<()> {
    let port = free_ports(Ipv4Addr::LOCALHOST, 1)?;
    let mut server = start(site, package, rules, port)?;
    // Polls an endpoint of Prometheus' API until `ready` accepts its data.
    let mut wait_for = |what: &str, path: &str, ready: &dyn Fn(&Value) -> bool| {
        let mut data = Value::Null;
        let found = site.interrupt.poll(what, 2 * PROMPTLY, || {
            ensure!(server.ended()?.is_none(), "Prometheus exited:\n{}", server.last_words());
            site.interrupt.sleep(10 * harness::POLL)?;
            // Requests fail until the server is ready.
            if let Ok(mut response) =
                curl::send(&mut curl::get(port, path)).and_then(|response| response.json())
            {
                data = response["data"].take();
            }
            Ok(ready(&data).then_some(()))
        });
        found.with_context(|| format!("{path} returned {data}")).map(|()| data)
    };

    let targets = wait_for("the first scrape", "/api/v1/targets", &|data| {
        data["activeTargets"][0]["health"].as_str().is_some_and(|health| health != "unknown")
    })?;
    let target = &targets["activeTargets"][0];
    ensure!(target["health"] == "up", "the target {} is down: {}", target["scrapeUrl"], target["lastError"]);
    wait_for("a sample of taskd_leader", "/api/v1/query?query=taskd_leader", &|data| {
        data["result"][0]["value"][1] == "1"
    })?;
    let count = fs::read_to_string(rules)?.matches("- alert:").count();
    wait_for(
        "an evaluation of every rule without an error or an alert",
        "/api/v1/rules?type=alert",
        &|data| {
            let groups = data["groups"].as_array().into_iter().flatten();
            let rules = groups.filter_map(|group| group["rules"].as_array()).flatten();
            count > 0
                && rules.filter(|rule| rule["health"] == "ok" && rule["state"] == "inactive").count() == count
        },
    )?;
    Ok(())
}

fn start(site: &Site, package: &Unpacked, rules: &Path, port: u16) -> Result<Daemon> {
    // JSON is valid YAML.
    let config = json!({
        "global": { "scrape_interval": "5s", "evaluation_interval": "5s" },
        "rule_files": [rules],
        "scrape_configs": [{
            "job_name": "taskd",
            "scheme": "https",
            "tls_config": { "ca_file": site.ca },
            "authorization": { "credentials": site.reader_token },
            "static_configs": [{ "targets": [format!("{NODE}:{}", site.port)] }],
        }],
    });
    fs::write(site.dir.join("prometheus.yml"), format!("{config:#}"))?;
    fs::write(site.dir.join("hosts"), format!("127.0.0.1 localhost {NODE}\n"))?;

    // The node's name resolves only in this private mount namespace.
    let mut command = Host::Loopback.command("unshare");
    command.current_dir(&site.dir).args(["--map-root-user", "--mount"]);
    command.args(["sh", "-c", r#"mount --bind hosts /etc/hosts && exec "$@""#, "sh"]);
    command.arg(package.path("usr/bin/prometheus"));
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
    let mut server = Daemon::new("prometheus", site.dir.join("prometheus.log"));
    server.start(command.arg(format!("--web.listen-address=127.0.0.1:{port}")))?;
    Ok(server)
}
