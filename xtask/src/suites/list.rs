//! The long suites. `docs/internals/verification.md` has a row for each.

use self::Binary::{Failpoints, Installed, Own, Portable, Production};

/// The taskd binary that a suite tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Binary {
    /// The optimized production build.
    Production,
    /// The optimized production build for the oldest supported C library.
    Portable,
    /// A build with fault injection, which also records the histories that the checkers read.
    Failpoints,
    /// The result of `cargo install --git`.
    Installed,
    /// None, or the debug build that the workspace's tests are linked with.
    Own,
}

/// The CPU use of a suite that measures performance or tests tight deadlines, and therefore runs alone.
pub(super) const ALONE: u32 = u32::MAX;
/// The CPU use of a suite without deadlines, which runs at the lowest priority beside any other.
pub(super) const BACKGROUND: u32 = 0;

#[derive(Debug)]
pub(super) struct Suite {
    pub(super) name: &'static str,
    /// The estimated duration on two cores.
    pub(super) minutes: u64,
    /// The estimated average CPU use, in percent of one core.
    pub(super) cpu: u32,
    pub(super) binary: Binary,
    /// The arguments of `cargo xtask`, optionally preceded by `NAME=VALUE`. No argument contains a space.
    line: &'static str,
    pub(super) description: &'static str,
}

impl Suite {
    /// Returns the environment variable, if there is one, and the arguments of `cargo xtask`.
    pub(super) fn words(&self) -> (Option<(&str, &str)>, Vec<&str>) {
        let mut words: Vec<_> = self.line.split(' ').map(|word| word.trim_matches('\'')).collect();
        let variable = words[0].split_once('=');
        words.drain(..usize::from(variable.is_some()));
        (variable, words)
    }

    /// Returns the shell command that runs only this suite.
    pub(super) fn command(&self) -> String {
        match self.line.split_once(' ') {
            Some((variable, rest)) if variable.contains('=') => format!("{variable} cargo xtask {rest}"),
            _ => format!("cargo xtask {}", self.line),
        }
    }
}

pub(super) const fn suite(
    name: &'static str,
    minutes: u64,
    cpu: u32,
    binary: Binary,
    line: &'static str,
    description: &'static str,
) -> Suite {
    Suite { name, minutes, cpu, binary, line, description }
}

