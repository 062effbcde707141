"""The application in `frameworks/celery_observed` sees the same on taskd as on Redis.

The tests compare the order of tasks, their headers, signals and results, and the reports to Sentry and
OpenTelemetry. `DOCUMENTED` has the permitted differences.
"""

import contextlib
import os
import re
import shutil
import signal
import sys
from collections.abc import Collection, Iterable
from pathlib import Path

import pytest
from conftest import missing
from harness.celery_journal import Difference, Journal, compare
from harness.cluster import single_node
from harness.installation import start_redis, virtual_env
from harness.processes import ROOT, Process, find_program, poll, run
from harness.sdks import CLIENTS

PYTHONPATH = os.pathsep.join([str(Path(__file__).with_name("frameworks")), str(CLIENTS / "python/src")])
APP = "celery_observed"
PACKAGES = [
    "celery==5.7.0",
    "opentelemetry-instrumentation-celery==0.66b3",
    "opentelemetry-sdk==1.45.3",
    "redis==8.1.0",
    "sentry-sdk==3.1.0",
]
MONITORED = ["crontab", "failing", "interval", "retrying"]
# The long test runs every shape of scenario this often, and the short one once.
ROUNDS = 8

# Quotations from the reference, and patterns for the differences that each describes. A difference has the
# form `TASK SOURCE FIELD: ON REDIS -> ON TASKD`.
DOCUMENTED = {
    "A stand-in task named `celery.taskd_context`": [
        r"celery\.taskd_context\S* (task_(prerun|success|postrun)|signals|otel_run|sentry_process) count: .*",
        r"chord\S+ otel_apply_async parent: .* -> run/celery\.taskd_context .*",
    ],
    "The processes for callbacks and chords send `worker_process_init`": [
        r"process worker_process_(init|shutdown) count: \d -> \d+"
    ],
    "The `parent_id` of the body is the last member of the header": [
        r"(chord\w*-\d+)\.\S+ task_prerun parent_id: \1\..* -> \1\..*"
    ],
    "Its `root_id` is the root of the task that published the chord, or else that member": [
        r"(chord\w*-\d+)\.\S+ task_prerun root_id: \1\..* -> \1\..*"
    ],
    "The message of `WorkerLostError` is that of taskd": [
        r"crash\S+ (errback error|result value): WorkerLostError.* -> WorkerLostError.*",
        r"crash\S+ task_failure error: .*",
    ],
    "`task_failure` and the errbacks run once, although Celery 5.7 runs them twice": [
        r"hang\S+ task_failure count: 2 -> 1",
        r"hang\S+ signals .*",
    ],
    "A hard time limit is reported as `Interrupted`": [
        r"Interrupted sentry_error count: 0 -> 1",
        r"TimeLimitExceeded sentry_log count: 1 -> 0",
    ],
    "sends `task_postrun` and ends its spans": [
        r"hang\S+ (task_postrun|otel_run|sentry_process) count: 0 -> 1"
    ],
    "The logger `taskd_worker`, not `multiprocessing`, reports a killed process": [
        r"multiprocessing sentry_log count: \d -> 0",
        r"taskd_worker sentry_log count: 0 -> 1",
    ],
    "the tags `taskd.kind` and `taskd.task`": [r"\S+ sentry_error tags\.taskd\.(kind|task): absent -> .*"],
    "the `messaging.system` of its spans is `taskd`": [
        r"\S+ sentry_\w+ messaging\.system: redis.* -> taskd.*"
    ],
    "`worker_before_create_process` and those of beat": [
        r"process (worker_before_create_process|beat_init) count: \d+ -> 0"
    ],
    # `assert_same_order` applies these.
    "retries and the outbox are exempt": [],
    "The body of a chord is published shortly after its last member": [],
}


