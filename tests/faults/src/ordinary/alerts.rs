//! Prometheus with the packaged alert rules.
//!
//! An operation takes seconds here and may take hours in production. A pending alert in a state that can last is therefore as wrong
//! as one that fires.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use harness::cluster::Host;
use harness::{Daemon, Interrupt};
use serde_json::{Value, json};

use super::Tools;
use super::day::WITHIN;
use crate::installed::{HTTP_PORT, Site};
use crate::lab::PEOPLE;

/// The API's address on the operator's host.
const ADDRESS: &str = "127.0.0.1:9090";
const RULES: &str = "etc/prometheus/taskd.rules.yml";
/// The alert that the workload causes on purpose, with its suspended workflow.
const SUSPENDED_ALERT: &str = "TaskdWorkflowsSuspended";
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// A server that scrapes all machines. Dropping it kills it.
#[derive(Debug)]
pub(super) struct Prometheus {
    server: Daemon,
    host: Host,
    /// The time until which firing alerts have been reported.
    checked: SystemTime,
}

impl Prometheus {
    pub(super) fn start(site: &Site, tools: &Tools) -> Result<Self> {
        let targets: Vec<_> = site.ground.nodes.iter().map(|(_, ip)| format!("{ip}:{HTTP_PORT}")).collect();
        // JSON is valid YAML.
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "500ms" },
            "rule_files": [tools.root.join(RULES)],
            "scrape_configs": [{
                "job_name": "taskd",
                "scheme": "https",
                "tls_config": { "ca_file": site.credentials.http_certificate() },
                "authorization": { "credentials": site.credentials.prometheus.token },
                "static_configs": [{ "targets": targets }],
            }],
        });
        let (dir, host) = (&site.lab.dir, Host::on(&site.lab.net, PEOPLE));
        fs::write(dir.join("prometheus.yml"), format!("{config:#}"))?;
        let mut command = host.command(tools.prometheus.path("usr/bin/prometheus"));
        command.current_dir(dir).env("TZ", "UTC").arg(format!("--web.listen-address={ADDRESS}"));
        let mut server = Daemon::new("prometheus", dir.join("prometheus.log"));
        server.start(command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]))?;
        Ok(Self { server, host, checked: SystemTime::now() })
    }

    /// Returns the data of an endpoint of the API.
    fn get(&self, path: &str) -> Result<Value> {
        let response = self.host.enter(|| {
            let (mut stream, mut response) = (TcpStream::connect(ADDRESS)?, String::new());
            stream.set_read_timeout(Some(WITHIN))?;
            stream.write_all(format!("GET /api/v1/{path} HTTP/1.0\r\n\r\n").as_bytes())?;
            stream.read_to_string(&mut response).map(|_| response)
        })?;
        let response =
            response.with_context(|| format!("Prometheus does not respond: {}", self.server.last_words()))?;
        let body =
            response.split_once("\r\n\r\n").and_then(|(_, body)| serde_json::from_str::<Value>(body).ok());
        let data = body.filter(|body| body["status"] == "success").map(|mut body| body["data"].take());
        data.with_context(|| format!("Prometheus rejected {path}: {response}"))
    }

    /// Evaluates an expression, and returns the value of each series by one of its labels.
    pub(super) fn query(&self, expression: &str, label: &str) -> Result<BTreeMap<String, f64>> {
        let encoded: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.get(&format!("query?query={encoded}"))?;
        let sample = |series: &Value| {
            let name = series["metric"][label].as_str().unwrap_or_default().to_owned();
            Some((name, series["value"][1].as_str()?.parse().ok()?))
        };
        Ok(data["result"].as_array().into_iter().flatten().filter_map(sample).collect())
    }

    /// Waits until the rules have been evaluated on samples from after this call, and no alert is pending or firing.
    pub(super) fn wait_quiet(&self, interrupt: &Interrupt) -> Result<()> {
        let begun = SystemTime::now();
        let mut scraped = None;
        loop {
            match self.check_quiet(begun, &mut scraped) {
                Err(_) if begun.elapsed()? < WITHIN => interrupt.sleep(QUERY_INTERVAL)?,
                result => return result,
            }
        }
    }

    /// `scraped` receives the time at which every running node had been scraped since `begun`.
    fn check_quiet(&self, begun: SystemTime, scraped: &mut Option<SystemTime>) -> Result<()> {
        if scraped.is_none() {
            let oldest = self.query("min(timestamp(up) and up == 1)", "")?.remove("").unwrap_or_default();
            ensure!(oldest >= begun.duration_since(UNIX_EPOCH)?.as_secs_f64(), "the nodes are not scraped");
        }
        let scraped = *scraped.get_or_insert_with(SystemTime::now);
        let data = self.get("rules?type=alert")?;
        let groups =
            data["groups"].as_array().filter(|groups| !groups.is_empty()).context("no rule is loaded")?;
        for rule in groups.iter().filter_map(|group| group["rules"].as_array()).flatten() {
            let evaluated = humantime::parse_rfc3339(rule["lastEvaluation"].as_str().unwrap_or_default())?;
            ensure!(evaluated >= scraped && rule["health"] == "ok", "{} is not evaluated", rule["name"]);
            let mut alerts = rule["alerts"].as_array().into_iter().flatten();
            if let Some(alert) = alerts
                .find(|alert| !is_about_failed_runs(alert) && alert["labels"]["alertname"] != SUSPENDED_ALERT)
            {
                let summary = &alert["annotations"]["summary"];
                bail!("the alert {} is {}: {summary}", rule["name"], alert["state"]);
            }
        }
        Ok(())
    }

    /// Returns the alerts that have fired since the last call.
    pub(super) fn take_fired(&mut self) -> Result<BTreeSet<String>> {
        let ms = std::mem::replace(&mut self.checked, SystemTime::now()).elapsed()?.as_millis().max(1);
        let expression = format!("max_over_time(ALERTS{{alertstate=\"firing\"}}[{ms}ms])");
        Ok(self
            .query(&expression, "alertname")?
            .into_keys()
            .filter(|alert| alert != SUSPENDED_ALERT)
            .collect())
    }
}

/// Returns true for a pending alert about the share of failed runs. Some operations fail a run on purpose, which counts for 15 minutes.
fn is_about_failed_runs(alert: &Value) -> bool {
    let labels = &alert["labels"];
    alert["state"] == "pending" && labels["alertname"] == "TaskdTasksFail" && labels["kind"] == "job"
}
