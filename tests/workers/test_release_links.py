"""Reloads a worker after a deployment has switched the symbolic link `current`, or replaced a directory."""

import contextlib
import os
import shutil
import signal
import sys
import venv

import pytest
from harness.processes import Process
from harness.sdks import CLIENTS, NPM_PACKAGE, SDKS

# Each release prints its name, its working directory, and the location of its interpreter or its SDK.
PYTHON = """
import os, sys
from taskd_worker import App

app = App("links", typed=False)
app.task(name="nothing")(lambda: None)
print("loaded RELEASE in", os.getcwd(), "with", sys.executable, flush=True)
"""
TYPESCRIPT = """
import { App } from "taskd-worker";

export const app = new App("links");
app.task("nothing", () => {});
console.log("loaded RELEASE in", process.cwd(), "with", process.argv[1]);
"""
PYTHON_WAIT = """
import time
while not os.path.exists(GATE):
    time.sleep(0.05)
"""
TYPESCRIPT_WAIT = """
import { existsSync } from "node:fs";
while (!existsSync(GATE)) await new Promise((resolve) => setTimeout(resolve, 50));
"""


def install(directory, release):
    directory.mkdir(parents=True)
    (directory / "shop.py").write_text(PYTHON.replace("RELEASE", release))
    (directory / "shop.mjs").write_text(TYPESCRIPT.replace("RELEASE", release))
    venv.create(directory / ".venv", symlinks=True)
    package = directory / "node_modules/taskd-worker"
    shutil.copytree(NPM_PACKAGE / "dist", package / "dist")
    shutil.copy(NPM_PACKAGE / "package.json", package)


def deploy(root, release):
    directory = root / "releases" / release
    install(directory, release)
    switch(root, directory)
    return directory


def switch(root, directory):
    (root / "next").symlink_to(directory.relative_to(root))
    (root / "next").replace(root / "current")


def reload(worker, expected):
    start = len(worker.output())
    worker.signal(signal.SIGHUP)
    worker.until(expected, lambda: expected in worker.output()[start:])


@pytest.mark.parametrize("sdk", SDKS)
@pytest.mark.parametrize("source", ["PWD", "command", "entry"])
def test_a_reload_follows_the_link_to_the_new_release(tmp_path, workflow_node, sdk, source):
    root = tmp_path.resolve()
    first, current = deploy(root, "first"), root / "current"
    # Only `source` names the link. As under systemd, the working directory does not reveal it.
    env = {"TASKD_URL": workflow_node.url, "PWD": str(current) if source == "PWD" else ""}
    installation = current if source == "command" else first
    if sdk == "python":
        paths = [CLIENTS / "python/src", *[current] * (source == "entry")]
        env["PYTHONPATH"] = ":".join(map(str, paths))
        runtime = ".venv/bin/python"
        command = [installation / runtime, "-m", "taskd_worker", "run", "shop:app"]
    else:
        runtime = "node_modules/taskd-worker/dist/worker/child.js"
        entry = current / "shop.mjs" if source == "entry" else "shop.mjs"
        command = ["node", installation / "node_modules/taskd-worker/dist/cli.js", "run", entry]

    with contextlib.closing(Process(command, root / "worker.log", cwd=current, env=env)) as worker:

        def loaded(directory):
            return f"loaded {directory.name} in {directory} with {directory / runtime}"

        worker.until("the connection", lambda: "connected" in worker.output())
        assert loaded(first) in worker.output()
        second = deploy(root, "second")
        reload(worker, loaded(second))

        switch(root, root / "missing")
        reload(worker, "cannot enter the new release")

        third = deploy(root, "third")
        shutil.rmtree(first)
        shutil.rmtree(second)
        reload(worker, loaded(third))
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0


@pytest.mark.parametrize("sdk", SDKS)
def test_a_reload_enters_a_directory_that_has_been_replaced(tmp_path, workflow_node, sdk):
    shop = tmp_path.resolve() / "shop"
    install(shop, "first")
    env = {"TASKD_URL": workflow_node.url, "PWD": "", "PYTHONPATH": str(CLIENTS / "python/src")}
    if sdk == "python":
        command = [shop / ".venv/bin/python", "-m", "taskd_worker", "run", "shop:app"]
    else:
        command = ["node", shop / "node_modules/taskd-worker/dist/cli.js", "run", "shop.mjs"]

    with contextlib.closing(Process(command, tmp_path / "worker.log", cwd=shop, env=env)) as worker:
        worker.until("the connection", lambda: "connected" in worker.output())
        shop.rename(tmp_path / "previous")
        reload(worker, "cannot enter the new release")
        install(shop, "second")
        reload(worker, f"loaded second in {shop} ")

        shutil.rmtree(shop)
        install(shop, "third")
        reload(worker, f"loaded third in {shop} ")
        worker.signal(signal.SIGTERM)
        assert worker.wait() == 0


def start_in(shop, node, sdk, prefix=()):
    """Starts a worker whose SDK is not part of the release."""
    env = {"TASKD_URL": node.url, "PWD": "", "PYTHONPATH": str(CLIENTS / "python/src")}
    if sdk == "python":
        command = [sys.executable, "-m", "taskd_worker", "run", "shop:app"]
    else:
        command = ["node", NPM_PACKAGE / "dist/cli.js", "run", "shop.mjs"]
    return contextlib.closing(Process([*prefix, *command], shop.with_name("worker.log"), cwd=shop, env=env))


@pytest.mark.parametrize("sdk", SDKS)
def test_a_reload_fails_if_the_new_directory_is_inaccessible(tmp_path, workflow_node, sdk):
    shop = tmp_path.resolve() / "shop"
    install(shop, "first")
    prefix = ["setpriv", "--bounding-set=-dac_override,-dac_read_search"] if os.geteuid() == 0 else []
    with start_in(shop, workflow_node, sdk, prefix) as worker:
        worker.until("the connection", lambda: "connected" in worker.output())
        start = len(worker.output())
        shop.rename(tmp_path / "previous")
        shop.mkdir(mode=0)
        reload(worker, "cannot enter the new release")
        # A process that the failed reload had started would load the app before this one.
        shop.rmdir()
        install(shop, "second")
        reload(worker, "loaded second")
        assert "loaded first" not in worker.output()[start:]


@pytest.mark.parametrize("sdk", SDKS)
def test_a_reload_during_the_first_load_takes_effect(tmp_path, workflow_node, sdk):
    shop, gate = tmp_path.resolve() / "shop", tmp_path / "gate"
    install(shop, "first")
    for name, wait in {"shop.py": PYTHON_WAIT, "shop.mjs": TYPESCRIPT_WAIT}.items():
        (shop / name).write_text((shop / name).read_text() + wait.replace("GATE", repr(str(gate))))
    with start_in(shop, workflow_node, sdk) as worker:
        worker.until("the first load", lambda: "loaded first" in worker.output())
        shop.rename(tmp_path / "previous")
        install(shop, "second")
        worker.signal(signal.SIGHUP)
        gate.touch()
        worker.until("the second load", lambda: "loaded second" in worker.output())
