//! Health checks: whether this node may hold a service, by the checks in its configuration and the carrier of its interfaces.
//!
//! ```text
//!  configuration ──▶ Checks ── one task for each check: run, count ──▶ CheckResults ──▶ watch: each service's health
//!  interfaces ────────────────────────────────────────────────────────▶ immediately
//! ```
//!
//! Scripts run only if the node configuration permits them, and as the user that it names. A script runs in `/` with the
//! service's name in `TASKD_VIP_SERVICE`, in its own process group, which is killed at the timeout. The last line that it prints
//! becomes part of the reason.
//!
//! **Invariant:** a node is healthy only when every check has a result and those without a weight pass. Until then it is
//! [`ServiceHealth::Unknown`], except that a healthy node stays healthy while a new check has no result.
//!
//! **Invariant:** a check that hangs delays no other check, and its runs never overlap.

mod count;
mod probe;
mod results;
mod trial;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use lifecycle::StallDetector;
use proto::vip::ServiceName;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{self, Instant};

use crate::config::{Check, Probe, Service};
use crate::net::Interface;
use count::{Count, State};
use probe::CheckRunner;
pub(crate) use probe::{master, master_name};
use results::{CheckId, CheckResults, Configured};

/// Network interfaces of this machine, by name.
pub type Links = BTreeMap<String, Interface>;

/// For each enabled service, whether this node may hold it.
pub type Fitnesses = BTreeMap<ServiceName, ServiceHealth>;

/// Shortest interval of a health check, even if a shorter one is configured.
const INTERVAL_MIN: Duration = Duration::from_millis(50);

/// The failure reason of a script check on a node that does not allow scripts.
const NO_SCRIPTS: &str = "script checks are disabled on this node (vip.scripts)";

/// Whether this node may hold a service, by its health checks and interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ServiceHealth {
    /// At least one health check has no result yet, so the node must not take the service. Contains a clause that names the
    /// check.
    Unknown(String),
    /// The node may hold the service: all health checks without a weight pass.
    Fit,
    /// The node must not take the service, and has to release it. Contains the reason, as a clause ("eth1 has no carrier").
    Unfit(String),
}

/// Runs the health checks of all services. Dropping this value stops the checks and kills the programs that they started.
#[derive(Debug)]
pub struct Checks {
    results: Arc<CheckResults>,
    links: watch::Receiver<Arc<Links>>,
    running: BTreeMap<ServiceName, Vec<Running>>,
    next: CheckId,
    tasks: JoinSet<()>,
    stalls: StallDetector,
    script_user: Option<String>,
    withheld: Vec<String>,
}

/// Running health check, with its task.
#[derive(Debug)]
struct Running {
    id: CheckId,
    check: Check,
    /// True if the health check is a script that this node does not allow, so that it fails without running.
    is_disallowed: bool,
    task: AbortHandle,
}

impl Checks {
    /// Starts without any service; [`configure`](Self::configure) adds them. `links` should already contain the interfaces,
    /// because a node is unhealthy for a service whose interface is missing. Has to be called inside a tokio runtime.
    pub fn start(links: watch::Receiver<Arc<Links>>, stalls: StallDetector) -> Self {
        let results = Arc::new(CheckResults::new(Arc::clone(&links.borrow())));
        let mut tasks = JoinSet::new();
        tasks.spawn(
            stalls.watch("link monitor", lifecycle::boxed(follow(links.clone(), Arc::clone(&results)))),
        );
        Self {
            results,
            links,
            running: BTreeMap::new(),
            next: 0,
            tasks,
            stalls,
            script_user: None,
            withheld: Vec::new(),
        }
    }

    /// Sets the user that runs scripts, by name or number, or `None` for the daemon's user. Has to be called before
    /// [`configure`](Self::configure).
    #[must_use]
    pub fn with_script_user(mut self, user: Option<String>) -> Self {
        self.script_user = user;
        self
    }

    /// Sets the variables that scripts do not inherit.
    pub(crate) fn withholding(mut self, variables: Vec<String>) -> Self {
        self.withheld = variables;
        self
    }

