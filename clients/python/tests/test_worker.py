"""The commands `run` and `dev`. The conformance suite in tests/workers covers kills, leases and shutdowns."""

import os
import re
import signal
import socket
import stat
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import shop
from processes import WORKER, Dev, Worker, binary, environment, until
from taskd_worker import App, Status, TaskFailed
from taskd_worker._worker.dev import _configure


def run(directory: Path, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
    env = environment(**variables)
    return subprocess.run(
        command, cwd=directory, env=env, capture_output=True, text=True, timeout=60, check=False
    )


def test_progress_and_cooperative_cancellation(app: App, dev: Dev) -> None:
    handle = shop.wait_for_cancellation.submit()
    until(lambda: handle.status() == Status("running", 1, 40, "copying files"), "progress")
    handle.cancel()
    with pytest.raises(TaskFailed, match="cancelled"):
        handle.result(30)
    assert f"{handle.id}.1 did not stop" not in dev.log()


def test_an_attempt_ends_only_after_its_offloaded_thread(app: App, tmp_path: Path) -> None:
    handle = shop.offload.submit(str(tmp_path / "done"))
    until(lambda: handle.status().message, "the thread")
    handle.cancel()
    with pytest.raises(TaskFailed, match="cancelled"):
        handle.result(30)
    assert (tmp_path / "done").exists()


def test_a_stopped_attempt_ends_only_after_its_subprocess(app: App) -> None:
    handle = shop.spawn.submit()
    pid = until(lambda: handle.status().message, "the subprocess")
    handle.cancel()
    with pytest.raises(TaskFailed, match="cancelled"):
        handle.result(30)

    def is_gone() -> bool:
        try:
            return ") Z " in Path(f"/proc/{pid}/stat").read_text()
        except OSError:
            return True

    # The process has been sent SIGKILL, but may not have been scheduled since.
    until(is_gone, "the subprocess to exit")


def test_a_duplicated_signal_does_not_hurry(app: App, dev: Dev, tmp_path: Path) -> None:
    handle = shop.wait_for_file.using(require=["zone=c"]).submit(str(tmp_path / "go"))
    command = [*WORKER, "run", "shop:app", "--label", "zone=c"]
    with Worker(dev.directory, command, environment(TASKD_URL=dev.url)) as worker:
        # The queue is ordered, so the worker has received the first task when the second one has finished.
        shop.add.using(require=["zone=c"]).submit(1, 1).result(30)
        # Signals of different numbers are not merged, and a stopped process receives them together.
        for number in (signal.SIGSTOP, signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            worker.process.send_signal(number)
        until(lambda: "shutting down" in worker.log(), "the shutdown")
        (tmp_path / "go").touch()
        assert worker.process.wait(30) == 0
    assert handle.result(30) == 1


def test_a_second_worker_has_labels_and_leaves_schedules_unchanged(app: App, dev: Dev) -> None:
    until(lambda: "applied the schedule shop-new-year" in dev.log(), "the schedule")
    before = dev.get("/v1/schedules/shop-new-year")
    assert (before["spec"]["zone"], before["spec"]["task"]["kind"]) == ("Europe/Berlin", "shop.add")
    handle = shop.add.using(require=["zone=b"]).submit(1, 2)
    command = [*WORKER, "run", "shop:app", "--label", "zone=b", "--name", "second"]
    with Worker(dev.directory, command, environment(TASKD_URL=f"unix:{dev.directory}/down,{dev.url}")):
        assert handle.result(30) == 3
    assert dev.get(f"/v1/tasks/{handle.id}")["attempts"][0]["node"].startswith("second")
    assert dev.get("/v1/schedules/shop-new-year") == before


def test_dev_reserves_its_ports_before_the_node_listens(tmp_path: Path) -> None:
    with ExitStack() as stack:
        _configure(tmp_path, 0, stack)
        ports = re.findall(
            r'^listen = "127.0.0.1:(\d+)"', (tmp_path / "taskd.toml").read_text(), re.MULTILINE
        )
        assert len(set(ports)) == 2
        for port in ports:
            with socket.socket() as other, pytest.raises(OSError, match="in use"):
                other.bind(("127.0.0.1", int(port)))


def test_dev_is_private_and_needs_no_settings(dev: Dev) -> None:
    assert stat.S_IMODE((dev.directory / ".taskd").stat().st_mode) == 0o700
    assert (dev.directory / ".taskd/taskd.toml").exists()
    (dev.directory / "sub").mkdir()
    client = run(
        dev.directory / "sub", sys.executable, "-c", "import shop; print(shop.add.submit(2, 3).result(30))"
    )
    assert client.stdout == "5\n", client.stderr
    cli = run(dev.directory, "sh", "-c", re.findall(r"CLI: +(.+)", dev.log())[0])
    assert (cli.returncode, "succeeded" in cli.stdout) == (0, True), cli.stderr
    second = run(dev.directory, *WORKER, "dev", "shop:app", TASKD_BIN=binary())
    assert (second.returncode, "already running" in second.stderr) == (1, True)


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (None, "no module named 'broken' in"),
        ("import missing_dependency", "No module named 'missing_dependency'"),
        ("app = 1", "has no attribute 'app' of type taskd_worker.App"),
        ("from shop import app; import gevent.monkey as m; m.patch_all()", "monkey patching of gevent"),
    ],
)
def test_an_app_that_cannot_be_loaded_is_reported_once(
    tmp_path: Path, source: str | None, message: str
) -> None:
    if source:
        (tmp_path / "broken.py").write_text(source)
    worker = run(
        tmp_path, *WORKER, "run", "broken:app", "--processes", "2", TASKD_URL=f"unix:{tmp_path}/down"
    )
    assert (worker.returncode, worker.stderr.count(message), worker.stderr.count("ERROR")) == (1, 1, 1)


