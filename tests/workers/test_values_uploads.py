"""Each SDK's worker retains a large result through events that occur while the storage is unavailable."""

import contextlib
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.cluster import Node, short_fence, single_node
from harness.marks import read_marks
from harness.processes import poll
from harness.proxy import Proxy
from harness.sdks import SDKS, Client, Project, Worker
from harness.values import LARGE_KB, digest, render

pytestmark = pytest.mark.long

APP = "documents"


@dataclass
class Site:
    node: Node
    proxy: Proxy
    project: Project
    client: Client
    worker: Worker
    storage: Path

    @contextlib.contextmanager
    def waiting_upload(self, **options: object) -> Iterator[str]:
        """Yields a task whose upload fails, and then verifies that it succeeds without another call."""
        volume = self.storage.rename(self.storage.with_name("volume"))
        self.storage.mkdir()
        task = self.client.submit("render", "tag", "seed", LARGE_KB, **options)
        self.wait_for_log("cannot upload")
        yield task
        self.storage.rmdir()
        volume.rename(self.storage)
        poll("the success", lambda: self.node.get(f"/v1/tasks/{task}")["state"] == "succeeded")
        assert digest(self.client.result(task)) == digest(render("seed", LARGE_KB))
        assert len(read_marks(self.project.directory)["tag"]) == 1

    def wait_for_log(self, text: str) -> None:
        self.worker.process.until(text, lambda: text in self.worker.process.output())


@pytest.fixture(params=SDKS)
def site(request: pytest.FixtureRequest, stack: contextlib.ExitStack, taskd: Path, tmp_path: Path) -> Site:
    storage = tmp_path / "storage"
    storage.mkdir()
    settings = {**short_fence(4), "coordination.session_timeout": "20s", "archive.url": str(storage)}
    node = stack.enter_context(contextlib.closing(single_node(taskd, tmp_path, settings)))
    proxy = stack.enter_context(contextlib.closing(Proxy(node.port)))
    project = Project(stack, tmp_path)
    client = Client(project.client("python", node.url), APP, "values")
    worker = project.worker(request.param, APP, proxy.url, "--concurrency=2", module="values")
    client.run("render", "", "first", LARGE_KB)
    return Site(node, proxy, project, client, worker, storage)


@pytest.mark.parametrize("options", [{"retries": 3}, {"on_lost": "fail"}], ids=["retried", "at-most-once"])
def test_lost_attempt_reports_a_late_success(site: Site, options: dict[str, object]) -> None:
    with site.waiting_upload(**options) as task:
        site.proxy.partition(600)
        poll("the loss", lambda: site.node.attempts(task)[0].get("end"))
        site.proxy.heal()
        # The leader has now cancelled the attempt, and can assign the task again.
        assert site.client.run("digest", "small") == digest("small")


def test_result_survives_a_restart_of_the_leader(site: Site) -> None:
    with site.waiting_upload(retries=3):
        site.node.stop(signal.SIGTERM)
        site.wait_for_log("cannot reach")
        site.node.start()
        site.node.wait_until_ready()


def test_shutdown_waits_for_an_upload(site: Site) -> None:
    with site.waiting_upload():
        site.worker.process.signal(signal.SIGTERM)
        site.worker.wait_until(site.node, "draining")
    assert site.worker.process.wait() == 0


def test_result_survives_a_reload(site: Site) -> None:
    with site.waiting_upload():
        _, pid = site.client.run("sdk")
        site.worker.process.signal(signal.SIGHUP)
        poll("the exit of the old process", lambda: not Path(f"/proc/{pid}").exists())


def test_result_survives_a_drain_of_the_node(site: Site) -> None:
    with site.waiting_upload():
        site.node.cli("node", "drain", site.node.name, "--tasks=requeue")
