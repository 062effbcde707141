"""Installs the SDK and runs the quick start as the manual describes. Needs PyPI for flit and pydantic."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from processes import TESTS, Dev, Worker, binary

pytestmark = pytest.mark.slow

GUIDE = (TESTS.parents[2] / "docs/guides/python.md").read_text()


def blocks(heading: str) -> list[str]:
    section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)


class Clone:
    """A copy of the SDK's sources, and a shell that has Python but neither Rust nor taskd."""

    def __init__(self, directory: Path) -> None:
        self.root = directory / "clone"
        ignored = shutil.ignore_patterns(".*", "__pycache__", "tests")
        shutil.copytree(TESTS.parent, self.root / "clients/python", ignore=ignored)
        tools = directory / "tools"
        tools.mkdir()
        (tools / "python3").symlink_to(os.path.realpath(sys.executable))
        for name in ("git", "sh"):
            (tools / name).symlink_to(shutil.which(name) or name)
        self.env = {k: v for k, v in os.environ.items() if not k.startswith(("TASKD_", "PYTHON", "GIT_"))}
        self.env["PATH"] = f"{self.root}/.venv/bin:{tools}"

    def run(self, script: str, **variables: str) -> str:
        command, env = ["sh", "-ec", script], self.env | variables
        return subprocess.check_output(command, cwd=self.root, env=env, text=True, timeout=300)

    def worker(self, command: str, **variables: str) -> Worker:
        return Worker(self.root, ["sh", "-c", f"exec {command}"], self.env | variables)


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Clone:
    clone = Clone(tmp_path_factory.mktemp("quick-start"))
    install, source, *_ = blocks("Quick start")
    clone.run(install)
    (clone.root / "shop.py").write_text(source)
    return clone


def test_quick_start(clone: Clone, tmp_path: Path) -> None:
    *_, worker, client, output = blocks("Quick start")
    with Dev(tmp_path, "hazards:app") as node, clone.worker(worker, TASKD_URL=node.url):
        assert clone.run(client, TASKD_URL=node.url) == output


def test_installation_by_git_url(clone: Clone) -> None:
    author = "-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false"
    clone.run(f"git init --quiet && git add clients && git {author} commit --quiet --message SDK")
    clone.run("pip uninstall --quiet --yes taskd-worker")
    clone.run(*blocks("Installation"), REPOSITORY=clone.root.as_uri())
    assert clone.run("taskd-worker --version").startswith("taskd-worker ")


def test_dev_explains_a_missing_binary_and_finds_its_wheel(clone: Clone, tmp_path: Path) -> None:
    (dev,) = blocks("Development node")
    message = clone.run(f"! {dev.strip()} 2>&1")
    assert all(hint in message for hint in ("cargo install", "TASKD_BIN", "taskd-worker run"))

    notices = tmp_path / "notices"
    notices.write_text("license of a library")
    arguments = [TESTS.parent / "build_node_wheel.py", "--fast", "--license", notices, binary(), tmp_path]
    subprocess.run([sys.executable, *arguments], check=True, timeout=300)
    clone.run("pip install --no-index --find-links \"$WHEELS\" 'taskd-worker[dev]'", WHEELS=str(tmp_path))
    (installed,) = clone.root.glob(".venv/lib/*/site-packages/taskd_node-*.dist-info")
    assert (installed / "licenses/notices").read_text() == "license of a library"
    assert "License-File: notices\n" in (installed / "METADATA").read_text()

    *_, client, output = blocks("Quick start")
    with clone.worker(dev):
        assert clone.run(client) == output
    assert not (clone.root / ".taskd/taskd.sock").exists(), "the node is still running"
