"""The results that a worker reports to `taskd-worker reload` and to its service manager."""

import os
import py_compile
import signal
import socket
import subprocess
import sys
from pathlib import Path

import hazards
import pytest
from processes import WORKER, Worker, environment, until
from sites import Site, both_pools, stat
from taskd_worker._worker.release import Release

FAILURES = {
    "import a_missing_module_name": "a_missing_module_name",
    "application = None": "app",
    "from hazards import app\n@app.on_startup\ndef connect(): raise OSError('no database')": "no database",
    "import os\nos._exit(7)": "exited with code 7",
}


def command(pid: int) -> list[str]:
    return [*WORKER, "reload", str(pid)]


def reload(pid: int) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command(pid), env=environment(), capture_output=True, text=True, timeout=90, check=False
    )


@both_pools
def test_the_command_reports_whether_the_new_code_is_in_use(site: Site, pool: str) -> None:
    source = site.directory / "release.py"
    source.write_text("from hazards import app")
    with site.worker(pool, 4, module="release") as worker:
        running = hazards.hold.submit("go")
        old = site.started(running)
        for text, cause in FAILURES.items():
            source.write_text(text)
            result = reload(worker.process.pid)
            assert result.returncode == 1 and cause in result.stderr, result
            assert hazards.pid.submit().result(60) > 0
        source.write_text("from hazards import app, pid\npid._function = lambda: -1")
        result = reload(worker.process.pid)
        assert (result.returncode, result.stderr) == (0, "")
        assert {handle.result(60) for handle in [hazards.pid.submit() for _ in range(8)]} == {-1}
        site.open("go")
        assert running.result(60) == old


@both_pools
def test_a_file_with_the_same_size_and_time_is_new_code(site: Site, pool: str, monkeypatch) -> None:
    def deploy(version: int) -> None:
        source = site.directory / "release.py"
        source.write_text(f"from hazards import app, pid\npid._function = lambda: {version}")
        os.utime(source, (1, 1))

    monkeypatch.delenv("PYTHONDONTWRITEBYTECODE", raising=False)
    monkeypatch.delenv("PYTHONPYCACHEPREFIX", raising=False)
    deploy(1)
    with site.worker(pool, 1, module="release") as worker:
        assert list(site.directory.glob("__pycache__/release.*"))
        deploy(2)
        assert reload(worker.process.pid).returncode == 0
        assert hazards.pid.submit().result(60) == 2
    deploy(3)
    with site.worker(pool, 1, module="release"):
        assert hazards.pid.submit().result(60) == 3


def test_an_installed_app_starts_with_the_code_on_disk(site: Site) -> None:
    (packages := site.directory / "site-packages").mkdir()
    source = packages / "release.py"
    for version in (1, 2):
        source.write_text(f"from hazards import app, pid\npid._function = lambda: {version}")
        os.utime(source, (1, 1))
        if version == 1:
            py_compile.compile(str(source), doraise=True)
    env = environment(TASKD_URL=site.dev.url)
    with Worker(packages, [*WORKER, "run", "release:app", "--concurrency", "1"], env):
        assert hazards.pid.submit().result(60) == 2


def test_a_django_worker_reloads_its_settings(site: Site) -> None:
    settings = site.directory / "deployed.py"
    settings.write_text("from mailer.settings import *")
    arguments = [*WORKER, "run", "--django", "deployed", "--concurrency", "1"]
    with Worker(site.directory, arguments, environment(TASKD_URL=site.dev.url)) as worker:
        settings.write_text("from mailer.settings import *\nINSTALLED_APPS += ['a_missing_app']")
        result = reload(worker.process.pid)
        assert result.returncode == 1 and "a_missing_app" in result.stderr, result
        settings.write_text("from mailer.settings import *\nopen('reloaded', 'w').close()")
        assert reload(worker.process.pid).returncode == 0
        assert (site.directory / "reloaded").exists()


@both_pools
def test_reloads_do_not_wait_for_tasks_that_occupy_all_slots(site: Site, pool: str) -> None:
    with site.worker(pool, 1) as worker:
        running = hazards.hold.submit("go")
        old = site.started(running)
        assert [reload(worker.process.pid).returncode for _ in range(3)] == [0] * 3
        site.open("go")
        assert running.result(60) == old


