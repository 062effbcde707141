//! Validates the ranges of values, and the conditions that involve several keys.

use std::os::unix::net::SocketAddr;
use std::time::Duration;

use access::Rules;
use client::net::parse_address;
use nix::unistd::geteuid;
use proto::task;

use crate::{Config, Coordination, Problem, TlsPeers, directives, http_certificate, tls_credentials};

impl Config {
    /// Validates every value, individually and in combination. Only a configuration built in code needs this, because
    /// [`load`](crate::load()) validates its result.
    ///
    /// # Errors
    /// Returns every problem found, each with its key and a hint.
    pub fn check(&self) -> Result<(), Vec<Problem>> {
        crate::overflow::check(self)?;
        let mut problems = exposed_ports(self);
        let mut unless = |ok: bool, key: &str, message: String| {
            if !ok {
                problems.push(Problem::at(key, message));
            }
        };
        let (node, coordination, tasks) = (&self.node, &self.coordination, &self.tasks);
        if let Err(problem) = tls_credentials(&self.tls, &node.id) {
            unless(false, &problem.key, problem.message);
        }
        match &node.advertise {
            None => unless(
                !node.listen.ip().is_unspecified(),
                "node.advertise",
                format!(
                    "not set, and other nodes cannot connect to {}: set it to this node's HOST:PORT",
                    node.listen
                ),
            ),
            Some(address) => {
                if let Err(error) = parse_address(address) {
                    unless(false, "node.advertise", error);
                }
            }
        }
        match self.access.file.as_deref().map(Rules::load) {
            Some(Err(error)) => unless(false, "access.file", text::with_causes(&error)),
            Some(Ok(rules)) => unless(
                !(rules.has_submitters()
                    && self.exec.allow
                    && self.exec.user.is_none()
                    && geteuid().is_root()),
                "exec.user",
                "not set, so the submitters in access.file would run commands as root: set it to a \
                 dedicated unprivileged user"
                    .to_owned(),
            ),
            None => {}
        }
        if let Some(path) = &node.socket {
            unless(
                SocketAddr::from_pathname(path).is_ok(),
                "node.socket",
                format!("socket path {} is too long: use at most 107 bytes", path.display()),
            );
            unless(
                !path.starts_with("unix:"),
                "node.socket",
                format!("{} is a client address: specify only the path", path.display()),
            );
        }
        if let Err(problem) = self.http.address() {
            unless(false, &problem.key, problem.message);
        }
        if let Err(problem) = http_certificate(&self.http) {
            unless(false, &problem.key, problem.message);
        }
        unless(node.slots != Some(0), "node.slots", "must be at least 1".to_owned());
        unless(node.connections_max >= 8, "node.connections_max", "must be at least 8".to_owned());
        match (&coordination.hosts, coordination.embedded) {
            (Some(hosts), false) => {
                if let Err(error) = coordination.check_hosts(hosts) {
                    unless(false, "coordination.hosts", error);
                }
            }
            (None, true) => embedded(coordination, node.insecure, &mut unless),
            (Some(hosts), true) => unless(
                false,
                "coordination.embedded",
                format!(
                    "cannot be combined with coordination.hosts ({hosts}): remove coordination.hosts \
                     or coordination.embedded"
                ),
            ),
            (None, false) => unless(
                false,
                "coordination.hosts",
                "not set: list the ZooKeeper servers in the file (hosts = \
                 \"zk1:2181,zk2:2181,zk3:2181\") or with --coordination zk1:2181,zk2:2181,zk3:2181, \
                 or use --embedded to run a single-machine coordination service in this node"
                    .to_owned(),
            ),
        }
        unless(
            !coordination.tls || (self.tls.cert.is_some() && coordination.hosts.is_some()),
            "coordination.tls",
            "requires a node certificate in tls.cert and the secure ports of the ZooKeeper servers in \
             coordination.hosts"
                .to_owned(),
        );
        let root = &coordination.root;
        unless(
            root.len() > 1 && root.starts_with('/') && !root.ends_with('/') && !root.contains("//"),
            "coordination.root",
            format!("invalid ZooKeeper path {root:?}: expected a path such as \"/taskd\""),
        );
        let margin = coordination.margin();
        unless(
            margin >= coordination.tick + Duration::from_millis(50) && margin < coordination.session_timeout,
            "coordination.margin",
            format!(
                "{margin:?} must be at least tick + 50ms ({:?}) and less than session_timeout ({:?})",
                coordination.tick + Duration::from_millis(50),
                coordination.session_timeout
            ),
        );
        unless(
            self.election.eligible_max >= 1,
            "election.eligible_max",
            "must be at least 1, or no leader can be elected".to_owned(),
        );
        unless(
            self.exec.user.as_deref().is_none_or(|user| !user.trim().is_empty()),
            "exec.user",
            "must not be empty: specify a user, or remove the key to run commands as the daemon's user"
                .to_owned(),
        );
        unless(
            tasks.kill_grace <= Duration::from_secs(3_600),
            "tasks.kill_grace",
            format!("{:?} is too long: use 1h or less", tasks.kill_grace),
        );
        unless(
            tasks.heartbeat >= Duration::from_millis(50),
            "tasks.heartbeat",
            format!("{:?} is too short: use 50ms or more", tasks.heartbeat),
        );
        // The runner limits the grace period before a fence to 2 s.
        let fence_min = tasks.kill_grace.min(Duration::from_secs(2)) + 3 * tasks.heartbeat;
        unless(
            tasks.fence_after >= fence_min,
            "tasks.fence_after",
            format!(
                "{:?} is too short: use at least {fence_min:?} (3 × heartbeat + kill_grace, which counts up to 2s)",
                tasks.fence_after
            ),
        );
        unless(
            tasks.disconnect_tolerance_max <= Duration::from_secs(30 * 24 * 60 * 60),
            "tasks.disconnect_tolerance_max",
            format!("{:?} is too long: use 30d or less", tasks.disconnect_tolerance_max),
        );
        unless(
            tasks.restart_extension <= Duration::from_secs(600),
            "tasks.restart_extension",
            format!(
                "{:?} is too long, because it delays requeuing the tasks of a node that does not \
                 restart: use 10m or less",
                tasks.restart_extension
            ),
        );
        unless(
            tasks.clock_offset_max >= Duration::from_secs(1),
            "tasks.clock_offset_max",
            format!(
                "{:?} is too short, because even synchronized clocks can differ by that much: use 1s \
                 or more",
                tasks.clock_offset_max
            ),
        );
        let on_failure = tasks.on_failure.as_deref().map_or(0, str::len);
        unless(
            on_failure <= task::Rules::ON_FAILURE_BYTES_MAX,
            "tasks.on_failure",
            format!(
                "the command is too long ({on_failure} bytes; the limit is {}): move it to a script \
                 that is installed on every node",
                task::Rules::ON_FAILURE_BYTES_MAX
            ),
        );
        unless(
            tasks.on_failure_retries <= 1_000,
            "tasks.on_failure_retries",
            format!("{} is too large: use 1000 or less", tasks.on_failure_retries),
        );
        unless(
            self.stop.deadline >= tasks.kill_grace + Duration::from_secs(1),
            "stop.deadline",
            format!(
                "{:?} is too short to terminate running tasks: use at least tasks.kill_grace + 1s ({:?})",
                self.stop.deadline,
                tasks.kill_grace + Duration::from_secs(1)
            ),
        );
        crate::archive::check(&self.archive, &mut unless);
        crate::vip::check(&self.vip, &mut unless);
        if let Err(error) = directives(&self.log.level) {
            unless(false, "log.level", error);
        }
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }
}

