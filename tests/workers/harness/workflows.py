"""Apps with workflows on three nodes. Clients have only a `submit` grant, and their tokens have no role."""

import contextlib
import itertools
import json
import signal
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from .cluster import Cluster, Settings
from .marks import read_marks
from .processes import poll
from .sdks import SDKS, Client, ClientError, Project, Worker, sdk_of

APP = "flows"
SLOTS = 2
numbers = itertools.count()


@dataclass
class Site:
    """An app with a client and workers of one runtime."""

    runtime: str
    cluster: Cluster
    project: Project
    client: Client

    def worker(
        self, version: int = 1, token: str | None = None, url: str | None = None, edition: str = ""
    ) -> Worker:
        url = url or ",".join(node.url for node in self.cluster.nodes)
        token = token or self.cluster.workflow_token
        env = {"SUITE_VERSION": str(version), "SUITE_EDITION": edition}
        flags = ("--concurrency", str(SLOTS))
        return self.project.worker(
            self.runtime, self.client.app, url, *flags, token=token, module=self.client.module, env=env
        )

    def fresh(self) -> "Site":
        """Returns a site with the same tasks under another name, and without workers."""
        return replace(self, client=replace(self.client, app=f"{APP}.app{next(numbers)}"))

    def submit(self, workflow: str, *args: object, **options: object) -> tuple[str, str]:
        """Returns the ID of the workflow and the tag of its marks."""
        tag = f"tag{next(numbers)}"
        return self.client.submit(workflow, tag, *args, **options), tag

    def marks(self, tag: str) -> list[str]:
        return [mark.name for mark in read_marks(self.project.directory)[tag]]

    def cli(self, *args: str) -> str:
        return self.cluster.leader().cli(*args)

    def release(self, tag: str) -> None:
        (self.project.directory / f"release-{tag}").touch()

    def wait_for_mark(self, tag: str, name: str) -> None:
        poll(f"the step {name} of {tag}", lambda: name in self.marks(tag))

    def wait_for_reason(self, id: str, *texts: str) -> None:
        """Waits until `task why` mentions all texts."""
        why = ""

        def is_explained() -> bool:
            nonlocal why
            why = json.dumps(self.cluster.leader().get(f"/v1/tasks/{id}/why"))
            return all(text in why for text in texts)

        with contextlib.suppress(TimeoutError):
            poll("the reason", is_explained)
        assert all(text in why for text in texts), why

    def failure(self, id: str) -> ClientError:
        with pytest.raises(ClientError) as raised:
            self.client.result(id)
        assert raised.value.name == "TaskFailed"
        return raised.value


def stop(worker: Worker, cluster: Cluster) -> None:
    worker.wait_until(cluster.leader(), "ready")
    worker.process.signal(signal.SIGTERM)
    assert worker.process.wait() == 0


def open_sites(
    stack: contextlib.ExitStack, taskd: Path, directory: Path, module: str, runtimes: Sequence[str]
) -> dict[str, Site]:
    """Starts a cluster, and returns a site with one worker for each runtime."""
    settings: Settings = {"coordination.session_timeout": "20s", "election.hold_down": "1s"}
    cluster, project = Cluster(stack, taskd, directory, APP, settings), Project(stack, directory)
    url = ",".join(node.url for node in cluster.nodes)
    clients = {sdk: project.client(sdk, url, cluster.submit_token) for sdk in SDKS}
    sites = {}
    for runtime in runtimes:
        client = Client(clients[sdk_of(runtime)], f"{APP}.{runtime}", module)
        sites[runtime] = Site(runtime, cluster, project, client)
        sites[runtime].worker()
    return sites
