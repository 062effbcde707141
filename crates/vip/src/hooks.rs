//! Hooks: the programs in the node configuration, which run after a take or a release, and the scripts of a service.
//!
//! Addresses never wait for a hook. Each service has one queue for the node's programs and one for its scripts, so that a slow
//! script cannot delay `vip.on_release`. A queue runs its hooks in order. When it is full, it drops the oldest, so the hook for the
//! current state always runs. A hook that hangs is killed after its timeout, by default [`WITHIN`], with its process group.
//! A take hook with `retry` stays at the head of its queue until it succeeds or the addresses are removed.

mod retried;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ipnet::IpNet;
use lifecycle::StallDetector;
use proto::vip::ServiceName;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, broadcast, mpsc};
use tokio::task::JoinSet;
use tokio::time;

pub(crate) use self::retried::RetriedHooks;
use self::retried::Retry;
use crate::config::{HOOKS_MAX, Hook, Hooks};
use addresses::program::{self, Account};

/// Time after which a hook program that still runs is killed.
pub const WITHIN: Duration = Duration::from_secs(10);
/// The maximum number of waiting runs of the node's programs for one service.
pub const QUEUE_MAX: usize = 16;
/// The maximum number of waiting scripts of one service, which is enough for every event to occur twice.
const SCRIPT_QUEUE_MAX: usize = 2 * HOOKS_MAX;
/// Upper bound on the hook failures that were not received yet; further failures are only logged.
const FAILURES_MAX: usize = 64;
/// The maximum length of a hook's failure in the node's report.
pub(crate) const FAILURE_BYTES_MAX: usize = 300;

/// Event after which a hook program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// The node took a service: its addresses were added and announced.
    Take,
    /// The node released a service: its addresses were removed.
    Release,
}

impl Moment {
    fn word(self) -> &'static str {
        match self {
            Self::Take => "take",
            Self::Release => "release",
        }
    }
}

/// Report that a hook program failed, or was not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// Service that was taken or released, for which the hook program should have run.
    pub service: ServiceName,
    /// The failure and its reason, as a sentence.
    pub what: String,
}

/// The configuration that defines a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    Node,
    Service,
}

/// A queued run of a hook.
#[derive(Clone, Debug)]
struct Run {
    argv: Vec<String>,
    env: Vec<(&'static str, String)>,
    /// The user that runs the hook, or `None` for the daemon's user.
    user: Option<String>,
    /// Variables that the hook does not inherit.
    withheld: Vec<String>,
    timeout: Duration,
    /// The state of a hook that is repeated until it succeeds.
    retry: Option<Retry>,
}

impl Run {
    fn of_script(
        service: &ServiceName,
        hook: &Hook,
        addresses: &[IpNet],
        user: Option<String>,
        withheld: Vec<String>,
    ) -> Self {
        let addresses: Vec<_> = addresses.iter().map(|address| address.addr().to_string()).collect();
        let env = vec![
            ("TASKD_VIP_SERVICE", service.to_string()),
            ("TASKD_VIP_EVENT", hook.on.name().to_owned()),
            ("TASKD_VIP_ADDRESSES", addresses.join(" ")),
        ];
        Self { argv: hook.script.clone(), env, user, withheld, timeout: hook.timeout, retry: None }
    }

    fn env(&self) -> Vec<(&str, &str)> {
        self.env.iter().map(|(name, value)| (*name, value.as_str())).collect()
    }
}

/// Names a hook in a message that readers can see, and therefore omits its arguments.
fn named(argv: &[String]) -> String {
    shown(argv.get(..1).unwrap_or_default())
}

/// A marker that all unfinished runs of one service share. Dropping it wakes [`HookRunner::became_idle`].
#[derive(Debug)]
struct Busy(Arc<Notify>);

impl Drop for Busy {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

type Queued = (Run, Arc<Busy>);

/// Runs the operator's hook programs in the background, after this node took or released a service.
#[derive(Debug)]
pub struct HookRunner {
    programs: Hooks,
    queues: BTreeMap<(ServiceName, Origin), broadcast::Sender<Queued>>,
    busy: BTreeMap<ServiceName, Weak<Busy>>,
    idle: Arc<Notify>,
    tasks: JoinSet<()>,
    failures: mpsc::Sender<Failure>,
    stalls: StallDetector,
}

impl HookRunner {
    /// Creates a runner for these programs. The receiver gets their failures, which are also logged.
    pub fn new(programs: Hooks, stalls: StallDetector) -> (Self, mpsc::Receiver<Failure>) {
        let (failures, receiver) = mpsc::channel(FAILURES_MAX);
        (
            Self {
                programs,
                queues: BTreeMap::new(),
                busy: BTreeMap::new(),
                idle: Arc::default(),
                tasks: JoinSet::new(),
                failures,
                stalls,
            },
            receiver,
        )
    }

    /// Replaces the hook programs. Hooks that run or wait already are not affected.
    pub fn configure(&mut self, programs: Hooks) {
        self.programs = programs;
    }