    /// Returns a receiver of this node's health for each service. It includes a service as soon as [`configure`](Self::configure)
    /// has returned.
    pub fn fitness(&self) -> watch::Receiver<Arc<Fitnesses>> {
        self.results.health()
    }

    /// Returns the failing weighted checks of a service with their reasons, or `None` until all checks have a result. The receiver
    /// of [`fitness`](Self::fitness) is notified of changes.
    pub(crate) fn failed_checks(&self, service: &ServiceName) -> Option<BTreeMap<String, String>> {
        self.results.failed_checks(service)
    }

    /// Replaces the services whose health is checked. Health checks that did not change continue. `roles` has this node's
    /// interface for each role in the configuration.
    ///
    /// Without `scripts`, health checks that are scripts fail without running. Permission to change the cluster's configuration
    /// therefore does not allow running programs on every node.
    pub fn configure(
        &mut self,
        services: &BTreeMap<ServiceName, Service>,
        roles: &BTreeMap<String, String>,
        scripts: bool,
    ) {
        while self.tasks.try_join_next().is_some() {}
        let mut old = std::mem::take(&mut self.running);
        let mut rows = BTreeMap::new();
        let mut wanted = Vec::new();
        for (name, service) in services.iter().filter(|(_, service)| service.enabled) {
            let mut before = old.remove(name).unwrap_or_default();
            let (mut checks, mut weighted) = (Vec::new(), BTreeMap::new());
            for check in &service.checks {
                let is_disallowed = !scripts && matches!(check.probe, Probe::Script(_));
                let same =
                    |running: &Running| running.check == *check && running.is_disallowed == is_disallowed;
                let id = match before.iter().position(same) {
                    Some(same) => {
                        let same = before.swap_remove(same);
                        let id = same.id;
                        self.running.entry(name.clone()).or_default().push(same);
                        id
                    }
                    None => {
                        self.next += 1;
                        wanted.push((name.clone(), self.next, check.clone(), is_disallowed));
                        self.next
                    }
                };
                checks.push((id, check.title()));
                weighted.extend((check.weight != 0).then(|| (id, check.key())));
            }
            before.iter().for_each(|running| running.task.abort());
            rows.insert(name.clone(), Configured { places: places(service), checks, weighted });
        }
        old.values().flatten().for_each(|running| running.task.abort());
        // Configure the services first, because a result for an unknown check is discarded.
        self.results.configure(roles, rows);
        for (service, id, check, is_disallowed) in wanted {
            let (results, links, name, looked_at) =
                (Arc::clone(&self.results), self.links.clone(), service.clone(), check.clone());
            let runner = CheckRunner::new(name.to_string(), looked_at.timeout)
                .with_user(self.script_user.clone())
                .withholding(self.withheld.clone());
            let task = async move {
                if is_disallowed {
                    results.state(&name, id, State::Fails(NO_SCRIPTS.to_owned()));
                } else {
                    run_repeatedly(results, links, name, id, looked_at, runner).await;
                }
            };
            let task = self.tasks.spawn(self.stalls.watch("health check", lifecycle::boxed(task)));
            self.running.entry(service).or_default().push(Running { id, check, is_disallowed, task });
        }
    }

    /// Stops all checks and kills the programs that they started.
    ///
    /// # Cancel safety
    /// Safe: dropping the future stops the checks as well.
    pub async fn finish(mut self) {
        self.tasks.shutdown().await;
    }
}

/// Returns the addresses that a service's interfaces or roles must be able to carry, including the sources of its routes.
fn places(service: &Service) -> Vec<(String, IpAddr)> {
    let vips = service.vips.iter().map(|vip| (vip.interface.clone(), vip.address.addr()));
    vips.chain(service.routes.iter().map(|route| (route.interface.clone(), route.source))).collect()
}

/// Watches the interfaces, so that a lost carrier makes the node unhealthy immediately instead of at the next health check.
async fn follow(mut links: watch::Receiver<Arc<Links>>, results: Arc<CheckResults>) {
    while links.changed().await.is_ok() {
        let links = Arc::clone(&links.borrow_and_update());
        results.links(links);
    }
}