@pytest.mark.parametrize(
    "line",
    [
        "--help",
        "outbox schema",
        "outbox status ledger:app",
        "outbox cancel ledger:app --all",
        "outbox resend ledger:app --invalid",
        "dev shop:app",
    ],
)
def test_a_command_exits_quietly_if_the_reader_of_its_output_has_gone(tmp_path: Path, line: str) -> None:
    (tmp_path / "ledger.py").write_text(
        "from taskd_worker import App, Outbox\nOutbox(app := App('ledger'), 'sqlite:///db').create_table()"
    )
    reader, writer = os.pipe()
    os.close(reader)
    command, env = [*WORKER, *line.split()], environment(TASKD_BIN=binary(), PYTHONUNBUFFERED="")
    with open(writer, "wb") as output:
        done = subprocess.run(
            command, cwd=tmp_path, env=env, stdout=output, stderr=subprocess.PIPE, timeout=120, check=False
        )
    assert (done.returncode, done.stderr) == (141, b"")
    assert not (tmp_path / ".taskd/taskd.sock").exists(), "the node is still running"


def test_a_rejected_token_is_reported_once(dev: Dev) -> None:
    url = re.findall(r"Web UI: (\S+)", dev.log())[0]
    worker = run(dev.directory, *WORKER, "run", "shop:app", TASKD_URL=url, TASKD_BEARER="wrong")
    assert worker.returncode == 1
    assert re.fullmatch(r".* status 401: .*TASKD_BEARER.*\n", worker.stderr)


@pytest.mark.parametrize(
    ("source", "flags", "message"),
    [
        ("import gevent.monkey as m; m.patch_all()", [], "monkey patching of gevent"),
        ("app.on_startup(lambda: 1 / 0)", [], "ZeroDivisionError"),
        ("", ["--queue", "default,male"], "has no queue 'male'"),
    ],
)
def test_the_process_pool_reports_a_startup_error_once(
    tmp_path: Path, source: str, flags: list[str], message: str
) -> None:
    (tmp_path / "broken.py").write_text(f"from shop import app\n{source}")
    worker = run(
        tmp_path, *WORKER, "run", "broken:app", "--pool=process", *flags, TASKD_URL=f"unix:{tmp_path}/down"
    )
    assert (worker.returncode, worker.stderr.count(message)) == (1, 1), worker.stderr


def test_an_invalid_schedule_fails_dev_and_is_reported_by_run(dev: Dev, tmp_path: Path) -> None:
    (tmp_path / "billing.py").write_text(
        "import taskd_worker\napp = taskd_worker.App('billing')\n"
        "app.schedule('daily', '0 3 * * *', app.task(name='bill')(lambda: 1).step(), tz='America/NewYork')"
    )
    failed = run(tmp_path, *WORKER, "dev", "billing:app", TASKD_BIN=binary())
    assert (failed.returncode, "America/NewYork" in failed.stderr) == (1, True)

    def status() -> str:
        return run(dev.directory, binary(), "cluster", "status", TASKD_ADDR="unix:.taskd/taskd.sock").stdout

    with Worker(tmp_path, [*WORKER, "run", "billing:app"], environment(TASKD_URL=dev.url)):
        until(lambda: "billing-daily" in status(), "the problem")