    /// Starts the hook program for `moment`, if one is configured, and returns immediately. Has to be called inside a tokio
    /// runtime.
    pub fn run(&mut self, service: &ServiceName, moment: Moment, addresses: &[IpNet]) {
        let Some(argv) = self.argv(service, moment, addresses) else { return };
        self.enqueue(
            service,
            Origin::Node,
            Run { argv, env: Vec::new(), user: None, withheld: Vec::new(), timeout: WITHIN, retry: None },
        );
    }

    /// Starts a hook from the cluster configuration as `user`, and returns immediately.
    pub(crate) fn run_script(
        &mut self,
        service: &ServiceName,
        hook: &Hook,
        addresses: &[IpNet],
        user: Option<String>,
        withheld: Vec<String>,
    ) {
        self.enqueue(service, Origin::Service, Run::of_script(service, hook, addresses, user, withheld));
    }

    fn enqueue(&mut self, service: &ServiceName, origin: Origin, run: Run) {
        while self.tasks.try_join_next().is_some() {}
        let busy = self
            .busy
            .get(service)
            .and_then(Weak::upgrade)
            .unwrap_or_else(|| Arc::new(Busy(Arc::clone(&self.idle))));
        self.busy.insert(service.clone(), Arc::downgrade(&busy));
        let (tasks, failures, stalls) = (&mut self.tasks, &self.failures, &self.stalls);
        let queue =
            self.queues.entry((service.clone(), origin)).or_insert_with(|| {
                let (queue, waiting) = broadcast::channel(match origin {
                    Origin::Node => QUEUE_MAX,
                    Origin::Service => SCRIPT_QUEUE_MAX,
                });
                tasks.spawn(stalls.watch(
                    "service hooks",
                    lifecycle::boxed(work(service.clone(), waiting, failures.clone())),
                ));
                queue
            });
        // The receiver exists for as long as the sender does.
        let _ = queue.send((run, busy));
    }

    /// Returns true while a hook of the service is running or queued.
    pub(crate) fn is_running(&self, service: &ServiceName) -> bool {
        self.busy.get(service).is_some_and(|busy| busy.strong_count() > 0)
    }

    /// Waits until the last hook of a service has finished, or a retried hook has a new result.
    pub(crate) async fn became_idle(&self) {
        self.idle.notified().await;
    }

    /// Returns the command line that [`run`](Self::run) would start, so that a dry run can show it.
    pub fn would_run(&self, service: &ServiceName, moment: Moment, addresses: &[IpNet]) -> Option<String> {
        self.argv(service, moment, addresses).map(|argv| shown(&argv))
    }

    fn argv(&self, service: &ServiceName, moment: Moment, addresses: &[IpNet]) -> Option<Vec<String>> {
        let program = match moment {
            Moment::Take => &self.programs.on_take,
            Moment::Release => &self.programs.on_release,
        };
        let program = program.as_ref()?;
        let mut argv = vec![program.display().to_string(), moment.word().to_owned(), service.to_string()];
        argv.extend(addresses.iter().map(|address| address.addr().to_string()));
        Some(argv)
    }

    /// Removes the queues of the services that `keep` rejects. Hooks that wait in a removed queue still run.
    pub fn retain(&mut self, keep: impl Fn(&ServiceName) -> bool) {
        self.queues.retain(|(service, _), _| keep(service));
        self.busy.retain(|_, busy| busy.strong_count() > 0);
    }