async fn run_repeatedly(
    results: Arc<CheckResults>,
    mut links: watch::Receiver<Arc<Links>>,
    service: ServiceName,
    id: CheckId,
    check: Check,
    mut runner: CheckRunner,
) {
    let mut count = Count::new(check.fall, check.rise);
    loop {
        let next = Instant::now() + check.interval.max(INTERVAL_MIN);
        // Reads the interfaces directly, because `results` may receive a change later than this task.
        let carrier = |name: &str| probe::carrier(&links.borrow(), &results.interface(name));
        let result = runner.run(&check.probe, carrier).await;
        if count.result(result) {
            results.state(&service, id, count.state().clone());
        }
        // A carrier change triggers the next run immediately.
        let carrier_changed = async {
            match check.probe {
                Probe::Carrier(_) if links.changed().await.is_ok() => {}
                _ => std::future::pending().await,
            }
        };
        tokio::select! {
            () = time::sleep_until(next) => {}
            () = carrier_changed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::config::Vip;

    const SOON: Duration = Duration::from_secs(30);

    fn links(carrier: bool) -> Arc<Links> {
        let interface =
            Interface { link: 1, name: "eth1".to_owned(), mac: None, up: true, carrier, port_of: None };
        Arc::new(Links::from([("eth1".to_owned(), interface)]))
    }

    fn check(script: &str) -> Check {
        let argv = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
        let interval = Duration::from_millis(50);
        Check { name: Some("it".to_owned()), interval, timeout: SOON, ..Check::new(Probe::Script(argv)) }
    }

    fn service(checks: Vec<Check>) -> Service {
        let vip = Vip { address: "10.0.0.1/24".parse().unwrap(), interface: "eth1".to_owned(), label: None };
        Service { checks, ..Service::new(vec![vip]) }
    }

    fn configure(checks: &mut Checks, services: &[(&str, Service)]) {
        let named = |(name, service): &(&str, Service)| (name.parse().unwrap(), service.clone());
        checks.configure(&services.iter().map(named).collect(), &BTreeMap::new(), true);
    }

    async fn becomes(checks: &Checks, service: &str, expected: fn(&ServiceHealth) -> bool) {
        let service = service.parse().unwrap();
        let mut fitness = checks.fitness();
        let reached = fitness.wait_for(|all| all.get(&service).is_some_and(expected));
        let reached = time::timeout(SOON, reached).await.is_ok();
        assert!(reached, "{:?}", checks.fitness().borrow());
    }

    fn fit(fitness: &ServiceHealth) -> bool {
        *fitness == ServiceHealth::Fit
    }

    fn unfit(fitness: &ServiceHealth) -> bool {
        matches!(fitness, ServiceHealth::Unfit(_))
    }

    fn lines(path: &Path) -> usize {
        fs::read_to_string(path).map_or(0, |text| text.lines().count())
    }

    #[tokio::test]
    async fn a_script_falls_and_rises_while_another_hangs() {
        let dir = tempfile::tempdir().unwrap();
        let bad = dir.path().join("bad");
        let looks = dir.path().join("looks");
        let script =
            format!("echo >> {}; [ ! -e {} ] || {{ echo broken; exit 1; }}", looks.display(), bad.display());
        let (_keep, seen) = watch::channel(links(true));
        let mut checks = Checks::start(seen, StallDetector::default());
        let all = [("hangs", service(vec![check("sleep 1000")])), ("iscsi", service(vec![check(&script)]))];
        configure(&mut checks, &all);
        becomes(&checks, "iscsi", fit).await;
        let hanging = checks.fitness().borrow()[&"hangs".parse().unwrap()].clone();
        assert_eq!(hanging, ServiceHealth::Unknown("check \"it\" has no result yet".to_owned()));
        fs::write(&bad, "").unwrap();
        becomes(&checks, "iscsi", unfit).await;
        let why = checks.fitness().borrow()[&"iscsi".parse().unwrap()].clone();
        assert_eq!(why, ServiceHealth::Unfit("check \"it\": exited with code 1: broken".to_owned()));
        fs::remove_file(&bad).unwrap();
        becomes(&checks, "iscsi", fit).await;
        // An unchanged configuration does not restart the check, and removing the service stops it.
        configure(&mut checks, &all);
        assert!(fit(&checks.fitness().borrow()[&"iscsi".parse().unwrap()]));
        configure(&mut checks, &all[..1]);
        assert!(!checks.fitness().borrow().contains_key(&"iscsi".parse().unwrap()));
        harness::until("the run has ended", SOON, async || {
            (checks.tasks.len() == 2).then_some(()).or_else(|| {
                while checks.tasks.try_join_next().is_some() {}
                None
            })
        })
        .await;
        time::timeout(SOON, checks.finish()).await.unwrap();
    }

    #[tokio::test]
    async fn no_script_runs_where_the_node_permits_none() {
        let dir = tempfile::tempdir().unwrap();
        let (_keep, seen) = watch::channel(links(true));
        let mut checks = Checks::start(seen, StallDetector::default());
        // Each round has its own file, because a script of the previous round can still be running.
        for round in ["first", "second"] {
            let ran = dir.path().join(round);
            let services =
                [("iscsi".parse().unwrap(), service(vec![check(&format!("touch {}", ran.display()))]))];
            checks.configure(&services.clone().into(), &BTreeMap::new(), false);
            becomes(&checks, "iscsi", unfit).await;
            let why = checks.fitness().borrow()[&"iscsi".parse().unwrap()].clone();
            assert_eq!(
                why,
                ServiceHealth::Unfit(
                    "check \"it\": script checks are disabled on this node (vip.scripts)".to_owned()
                )
            );
            assert!(!ran.exists());
            // Scripts are enabled in the node configuration, and then disabled again.
            checks.configure(&services.clone().into(), &BTreeMap::new(), true);
            becomes(&checks, "iscsi", fit).await;
            assert!(ran.exists());
            checks.configure(&services.clone().into(), &BTreeMap::new(), false);
            becomes(&checks, "iscsi", unfit).await;
        }
    }

    #[tokio::test]
    async fn a_script_is_killed_at_its_timeout_and_never_runs_twice_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let (began, twice) = (dir.path().join("began"), dir.path().join("twice"));
        // The lock is released when its process exits.
        let script = format!(
            "exec 9> {}; flock -n 9 || echo >> {}; echo >> {}; sleep 1000",
            dir.path().join("lock").display(),
            twice.display(),
            began.display()
        );
        let hanging = Check { timeout: Duration::from_millis(300), fall: 2, ..check(&script) };
        let (_keep, seen) = watch::channel(links(true));
        let mut checks = Checks::start(seen, StallDetector::default());
        configure(&mut checks, &[("iscsi", service(vec![hanging]))]);
        becomes(&checks, "iscsi", unfit).await;
        harness::until("three looks", SOON, async || (lines(&began) >= 3).then_some(())).await;
        assert_eq!(lines(&twice), 0);
        checks.finish().await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_lost_carrier_is_known_at_once() {
        let (set, seen) = watch::channel(links(true));
        let mut checks = Checks::start(seen, StallDetector::default());
        let slow = Check {
            interval: Duration::from_secs(3600),
            fall: 1,
            rise: 1,
            ..Check::new(Probe::Carrier("eth1".to_owned()))
        };
        configure(&mut checks, &[("iscsi", service(vec![])), ("checked", service(vec![slow]))]);
        becomes(&checks, "iscsi", fit).await;
        becomes(&checks, "checked", fit).await;
        let began = Instant::now();
        set.send_replace(links(false));
        becomes(&checks, "iscsi", unfit).await;
        set.send_replace(links(true));
        becomes(&checks, "iscsi", fit).await;
        becomes(&checks, "checked", fit).await;
        assert!(began.elapsed() < Duration::from_millis(1), "no timer was waited for");
    }
}