class System:
    """The application's processes on one broker."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, is_long: bool) -> None:
        """Only long tests enable OpenTelemetry, whose instrumentation needs its own virtual environment."""
        directory.mkdir()
        self._stack = stack
        self._directory = directory
        self._python = virtual_env("celery-monitored", *PACKAGES) if is_long else Path(sys.executable)
        self._processes: list[Process] = []
        self.env = {"PYTHONPATH": PYTHONPATH, "OBSERVED_OPENTELEMETRY": "1" if is_long else ""}

    def start(self, name: str, ready: str, *arguments: str) -> None:
        log = self._directory / f"{name}.log"
        process = Process([self._python, "-m", *arguments], log, env=self.env, group=True)
        self._stack.callback(process.close)
        self._processes.append(process)
        process.until(f"the {name} is ready", lambda: ready in process.output())

    def client(self, *arguments: object) -> None:
        run([self._python, "-m", f"{APP}.client", *map(str, arguments)], self._directory, self.env)

    def journal(self) -> Journal:
        return Journal(self._directory / "journal")

    def wait_for(self, expected: Collection[str] = ()) -> None:
        """Waits until the expected tasks and all published ones have finished."""

        def unfinished() -> set[str]:
            journal = self.journal()
            return {*expected, *journal.tasks("before_task_publish")} - journal.finished()

        while waiting := unfinished():
            self._processes[0].until(f"one of {sorted(waiting)[:10]}", lambda: waiting - unfinished())

    def stop(self) -> None:
        """Stops the processes gracefully, so that the integrations send what they have buffered."""
        for process in reversed(self._processes):
            process.child.send_signal(signal.SIGTERM)
            process.finish()


class Redis(System):
    def start_worker(self) -> None:
        if not (find_program("TASKD_REDIS", "redis-server") or shutil.which("apt-get")):
            missing("Redis is not installed")
        self.env["OBSERVED_REDIS"] = f"redis://127.0.0.1:{start_redis(self._stack, self._directory)}"
        options = ["--concurrency=1", "--loglevel=info", "--without-mingle", "--without-gossip"]
        self.start("worker", " ready.", "celery", "-A", APP, "worker", *options)

    def tick(self) -> None:
        self.start("scheduler", "beat: Starting", "celery", "-A", APP, "beat", "--loglevel=info")


class Taskd(System):
    def start_worker(self, taskd: Path) -> None:
        self._node = single_node(taskd, self._directory, {"coordination.session_timeout": "20s"})
        self._stack.callback(self._node.close)
        self.env["TASKD_URL"] = self._node.url
        self.start("worker", "is connected", "taskd_worker", "run", "--celery", APP, "--concurrency=1")

    def tick(self) -> None:
        """Triggers the rare schedules, because Sentry does not monitor one that is due every second."""

        def declared() -> list[str]:
            names = [schedule["name"] for schedule in self._node.get("/v1/schedules")["schedules"]]
            return [name for name in names if name.split("-")[1] in MONITORED]

        poll("the schedules are declared", lambda: len(declared()) == len(MONITORED))
        for name in declared():
            self._node.cli("schedule", "trigger", name)


def assert_documented(differences: Iterable[Difference]) -> None:
    patterns = [pattern for patterns in DOCUMENTED.values() for pattern in patterns]
    unknown = [text for text in map(str, differences) if not any(re.fullmatch(p, text) for p in patterns)]
    if unknown:
        pytest.fail("\n".join([f"{len(unknown)} differences are not in the reference:", *unknown[:100]]))


def assert_same_order(redis: Journal, taskd: Journal) -> None:
    """All first tries start in the order of their publication.

    The order is also the same on both systems, except after a retry or an internal task.
    """
    orders = []
    for journal in (redis, taskd):
        published = journal.tasks("before_task_publish", retries=0)
        started = [task for task in journal.tasks("task_prerun", retries=0) if task in published]
        assert started == [task for task in published if task in started]
        orders.append([task for task in started if not task.startswith(("chord", "crash", "retry"))])
    assert orders[0] == orders[1]


def test_the_reference_lists_the_permitted_differences() -> None:
    reference = " ".join((ROOT / "docs/reference/celery.md").read_text().split())
    assert [quotation for quotation in DOCUMENTED if quotation not in reference] == []


@pytest.mark.parametrize(
    "is_long", [False, pytest.param(True, marks=pytest.mark.long)], ids=["short", "long"]
)
def test_canvases_retries_and_revocations(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, seed: int, is_long: bool
) -> None:
    redis = Redis(stack, tmp_path / "redis", is_long)
    cluster = Taskd(stack, tmp_path / "taskd", is_long)
    redis.start_worker()
    cluster.start_worker(taskd)
    for system in (redis, cluster):
        system.client("publish", seed, ROUNDS if is_long else 1)
        system.wait_for(redis.journal().finished())
        system.stop()
        system.client("results")
    expected, actual = redis.journal(), cluster.journal()
    sources = ["errback", "task_retry", "task_revoked", "sentry_error", "sentry_process"]
    assert all(map(expected.tasks, sources + ["otel_run"] * is_long))
    assert_documented(compare(expected, actual))
    assert_same_order(expected, actual)


@pytest.mark.long
def test_beat_entries(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> None:
    redis = Redis(stack, tmp_path / "redis", is_long=True)
    cluster = Taskd(stack, tmp_path / "taskd", is_long=True)
    redis.env["OBSERVED_BEAT"] = cluster.env["OBSERVED_BEAT"] = "1"
    redis.start_worker()
    cluster.start_worker(taskd)
    for system in (cluster, redis):
        system.tick()
        system.wait_for([f"beat-{entry}" for entry in MONITORED])
        # This tick follows the task of a tenant.
        ticks = system.journal().tasks("before_task_publish", label="beat-frequent")
        system.wait_for([f"beat-frequent#{len(ticks) + 2}"])
        system.stop()
    expected, actual = redis.journal(), cluster.journal()
    assert sorted(expected.tasks("sentry_check_in", status="in_progress")) == MONITORED
    # The number of ticks depends on the duration of the test.
    assert_documented(
        each for each in compare(expected, actual) if not re.match(r"beat-frequent#(?!2$)", each.task)
    )
    for journal in (expected, actual):
        assert journal.tasks("task_prerun", tenant="operator") == ["beat-interval", "beat-interval.child"]