/// Returns a problem for each unencrypted port that is reachable from other machines, unless `node.insecure` is set.
pub fn exposed_ports(config: &Config) -> Vec<Problem> {
    let node = &config.node;
    if node.insecure {
        return Vec::new();
    }
    let mut problems = Vec::new();
    let step = config.tls.step(node);
    if !node.listen.ip().is_loopback() && step != Some(TlsPeers::Require) {
        let message = match step {
            None => format!(
                "{} is reachable from other machines without encryption: create a certificate with \
                 taskd cert node and set tls.cert, or set node.insecure = true if the network is \
                 trusted",
                node.listen
            ),
            Some(step) => format!(
                "with tls.peers = {:?}, {} still accepts unencrypted connections from other machines: \
                 set node.insecure = true until tls.peers is \"require\"",
                step.name(),
                node.listen
            ),
        };
        problems.push(Problem::at("node.listen", message));
    }
    let http = config.http.address().ok().flatten();
    if http.is_some_and(|address| !address.ip().is_loopback()) && config.http.cert.is_none() {
        let message = "the address is reachable from other machines, and all traffic, including bearer tokens, is \
             unencrypted: set http.cert, or listen on 127.0.0.1 behind a TLS-terminating proxy";
        problems.push(Problem::at("http.listen", message));
    }
    problems
}

/// Checks the settings of an embedded coordination service.
fn embedded(coordination: &Coordination, insecure: bool, unless: &mut impl FnMut(bool, &str, String)) {
    let listen = coordination.embedded_listen;
    unless(
        listen.ip().is_loopback() || insecure,
        "coordination.embedded_listen",
        format!(
            "{listen} is reachable from other machines without encryption: listen on 127.0.0.1, or \
             set node.insecure = true if the network is trusted"
        ),
    );
    let (tick, timeout) = (coordination.tick, coordination.session_timeout);
    let ticks = Duration::from_millis(1)..=Duration::from_secs(3_600);
    unless(
        ticks.contains(&tick),
        "coordination.tick",
        format!("{tick:?} is not a valid tick: use 1ms to 1h"),
    );
    unless(
        timeout >= tick * 2 && timeout <= tick * 20,
        "coordination.session_timeout",
        format!("{timeout:?} must be 2 to 20 ticks ({:?} to {:?})", tick * 2, tick * 20),
    );
}