def test_the_children_of_a_dead_fork_parent_are_not_new(site: Site) -> None:
    source = site.directory / "release.py"
    source.write_text("from hazards import app")
    with site.worker("process", 1, module="release") as worker:
        parent = int(stat(hazards.pid.submit().result(60))[1])
        source.write_text("import a_missing_module_name")
        os.kill(parent, signal.SIGKILL)
        until(lambda: "a_missing_module_name" in worker.log(), "the failed replacement")
        assert reload(worker.process.pid).returncode == 1


@both_pools
def test_a_reload_replaces_one_whose_startup_hook_hangs(site: Site, pool: str) -> None:
    source = site.directory / "release.py"
    source.write_text("from hazards import app")
    with site.worker(pool, 2, module="release") as worker:
        hook = "@app.on_startup\ndef hang():\n    note('hooks', 1)\n    time.sleep(300)"
        source.write_text(f"import time\nfrom hazards import app, note\n{hook}")
        worker.process.send_signal(signal.SIGHUP)
        until(lambda: len(site.notes("hooks")) == (2 if pool == "process" else 1), "the hooks")
        source.write_text("from hazards import app, pid\npid._function = lambda: -1")
        assert reload(worker.process.pid).returncode == 0
        assert hazards.pid.submit().result(60) == -1


def test_a_release_without_an_interpreter_is_not_entered(tmp_path, monkeypatch) -> None:
    for name in ("first", "second"):
        (tmp_path / name).mkdir()
    (tmp_path / "first/python").touch()
    (link := tmp_path / "current").symlink_to("first")
    monkeypatch.chdir(link)
    monkeypatch.setattr(sys, "executable", str(link / "python"))
    release = Release()
    link.unlink()
    link.symlink_to("second")
    assert "second/python" in release.enter()
    assert (Path.cwd().name, Path(sys.executable).parent.name) == ("first", "first")
    (tmp_path / "second/python").touch()
    assert release.enter() is None
    assert (Path.cwd().name, Path(sys.executable).parent.name) == ("second", "second")


def test_a_dangling_link_fails_the_reload(site: Site) -> None:
    (site.directory / "first").mkdir()
    (link := site.directory / "current").symlink_to("first")
    env = environment(TASKD_URL=site.dev.url, PWD=str(link))
    with Worker(site.directory / "first", [*WORKER, "run", "hazards:app"], env) as worker:
        link.unlink()
        link.symlink_to("missing")
        result = reload(worker.process.pid)
        assert result.returncode == 1 and "cannot enter the new release" in result.stderr, result


def test_a_shutdown_ends_the_wait(site: Site) -> None:
    source = site.directory / "release.py"
    source.write_text("from hazards import app")
    with site.worker("thread", 1, module="release") as worker:
        source.write_text("import time\ntime.sleep(120)")
        waiting = subprocess.Popen(command(worker.process.pid), env=environment(), stderr=subprocess.PIPE)
        until(lambda: "reloading the app" in worker.log(), "the reload")
    assert b"shutting down" in waiting.communicate(timeout=60)[1]
    assert waiting.returncode == 1


def test_another_process_receives_no_signal() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        result = reload(other.pid)
    assert result.returncode == 1 and "is not a running Python worker" in result.stderr
    assert other.returncode == 0


@pytest.mark.parametrize("module", ["hazards", "a_missing_module_name"])
def test_a_worker_is_ready_once_its_app_has_loaded(tmp_path: Path, module: str) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        # No node listens on this socket.
        env = environment(NOTIFY_SOCKET=manager.getsockname(), TASKD_URL=f"unix:{tmp_path}/node")
        worker = Worker(tmp_path, [*WORKER, "run", f"{module}:app"], env)
        try:
            if module == "hazards":
                manager.settimeout(60)
                assert manager.recv(64) == b"READY=1"
            else:
                assert worker.process.wait(60) == 1
                with pytest.raises(BlockingIOError):
                    manager.recv(64, socket.MSG_DONTWAIT)
        finally:
            worker.process.terminate()
            worker.process.wait(45)
