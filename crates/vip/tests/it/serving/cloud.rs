//! A network that answers ARP itself, in which a retried hook moves the address.

#![expect(clippy::unwrap_used, reason = "the helpers of tests may panic")]

use std::fs;

use super::*;

/// Logs its event, and `overlap` if an earlier run is alive. The file `mode` determines the rest.
const ASSIGN: &str = r#"
cd "$(dirname "$0")"
[ ! -s pid ] || ! kill -0 "$(cat pid)" 2>/dev/null || echo overlap >>log
echo $$ >pid
echo "$TASKD_VIP_EVENT" >>log
[ "$TASKD_VIP_EVENT" = take ] || exit 0
case $(cat mode) in
fail) echo rate limit exceeded; exit 7 ;;
hang) exec sleep 100 ;;
esac
"#;

/// A cluster whose n1 prefers the service, does not probe, and runs [`ASSIGN`] on take and release.
struct Cloud {
    cluster: Cluster,
    dir: TempDir,
}

impl Cloud {
    async fn start(hosts: String, mode: &str) -> Self {
        let mut cloud = Self { cluster: Cluster::start(hosts).await, dir: tempfile::tempdir().unwrap() };
        cloud.cluster.nodes[0].network.answers(address(), Some(STRANGER));
        cloud.restart().await;
        cloud.set_mode(mode);
        let script = cloud.dir.path().join("assign");
        fs::write(&script, ASSIGN).unwrap();
        let hook = |keys: &str| {
            format!("[[service.iscsi.hook]]\nscript = ['/bin/sh', '{}']\n{keys}\n", script.display())
        };
        let hooks = hook("on = 'take'\nretry = true\ntimeout = '5m'") + &hook("on = 'release'");
        cloud.cluster.apply(&format!("{}{hooks}", CONFIG.replace(r#", "n2", "n3""#, ""))).await;
        cloud
    }

    async fn restart(&mut self) {
        let node = &mut self.cluster.nodes[0];
        node.stop().await;
        let adjust = |options: &mut Options| {
            options.probe.count = 0;
            options.facts.scripts = true;
        };
        let vip = serve(&node.name, &node.machine, &node.network, &node.dir, adjust).await;
        node.handle = vip.handle();
        node.vip = Some(vip);
        let is_listed = |nodes: &[Node]| {
            let view = nodes[2].handle.view().borrow().clone();
            view.reports.get(&nodes[0].name).is_some_and(|report| !report.stopping)
        };
        self.cluster
            .until("n1 has reported", |nodes| nodes[0].handle.view().borrow().connected && is_listed(nodes))
            .await;
    }

    fn set_mode(&self, mode: &str) {
        fs::write(self.dir.path().join("mode"), mode).unwrap();
    }

    async fn move_to(&mut self, index: usize) {
        if !self.cluster.nodes[index].is(LocalPhase::Held) {
            self.cluster.request_move(index).await;
        }
        self.cluster.until("the service has moved", |nodes| nodes[index].is(LocalPhase::Held)).await;
    }

    async fn await_log(&mut self, end: &str) {
        let path = self.dir.path().join("log");
        let log = || fs::read_to_string(&path).unwrap_or_default().replace('\n', " ");
        self.cluster.until(end, |_| log().trim_end().ends_with(end)).await;
        assert!(!log().contains("overlap"), "{}", log());
    }

    /// Waits until the leader sees that the holder's pending hook contains `text`, or that none is pending.
    async fn await_pending(&mut self, text: Option<&str>) {
        let matches = |nodes: &[Node]| {
            let view = nodes[2].handle.view().borrow().clone();
            let mut services = view.reports.values().filter_map(|report| report.services.get(&iscsi()));
            services.any(|local| {
                let pending = local.pending_hook.as_deref();
                local.phase == LocalPhase::Held
                    && text.map_or(pending.is_none(), |text| pending.is_some_and(|it| it.contains(text)))
            })
        };
        self.cluster.until(text.unwrap_or("no hook is pending"), matches).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_is_retried_until_it_succeeds_and_runs_again_after_a_restart() {
    let coordinator = harness::coordinator().await;
    let mut cloud = Cloud::start(coordinator.hosts(), "fail").await;
    cloud.await_pending(Some("exited with code 7: rate limit exceeded")).await;
    assert_eq!(cloud.cluster.nodes[0].network.count(address(), Utterance::Probe), 0);
    cloud.set_mode("succeed");
    cloud.await_pending(None).await;

    cloud.restart().await;
    cloud.await_pending(Some("scripts are disabled")).await;
    fs::remove_file(cloud.dir.path().join("log")).unwrap();
    cloud.move_to(0).await;
    cloud.await_log("take").await;
    cloud.await_pending(None).await;
    cloud.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_hook_is_killed_at_the_release_and_at_the_end_of_the_lease() {
    let coordinator = harness::coordinator().await;
    let mut cloud = Cloud::start(coordinator.hosts(), "hang").await;
    cloud.await_log("take").await;
    cloud.await_pending(Some("has not succeeded yet")).await;
    cloud.move_to(1).await;
    cloud.await_log("take release").await;

    cloud.move_to(0).await;
    cloud.await_log("take release take").await;
    cloud.cluster.nodes[0].proxy.blackhole();
    cloud.await_log("take release take release").await;
    cloud.cluster.nodes[0].kill();
    cloud.cluster.end().await;
}