/// Suites that use the default ports of a local cluster and can overlap each have their own `--base-port`.
#[rustfmt::skip]
pub(super) const SUITES: &[Suite] = &[
    suite("long", 45, ALONE, Own, "test --long",
        "Tests that need a JVM or the whole machine, and full-size simulations"),
    suite("zookeeper", 22, 170, Own, "test --zookeeper",
        "Integration tests on Debian's ZooKeeper"),
    suite("page", 3, 100, Production, "acceptance page",
        "Web UI in Chromium"),
    suite("http", 2, 80, Production, "conformance http",
        "HTTP API against its OpenAPI document"),
    suite("interop", 2, 20, Production, "conformance interop",
        "nginx, HAProxy, Prometheus and generated clients"),
    suite("cron", 2, 10, Production, "conformance cron",
        "Imported crontabs against Debian's cron"),
    suite("keepalived", 3, 10, Production, "conformance keepalived",
        "Imported keepalived configurations against Debian's keepalived"),
    suite("kazoo", 3, 30, Production, "conformance kazoo",
        "kazoo's test suite against the keeper"),
    suite("demo", 1, 50, Production, "run --demo --base-port 10701",
        "Failover demo from the README"),
    suite("upgrade", 6, 80, Own, "TASKD_UPGRADE_FULL=1 test -E 'test(/^released::upgrade/)'",
        "Upgrade from each release and back, with 1,000 tasks and a schedule"),
    suite("sweep", 17, ALONE, Own, "TASKD_SWEEP_FULL=1 test -E 'package(taskd)&test(/^sweep::/)'",
        "Shutdown at every await point"),
    suite("stop-anytime", 1, 10, Production, "acceptance stop-anytime --base-port 10801",
        "SIGTERM at arbitrary times, on a production build"),
    suite("acl-rollout", 1, 100, Production, "acceptance acl-rollout",
        "Enable ZooKeeper credentials on a running cluster"),
    suite("systemd", 5, ALONE, Production, "acceptance systemd",
        "systemd unit and task-wide resource limits"),
    suite("package", 7, 15, Production, "acceptance package",
        "Package upgrade and downgrade with running tasks, and purge"),
    suite("rpm", 3, 40, Production, "acceptance rpm",
        "RPM installation, upgrade and removal with a running task"),
    suite("install", 20, 90, Production, "acceptance install",
        "Installation guide, executed on three clean machines"),
    suite("readme-deb", 2, 60, Production, "acceptance readme deb",
        "README examples, with the Debian package"),
    suite("readme-glibc", 2, 60, Portable, "acceptance readme glibc",
        "README examples, on glibc 2.17"),
    suite("readme-cargo", 2, 60, Installed, "acceptance readme cargo",
        "README examples, after `cargo install --git`"),
    suite("image", 3, 80, Production, "acceptance image",
        "Container image and Compose example, without a container engine"),
    suite("encryption", 2, 60, Production, "acceptance encryption",
        "Enable TLS, rotate and revoke certificates on a running cluster"),
    suite("network", 25, 160, Failpoints, "faults --parts network --faults 500",
        "500 network and node faults"),
    suite("vips", 8, ALONE, Production, "faults --parts vips --runs 100",
        "100 runs of the virtual IP scenarios"),
    suite("resets", 1, ALONE, Production, "faults --parts resets",
        "2,000 blocked clients of a virtual IP, through a planned move and a power loss"),
    suite("bench-vip-machines", 13, ALONE, Production, "bench vip-machines",
        "Virtual IP on three machines that also run ZooKeeper, compared with keepalived"),
    suite("tasks", 12, 130, Failpoints, "faults --parts tasks --tasks 10000",
        "10,000 tasks under faults"),
    suite("tasks-purged", 12, 130, Failpoints, "faults --parts tasks --tasks 10000 --retention 10",
        "10,000 tasks under faults, retaining only ten"),
    suite("jobs", 13, 40, Failpoints, "faults --parts jobs --runs 500 --retention 10",
        "Scheduled pipelines and notifications under faults"),
    suite("bench-jobs", 2, ALONE, Production, "bench jobs",
        "Cost of a step in large runs"),
    suite("history", 7, 40, Production, "faults --parts history",
        "Archive in SeaweedFS under faults"),
    suite("bench-history", 8, ALONE, Production, "bench history",
        "Throughput with the archive, and queries on five million records"),
    suite("progress", 19, ALONE, Failpoints, "faults --parts progress",
        "Progress during each partial failure"),
    suite("progress-bugs", 1, 150, Failpoints, "faults --parts progress --each-bug",
        "Progress sample with each progress mechanism disabled"),
    suite("outage", 6, 20, Production, "faults --parts outage",
        "Five minutes without ZooKeeper"),
    suite("failsafe", 16, 80, Production, "faults --parts failsafe --runs 200",
        "200 outages combined with other faults and changes of machines"),
    suite("ordinary", 9, ALONE, Production, "faults --parts ordinary",
        "Routine operations on a cluster with every kind of work"),
    suite("soak", 48, 150, Production, "faults --parts soak",
        "All features together under faults for 45 minutes, after a rolling upgrade"),
    suite("years", 15, ALONE, Production, "faults --parts years",
        "A single node and a TLS cluster through three simulated years"),
    suite("bench-footprint", 8, ALONE, Production, "bench footprint",
        "Memory and idle cost of a single node, compared with 0.5.0"),
    suite("model", 8, 150, Own, "faults --parts model",
        "Model check of the election with large bounds"),
    suite("planted", 4, 100, Own, "faults --parts planted",
        "Detection of planted bugs"),
    suite("worker-faults", 3, 100, Production, "test --workers --long test_faults.py",
        "10,000 worker tasks through HAProxy under faults"),
    suite("workflow-faults", 3, ALONE, Production, "test --workers --long test_workflow_faults.py test_workflow_carts.py",
        "1,000 workflows and the examples through worker kills, leader changes, a retention of ten and a deployment"),
    suite("workflow-scale", 3, ALONE, Production, "test --workers --long test_workflow_scale.py",
        "40,000 waiting workflows, and a leader crash"),
    suite("workflow-properties", 2, 100, Production, "test --workers --long test_workflow_properties.py",
        "200 generated workflows in test mode and on a node, with and without the cache; trees with restarts, cancellations and two versions"),
    suite("workflow-burst", 3, 150, Production, "test --workers --long test_workflow_burst.py",
        "450 workflows with 100 parallel steps of 6 KB, while a schedule runs"),
    suite("values", 2, 100, Production, "test --workers --long test_values.py test_values_released.py test_values_celery.py test_values_django.py test_values_uploads.py",
        "Values of 32 MiB, and the SDKs, integrations and CLI of 0.6 beside large values"),
    suite("values-faults", 4, 120, Production, "test --workers --long test_values_faults.py",
        "Two pipelines of 200 pages on SeaweedFS, while workers, nodes and the storage fail"),
    suite("output-faults", 3, ALONE, Production, "test --workers --long test_output_faults.py",
        "Streams and logs through worker kills, leader changes and reconnections; floods with stalled readers"),
    suite("agents", 4, 80, Production, "test --workers --long test_agents.py",
        "The agent examples with faults during a model call and an approval, in test mode, and for 90 turns"),
    suite("examples", 2, 100, Production, "test --workers --long test_cleanup_examples.py",
        "The manual's jobs with cleanups, failing before and after each command"),
    suite("frameworks", 5, 120, Production, "test --workers --long test_frameworks.py test_recipes.py",
        "Flask, Django, FastAPI and NestJS through a PostgreSQL restart and a rolling deployment; the recipes for FastAPI and containers"),
    suite("hot-reload", 3, 150, Production, "test --workers --long test_hot_reload.py",
        "Edits under the development servers of Next.js and Vite, and builds of Next.js"),
    suite("celery", 40, 100, Production, "test --workers --long test_celery_upstream.py",
        "Celery's integration tests on Redis and on taskd, and a Celery application under faults"),
    suite("celery-packages", 2, 60, Production, "test --workers --long test_celery_packages.py",
        "django-post-office with Celery's database scheduler and backend, through a worker kill and a node restart"),
    suite("celery-differential", 3, 100, Production, "test --workers --long test_celery_differential.py",
        "Generated canvases, retries, revocations and beat entries on Redis and on taskd, with monitoring integrations"),
    suite("celery-applications", 6, 90, Production, "test --workers --long test_celery_applications.py",
        "Two public Celery applications with their own dependencies"),
    suite("worker-scale", 1, ALONE, Production, "test --workers --long test_scale.py",
        "1,000 workers, and fairness with 100,000 queued tasks"),
    suite("outbox-faults", 12, 100, Production, "test --workers --long test_outbox_faults.py",
        "20,000 transactions while relays, leaders and PostgreSQL are killed, with and without relays of 0.4"),
    suite("outbox-scale", 25, ALONE, Production, "test --workers --long test_outbox_scale.py",
        "Latency with ten million future rows, and leader memory with a million due rows"),
    suite("outbox-differential", 7, 120, Production, "test --workers --long test_outbox_differential.py",
        "Generated calls, submitted directly and through an outbox with a small window"),
    suite("outbox-relays", 7, 60, Production, "test --workers --long test_outbox_stalls.py test_outbox_relay.py test_outbox_values.py",
        "Each kind of stalled outbox in the status, the metrics and a notification, relays in special setups, and large rows"),
    suite("outbox-copies", 4, 60, Production, "test --workers --long test_outbox_copies.py",
        "Snapshots, replicas and restarts of an outbox's database"),
    suite("outbox-libraries", 7, 100, Production, "test --workers --long test_outbox_python.py test_outbox_libraries.py",
        "Commits, rollbacks and migrations with each supported database library"),
    suite("sdks", 10, ALONE, Own, "test --workers",
        "The tests of the SDKs, with each scenario in both languages"),
    suite("released-sdks", 1, 100, Production, "test --workers --long test_released.py",
        "The applications of each release, with the SDKs that CI omits"),
    suite("overload", 13, ALONE, Production, "test --workers --long test_overload.py",
        "A full log of tasks that fail for ten minutes, and a leader crash"),
    suite("chaos", 4, 40, Production, "acceptance chaos --base-port 10901",
        "2,000 tasks while leaders and runners are killed"),
    suite("differential", 17, 130, Own, "conformance differential --ops 1000000",
        "Differential test of the keeper and ZooKeeper, one million operations"),
    suite("crash", 6, 100, Own, "conformance crash --kills 1000",
        "Keeper recovery from 1,000 kills"),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_has_a_row_for_every_suite() {
        let page = include_str!("../../../docs/internals/verification.md");
        let all = || SUITES.iter().chain(super::super::gate::GATE);
        for suite in all() {
            let row = format!("| `{}` | {} | `{}` |\n", suite.name, suite.description, suite.command());
            assert!(page.contains(&row), "{row}");
            assert_eq!(all().filter(|other| other.name == suite.name).count(), 1, "{row}");
        }
    }

    #[test]
    fn a_line_is_split_as_the_shell_would() {
        let suite = suite("", 1, 1, Own, "FULL=1 test -E 'test(=a)'", "");
        assert_eq!(suite.words(), (Some(("FULL", "1")), vec!["test", "-E", "test(=a)"]));
        assert_eq!(suite.command(), "FULL=1 cargo xtask test -E 'test(=a)'");
    }
}