    /// Waits up to `within` until all hooks have finished, then kills those that still run. Returns whether all of them finished
    /// in time.
    ///
    /// # Cancel safety
    /// Hooks that still run are killed.
    pub async fn finish(mut self, within: Duration) -> bool {
        self.queues.clear();
        let joined = async { while self.tasks.join_next().await.is_some() {} };
        let all = time::timeout(within, joined).await.is_ok();
        self.tasks.shutdown().await;
        all
    }
}

async fn work(
    service: ServiceName,
    mut waiting: broadcast::Receiver<Queued>,
    failures: mpsc::Sender<Failure>,
) {
    loop {
        let (run, _busy) = match waiting.recv().await {
            Ok(run) => run,
            Err(RecvError::Lagged(count)) => {
                let what = format!("the hook queue was full: skipped the oldest {count}");
                report_failure(&failures, Failure { service: service.clone(), what });
                continue;
            }
            Err(RecvError::Closed) => return,
        };
        if let Some(retry) = &run.retry {
            retry.until_success(&service, &run).await;
            continue;
        }
        let (result, stuck) = match account(run.user.clone()).await {
            Ok(account) => {
                let ran =
                    program::run_hook(account.as_ref(), &run.argv, &run.env(), &run.withheld, run.timeout)
                        .await;
                (ran.result.map_err(|error| error.to_string()), ran.stuck)
            }
            Err(why) => (Err(why), None),
        };
        if let Err(why) = result {
            let what = format!("{} {why}", named(&run.argv));
            report_failure(&failures, Failure { service: service.clone(), what });
        }
        if let Some(mut stuck) = stuck {
            stuck.gone().await;
        }
    }
}

/// Looks up the user of a script. The lookup can query a directory service over the network.
async fn account(user: Option<String>) -> Result<Option<Account>, String> {
    let Some(user) = user else { return Ok(None) };
    let name = user.clone();
    let found = match time::timeout(WITHIN, lifecycle::spawn_blocking(move || Account::find(&name))).await {
        Ok(found) => found.unwrap_or_else(|error| Err(io::Error::other(error))),
        Err(_) => Err(io::ErrorKind::TimedOut.into()),
    };
    found.map(Some).map_err(|error| format!("cannot run as user {user:?} (exec.user): {error}"))
}

pub(crate) fn shown(argv: &[String]) -> String {
    format!("hook `{}`", argv.join(" "))
}

fn report_failure(failures: &mpsc::Sender<Failure>, failure: Failure) {
    tracing::warn!(service = %failure.service, "{}", failure.what);
    // The log has the failure, even if the receiver is gone or full.
    let _ = failures.try_send(failure);
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::config::HookEvent;

    const SOON: Duration = Duration::from_secs(30);

    fn script(dir: &Path, name: &str, text: &str) -> PathBuf {
        let path = dir.join(name);
        fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    fn service(name: &str) -> ServiceName {
        name.parse().unwrap()
    }

    #[tokio::test]
    async fn one_after_the_other_within_a_service_and_failures_are_told() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        // The first hook is still running when the second is queued.
        let text = format!("echo begin $* >> {0}; sleep 0.2; echo end $1 >> {0}", log.display());
        let on_take = script(dir.path(), "take", &text);
        let on_release = script(dir.path(), "release", &format!("{text}; echo no target >&2; exit 7"));
        let hooks = Hooks { on_take: Some(on_take), on_release: Some(on_release.clone()) };
        let (mut runner, mut failures) = HookRunner::new(hooks, StallDetector::default());
        let addresses = ["172.0.20.241/24", "fd00::241/64"].map(|address| address.parse().unwrap());
        runner.run(&service("iscsi"), Moment::Take, &addresses);
        runner.run(&service("iscsi"), Moment::Release, &addresses);
        assert!(runner.finish(SOON).await);
        assert_eq!(
            fs::read_to_string(log).unwrap(),
            "begin take iscsi 172.0.20.241 fd00::241\nend take\nbegin release iscsi 172.0.20.241 fd00::241\nend release\n"
        );
        let what = failures.recv().await.unwrap().what;
        let expected = format!("hook `{}` exited with code 7: no target", on_release.display());
        assert_eq!((what, failures.recv().await), (expected, None));
    }

    #[tokio::test]
    async fn the_last_release_runs_despite_a_hanging_script_and_a_full_queue() {
        let dir = tempfile::tempdir().unwrap();
        let on_release = script(dir.path(), "release", &format!("touch {}/done", dir.path().display()));
        let hooks = Hooks { on_take: Some("/bin/true".into()), on_release: Some(on_release) };
        let (mut runner, mut failures) = HookRunner::new(hooks, StallDetector::default());
        let script = ["/bin/sleep", "1000"].map(str::to_owned).to_vec();
        let hook = Hook { on: HookEvent::Take, script, timeout: SOON * 10, retry: false, nodes: Vec::new() };
        // The workers do not start before the first await.
        for _ in 0..HOOKS_MAX {
            runner.run_script(&service("a"), &hook, &[], None, Vec::new());
        }
        for _ in 0..QUEUE_MAX {
            runner.run(&service("a"), Moment::Take, &[]);
        }
        runner.run(&service("a"), Moment::Release, &[]);
        harness::until("on_release", SOON, async || dir.path().join("done").exists().then_some(())).await;
        assert!(!runner.finish(Duration::ZERO).await);
        assert_eq!(failures.recv().await.unwrap().what, "the hook queue was full: skipped the oldest 1");
        assert_eq!(failures.recv().await, None);
    }

    #[tokio::test]
    async fn one_that_hangs_keeps_no_other_service_waiting_and_its_queue_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!("[ $2 = hangs ] && sleep 1000; touch {}/done", dir.path().display());
        let hooks = Hooks { on_take: Some(script(dir.path(), "take", &text)), on_release: None };
        let (mut runner, mut failures) = HookRunner::new(hooks, StallDetector::default());
        for _ in 0..QUEUE_MAX + 2 {
            runner.run(&service("hangs"), Moment::Take, &[]);
        }
        runner.run(&service("other"), Moment::Take, &[]);
        runner.run(&service("other"), Moment::Release, &[]);
        harness::until("the other one", SOON, async || dir.path().join("done").exists().then_some(())).await;
        assert!(failures.recv().await.unwrap().what.contains("skipped"));
        assert!(!runner.finish(Duration::from_millis(10)).await, "and it does not keep the daemon");
    }
}
