"""The arguments and results of Django's tasks above 256 KiB."""

import contextlib
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.cluster import Cluster, Node, single_node
from harness.processes import Process, run
from harness.sdks import CLIENTS
from harness.values import files_of, payload_reference

PYTHONPATH = os.pathsep.join([str(Path(__file__).parent / "apps"), str(CLIENTS / "python/src")])

PRELUDE = """
import asyncio, django, time, values_django as settings
settings.DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
settings.OPTIONS["ENQUEUE_ON_COMMIT"] = True
django.setup()
from django.db import transaction
from values_django_tasks import repeat

def finished(id):
    deadline = time.monotonic() + 60
    while not (result := repeat.get_result(id)).is_finished and time.monotonic() < deadline:
        time.sleep(0.1)
    return result
"""


class Project:
    def __init__(self, node: Node, directory: Path) -> None:
        self.node = node
        self.directory = directory
        self.env = {
            "PYTHONPATH": PYTHONPATH,
            "TASKD_URL": node.url,
            "DJANGO_SETTINGS_MODULE": "values_django",
        }

    def run(self, code: str) -> list[str]:
        """Runs code in the project, and returns the words that it prints."""
        return run([sys.executable, "-c", PRELUDE + code], env=self.env).split()

    @contextlib.contextmanager
    def worker(self) -> Iterator[Process]:
        command = [
            sys.executable,
            "-m",
            "taskd_worker",
            "run",
            "--django",
            "values_django",
            "--concurrency=1",
        ]
        with contextlib.closing(Process(command, self.directory / "worker.log", env=self.env)) as worker:
            worker.until("the worker connects", lambda: "is connected" in worker.output())
            yield worker

    def remove_value(self, reference: str) -> None:
        for path in files_of(self.directory, reference):
            path.unlink()


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory, taskd: Path) -> Iterator[Project]:
    directory = tmp_path_factory.mktemp("django-values")
    with contextlib.closing(single_node(taskd, directory, {"coordination.session_timeout": "20s"})) as node:
        project = Project(node, directory)
        with project.worker():
            yield project


def test_arguments_and_results_are_read_back(project: Project) -> None:
    code = """
text = "ä" * 500_000
with transaction.atomic():
    delayed = repeat.enqueue(text, 2)
for id in (delayed.id, asyncio.run(repeat.aenqueue(text, 2)).id):
    for result in (finished(id), asyncio.run(repeat.aget_result(id))):
        print(result.args == [text, 2] and result.return_value == text * 2)
"""
    assert project.run(code) == ["True"] * 4


def test_lost_values_are_reported(project: Project) -> None:
    (id,) = project.run('print(finished(repeat.enqueue("x" * 300_000, 1).id).id)')
    project.remove_value(project.node.get(f"/v1/tasks/{id}")["result"])
    with pytest.raises(RuntimeError, match=r"ValueError: task \w+ succeeded, but its result cannot be read"):
        project.run(f"finished({id!r}).return_value")
    project.remove_value(payload_reference(project.node, id))
    with pytest.raises(RuntimeError, match="TaskResultDoesNotExist"):
        project.run(f"finished({id!r})")


@pytest.mark.long
def test_signal_reports_a_result_that_the_cluster_cannot_store(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    cluster = Cluster(stack, taskd, tmp_path, "documents", {"coordination.session_timeout": "20s"})
    project = Project(cluster.leader(), tmp_path)
    project.env["TASKD_BEARER"] = cluster.workflow_token
    worker = stack.enter_context(project.worker())
    code = 'print(finished(repeat.enqueue("x", 300_000).id).errors[0].traceback)'
    assert "archive.url" in project.run(code)
    assert re.findall(r"task_finished (\w+)", worker.output()) == ["FAILED"]
