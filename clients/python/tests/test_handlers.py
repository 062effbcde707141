"""What ordinary handlers rely on: output, pickling, random numbers, metrics, and reloading in `dev`."""

import copy
import multiprocessing
import pickle
import re
import socket
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from processes import TESTS, WORKER, Dev, Worker, environment, until
from sites import Site, both_pools, failure
from taskd_worker import App

app = App("pickled")


@app.task(lock="{name}")
def resize(name: str) -> str:
    return f"small-{name}"


renamed = app.task(name="upper")(lambda name: name.upper())


def remote(dev: Dev, kind: str) -> Any:
    app_name, name = kind.split(".")
    return App(app_name, url=dev.url, request_timeout=60).task(name=name)(lambda *_: None)


def test_a_task_is_pickled_by_name() -> None:
    assert [pickle.loads(pickle.dumps(task)) is task for task in (resize, renamed)] == [True, True]
    assert copy.deepcopy(resize) is resize
    with app.testing():
        keyed = pickle.loads(pickle.dumps(resize.using(key="once")))
        assert [task.submit("a").existing for task in (keyed, keyed, resize)] == [False, True, False]
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        assert [pool.submit(task, "a").result(60) for task in (resize, renamed)] == ["small-a", "A"]
    local = App("local").task(name="task")(lambda: None)
    assert copy.deepcopy(local) is local
    with pytest.raises(pickle.PicklingError, match="not a global variable"):
        pickle.dumps(local)


CHATTY = """
import logging, sys, loguru, structlog
from hazards import note, wait_for
from taskd_worker import App

app = App("chatty", edition="0.5")
step = app.task(name="step")(lambda: None)

@app.task
def talk(name, other):
    note(name, "")
    wait_for(other)
    print("print", name)
    sys.stdout.buffer.write(f"bytes {name}\\n".encode())
    logging.warning("logging %s", name)
    loguru.logger.info("loguru {}", name)
    structlog.get_logger().info(f"structlog {name}")
    print(f"\\x1b[31mcolor\\x1b[0m {name}", file=sys.stderr)
    raise ValueError

@app.workflow
def flow(flow):
    for name in "ab":
        print("before", name)
        flow.run(name, step.step())
"""


@both_pools
def test_each_line_of_output_appears_once(site: Site, pool: str) -> None:
    (site.directory / "chatty.py").write_text(CHATTY)
    with site.worker(pool, 2, module="chatty") as worker:
        handles = remote(site.dev, "chatty.talk").submit_many([("ada", "bob"), ("bob", "ada")])
        assert [failure(handle).type for handle in handles] == ["ValueError"] * 2
        App("chatty", url=site.dev.url).workflow(name="flow")(lambda flow: None).submit().result(60)
    sources = ["print", "bytes", "logging", "loguru", "structlog", "color"]
    for handle, name in zip(handles, ["ada", "bob"], strict=True):
        assert re.findall(r"\w+ (?:ada|bob)", site.logs(handle)) == [f"{each} {name}" for each in sources]
        assert worker.log().count(f"loguru {name}") == 1
    assert re.findall(r"before \w", worker.log()) == ["before a", "before b"]


IMPORTED = """
import random, numpy, prometheus_client
from numpy.random import random as reseeded
from taskd_worker import App

app = App("imported")
app.task(name="task")(lambda: None)
rng = numpy.random.default_rng()
secure = random.SystemRandom()
prometheus_client.start_http_server(0, "127.0.0.1")

class Sampler:
    shared = random.Random()

    def __init__(self):
        self.state = numpy.random.RandomState()

sampler = Sampler()
"""


def test_the_process_pool_warns_about_generators_and_servers(site: Site) -> None:
    (site.directory / "imported.py").write_text(IMPORTED)
    with site.worker("process", 1, module="imported") as worker:
        names = re.findall(r"repeats the random numbers of imported\.([\w.]+)", worker.log())
    assert names == ["rng", "Sampler.shared", "sampler.state"]
    assert "PROMETHEUS_MULTIPROC_DIR" in worker.log()
    assert worker.log().count("WARNING") == 4


COUNTED = """
import os
from prometheus_client import Counter, Gauge
from taskd_worker import App

app = App("counted")
calls, busy = Counter("calls", "Calls"), Gauge("busy", "Running calls", multiprocess_mode="livesum")

@app.task
def call(crashes):
    calls.inc()
    with busy.track_inprogress():
        if crashes:
            os._exit(1)
"""


@both_pools
def test_the_guides_exporter_counts_all_processes(dev: Dev, tmp_path: Path, pool: str) -> None:
    guide = (TESTS.parents[2] / "docs/guides/worker-telemetry.md").read_text()
    (source,) = re.findall(r"```python\n(# exporter.py\n.*?)```", guide, re.DOTALL)
    (tmp_path / "counted.py").write_text(COUNTED)
    env = environment(TASKD_URL=dev.url, PROMETHEUS_MULTIPROC_DIR=str(tmp_path))
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]

    def scrape() -> list[str]:
        with suppress(ConnectionError), closing(HTTPConnection("127.0.0.1", port, 60)) as connection:
            connection.request("GET", "/metrics")
            return sorted(re.findall(r"^\w+ .*", connection.getresponse().read().decode(), re.MULTILINE))
        return []

    size = ["--concurrency", "2"] if pool == "process" else ["--processes", "2"]
    command = [*WORKER, "run", "counted:app", "--pool", pool, *size, "--max-tasks-per-process", "2"]
    call = remote(dev, "counted.call")
    with subprocess.Popen([sys.executable, "-c", source, "127.0.0.1", str(port)], env=env) as exporter:
        try:
            with Worker(tmp_path, command, env) as worker:
                for handle in call.submit_many([[False]] * 3):
                    handle.result(60)
                failure(call.using(on_lost="fail").submit(True))
                assert until(scrape, "the metrics") == ["busy 0.0", "calls_total 4.0"]
        finally:
            exporter.kill()
    assert "WARNING" not in worker.log()


def test_dev_reloads_after_each_change(tmp_path: Path) -> None:
    (tmp_path / "edited.py").write_text(
        "import parts.version, taskd_worker\n"
        "app = taskd_worker.App('edited')\n"
        "app.task(name='version')(lambda: parts.version.NUMBER)\n"
    )
    for directory in ("parts", "venv"):
        (tmp_path / directory).mkdir()
    (tmp_path / "venv/pyvenv.cfg").touch()
    source = tmp_path / "parts/version.py"
    source.write_text("NUMBER = 1")
    with Dev(tmp_path, "edited:app", "--pool", "process", "--concurrency", "1") as dev:
        version = remote(dev, "edited.version")
        (tmp_path / "venv/library.py").touch()
        source.write_text("NUMBER = (")
        until(lambda: "SyntaxError" in dev.log(), "the failed reload")
        assert version.submit().result(60) == 1
        source.write_text("NUMBER = 2")
        until(lambda: version.submit().result(60) == 2, "the new code")
        source.write_text("NUMBER = 3")
        until(lambda: version.submit().result(60) == 3, "the next change")
    assert set(re.findall(r"(\S+) has changed", dev.log())) == {"parts/version.py"}
