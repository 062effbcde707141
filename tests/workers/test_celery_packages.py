"""Public packages that use Celery run unchanged, through a worker kill and a node restart.

The project in `frameworks/celery_mailroom` has no tasks of its own.
"""

import contextlib
import os
import signal
import sys
from pathlib import Path

import pytest
from harness.cluster import short_fence, single_node
from harness.installation import virtual_env
from harness.processes import Process, run
from harness.sdks import CLIENTS

PYTHONPATH = os.pathsep.join([str(Path(__file__).with_name("frameworks")), str(CLIENTS / "python/src")])
SUBJECTS = ["first", "flaky", "last"]
POST_OFFICE = ["django-post-office==3.13.0", "django-celery-beat==2.9.0", "django-celery-results==2.6.0"]

# The default backend is django-celery-results, and its chords need the worker to report to it.
CHORD = """
import django
django.setup()
from celery import chord
from celery_mailroom import app
from django_celery_results.models import TaskResult
accumulate = app.tasks["celery.accumulate"]
result = chord([accumulate.s(1, index=0), accumulate.s(2, index=0)], accumulate.s(index=0))()
print(result.get(timeout=60), TaskResult.objects.get(task_id=result.id).status)
"""

# A negative number is repeated as the manual of celery-batches describes.
CLICKS = """
import time, celery, celery_batches
app = celery.Celery("clicks", backend="taskd_worker.celery:Backend")
app.conf.broker_transport = "taskd_worker.celery:Transport"
celery.signals.task_postrun.connect(lambda **_: None, weak=False)

@app.task(base=celery_batches.Batches, flush_every=100, flush_interval=600, time_limit=2)
def invert(requests):
    for request in requests:
        time.sleep(request.kwargs.get("sleep", 0))
        if (number := request.args[0]) < 0:
            invert.apply_async((-number,), task_id=request.id)
        else:
            app.backend.mark_as_done(request.id, 1 / number, request=request)

def main():
    for result in [invert.delay(2), invert.delay(0), invert.delay(-4), invert.delay(1, sleep=600)]:
        result.get(timeout=60, propagate=False)
        print(result.state, repr(result.result))
"""


class Mailroom:
    def __init__(
        self, stack: contextlib.ExitStack, directory: Path, taskd: Path, python: Path, package: str
    ) -> None:
        self._stack, self._directory, self._python = stack, directory, python
        self._node = single_node(taskd, directory, short_fence(4))
        stack.callback(self._node.close)
        self._env = {
            "DJANGO_SETTINGS_MODULE": "celery_mailroom.settings",
            "MAILROOM": package,
            "PYTHONPATH": PYTHONPATH,
            "TASKD_URL": self._node.url,
            "TMPDIR": str(directory),
        }

    def run(self, *arguments: str) -> str:
        return run([self._python, *arguments], self._directory, self._env)

    def start(self, module: str, *arguments: str) -> Process:
        command: list[str | Path] = [self._python, "-m", module, *arguments]
        process = Process(command, self._directory / f"{module}.log", env=self._env)
        self._stack.callback(process.close)
        return process

    def start_worker(self) -> Process:
        return self.start("taskd_worker", "run", "--celery", "celery_mailroom", "--concurrency", "1")

    def send_through_faults(self) -> None:
        """Kills the worker while it sends, and restarts the node before another worker takes over."""
        sent = self._directory / "sent"
        sent.touch()
        worker = self.start_worker()
        worker.until("a mail is being sent", (self._directory / "sending").exists)
        worker.close()
        self._node.stop(signal.SIGTERM)
        self._node.start()
        worker = self.start_worker()
        worker.until("the worker connects", lambda: worker.output().count("is connected") == 2)
        (self._directory / "open").touch()
        worker.until("all mail is sent", lambda: len(sent.read_text().split()) >= len(SUBJECTS))
        assert sorted(sent.read_text().split()) == SUBJECTS


def test_django_celery_email_with_the_outbox(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path
) -> None:
    mailroom = Mailroom(stack, tmp_path, taskd, Path(sys.executable), "django-celery-email-reboot")
    mailroom.run("-m", "celery_mailroom.checkout", "cancelled", *SUBJECTS)
    mailroom.send_through_faults()


@pytest.mark.long
@pytest.mark.parametrize("version", ["5.6.3", "5.7.0"])
def test_django_post_office_with_the_database_scheduler_and_backend(
    stack: contextlib.ExitStack, tmp_path: Path, taskd: Path, version: str
) -> None:
    python = virtual_env(f"celery-{version}-packages", f"celery=={version}", *POST_OFFICE)
    mailroom = Mailroom(stack, tmp_path, taskd, python, "django-post-office")
    mailroom.run("-m", "celery_mailroom.checkout", "cancelled", *SUBJECTS)
    # Only the periodic task sends the mail whose first try fails.
    mailroom.start("celery", "-A", "celery_mailroom", "beat")
    mailroom.send_through_faults()
    assert mailroom.run("-c", CHORD) == "[1, 2] SUCCESS\n"


@pytest.mark.long
def test_celery_batches(stack: contextlib.ExitStack, tmp_path: Path, taskd: Path) -> None:
    python = virtual_env("celery-batches", "celery==5.6.3", "celery-batches==0.11")
    (tmp_path / "clicks.py").write_text(CLICKS)
    node = single_node(taskd, tmp_path, short_fence(4))
    stack.callback(node.close)
    command: list[str | Path] = [python, "-m", "taskd_worker", "run", "--celery", "clicks"]
    env = {"PYTHONPATH": PYTHONPATH, "TASKD_URL": node.url}
    worker = Process(command, tmp_path / "worker.log", env=env)
    stack.callback(worker.close)
    assert run([python, "-c", "import clicks; clicks.main()"], tmp_path, env).splitlines() == [
        "SUCCESS 0.5",
        "FAILURE ZeroDivisionError('division by zero')",
        "SUCCESS 0.25",
        "FAILURE TimeLimitExceeded(2)",
    ]
    assert "each batch of clicks.invert has one request" in worker.output()
