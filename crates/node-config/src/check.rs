//! Checks that concern several keys at once.

use std::os::unix::net::SocketAddr;
use std::time::Duration;

use access::Rules;
use client::net::parse_address;
use nix::unistd::geteuid;
use proto::task;

use crate::{Config, Coordination, Problem, TlsPeers, directives, http_certificate, tls_credentials};

impl Config {
    /// Checks every value, alone and in combination with others. Needed only for a configuration that was built in code, because
    /// [`load`](crate::load()) has checked its result.
    ///
    /// # Errors
    /// Every problem found, each with its key and a remedy.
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
                    "not set, and {} is not an address that others can connect to: set it to this node's HOST:PORT",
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
                !(rules.has_submitters() && self.exec.allow && self.exec.user.is_none() && geteuid().is_root()),
                "exec.user",
                "not set, so that the submitters in access.file would run their commands as root: name a user who owns \
                 nothing else"
                    .to_owned(),
            ),
            None => {}
        }
        if let Some(path) = &node.socket {
            unless(
                SocketAddr::from_pathname(path).is_ok(),
                "node.socket",
                format!("{} is too long for a socket: use at most 107 bytes", path.display()),
            );
            unless(
                !path.starts_with("unix:"),
                "node.socket",
                format!("{} is an address for clients: write the path alone", path.display()),
            );
        }
        if let Err(problem) = self.http.address() {
            unless(false, &problem.key, problem.message);
        }
        if let Err(problem) = http_certificate(&self.http) {
            unless(false, &problem.key, problem.message);
        }
        unless(node.slots != Some(0), "node.slots", "0 would run nothing: use 1 or more".to_owned());
        unless(node.connections_max >= 8, "node.connections_max", "use 8 or more".to_owned());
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
                    "the node cannot both run its own coordination service and use {hosts}: leave out \
                     coordination.hosts, or embedded"
                ),
            ),
            (None, false) => unless(
                false,
                "coordination.hosts",
                "not set: name ZooKeeper's servers, in the file (hosts = \"zk1:2181,zk2:2181,zk3:2181\") or with \
                 --coordination zk1:2181,zk2:2181,zk3:2181; or let this node run its own coordination service, on \
                 one machine, with --embedded"
                    .to_owned(),
            ),
        }
        unless(
            !coordination.tls || (self.tls.cert.is_some() && coordination.hosts.is_some()),
            "coordination.tls",
            "it needs this node's certificate, tls.cert, and the secure ports of ZooKeeper's servers in coordination.hosts".to_owned(),
        );
        let root = &coordination.root;
        unless(
            root.len() > 1 && root.starts_with('/') && !root.ends_with('/') && !root.contains("//"),
            "coordination.root",
            format!("{root:?} is not the path of a node: use something like \"/taskd\""),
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
            "0 would leave the cluster without a leader: use 1 or more".to_owned(),
        );
        unless(
            self.exec.user.as_deref().is_none_or(|user| !user.trim().is_empty()),
            "exec.user",
            "it is empty: name a user, or leave the key out to run commands as taskd's own user".to_owned(),
        );
        unless(
            tasks.kill_grace <= Duration::from_secs(2),
            "tasks.kill_grace",
            format!("{:?} is too long: use 2s or less", tasks.kill_grace),
        );
        unless(
            tasks.heartbeat >= Duration::from_millis(50),
            "tasks.heartbeat",
            format!("{:?} is too short: use 50ms or more", tasks.heartbeat),
        );
        unless(
            tasks.fence_after >= tasks.kill_grace + 3 * tasks.heartbeat,
            "tasks.fence_after",
            format!(
                "{:?} is too short: use at least kill_grace + 3 × heartbeat ({:?})",
                tasks.fence_after,
                tasks.kill_grace + 3 * tasks.heartbeat
            ),
        );
        unless(
            tasks.restart_extension <= Duration::from_secs(600),
            "tasks.restart_extension",
            format!(
                "{:?} is too long, since tasks of a node that does not come back wait for it: use 10m or less",
                tasks.restart_extension
            ),
        );
        unless(
            tasks.clock_offset_max >= Duration::from_secs(1),
            "tasks.clock_offset_max",
            format!(
                "{:?} is too short, since synchronized clocks may differ by that much: use 1s or more",
                tasks.clock_offset_max
            ),
        );
        let on_failure = tasks.on_failure.as_deref().map_or(0, str::len);
        unless(
            on_failure <= task::Rules::ON_FAILURE_BYTES_MAX,
            "tasks.on_failure",
            format!(
                "{on_failure} bytes are too many: put them into a script on every node, and name that (at most {})",
                task::Rules::ON_FAILURE_BYTES_MAX
            ),
        );
        unless(
            tasks.on_failure_retries <= 1_000,
            "tasks.on_failure_retries",
            format!("{} is too many: use 1000 or less", tasks.on_failure_retries),
        );
        unless(
            self.stop.deadline >= tasks.kill_grace + Duration::from_secs(1),
            "stop.deadline",
            format!(
                "{:?} is too short to end the tasks: use at least tasks.kill_grace + 1s ({:?})",
                self.stop.deadline,
                tasks.kill_grace + Duration::from_secs(1)
            ),
        );
        crate::vip::check(&self.vip, &mut unless);
        if let Err(error) = directives(&self.log.level) {
            unless(false, "log.level", error);
        }
        if problems.is_empty() { Ok(()) } else { Err(problems) }
    }
}

/// Returns a problem for each port that other machines reach without encryption, unless `node.insecure` permits that.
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
                "{} is reachable from other machines: give the node a certificate (taskd cert node, then tls.cert), or set \
                 node.insecure = true if the network is trusted",
                node.listen
            ),
            Some(step) => format!(
                "with tls.peers = {:?}, other machines reach {} without encryption too: set node.insecure = true until it is \
                 \"require\"",
                step.name(),
                node.listen
            ),
        };
        problems.push(Problem::at("node.listen", message));
    }
    let http = config.http.address().ok().flatten();
    if http.is_some_and(|address| !address.ip().is_loopback()) && config.http.cert.is_none() {
        let message = "it is reachable from other machines, and nothing is encrypted, bearer tokens neither: give it a \
            certificate, http.cert, or listen on 127.0.0.1, behind a proxy that speaks TLS";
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
            "{listen} is reachable from other machines, and nothing there is encrypted: listen on 127.0.0.1, or set \
             node.insecure = true if the network is trusted"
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
