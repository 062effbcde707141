"""Builds both wheels, and runs the quick start of the manual as written."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from processes import TESTS, Worker, binary


@pytest.mark.slow
def test_quick_start(tmp_path: Path) -> None:
    guide = (TESTS.parents[2] / "docs/guides/python.md").read_text()
    section = guide.split("\n## Quick start\n")[1].split("\n## ")[0]
    install, source, dev, client, output = re.findall(r"```\w+\n(.*?)```", section, re.DOTALL)

    wheels, project = tmp_path / "wheels", tmp_path / "project"
    notices = tmp_path / "notices"
    notices.write_text("license of a library")
    for arguments in (
        ["-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "--no-index", "-w", wheels, TESTS.parent],
        [TESTS.parent / "build_node_wheel.py", "--fast", "--license", notices, binary(), wheels],
        ["-m", "venv", tmp_path / "venv"],
    ):
        subprocess.run([sys.executable, *arguments], check=True, timeout=300)
    env = {name: value for name, value in os.environ.items() if not name.startswith(("TASKD_", "PYTHON"))}
    env |= {"PATH": f"{tmp_path}/venv/bin:{os.defpath}", "PACKAGES": str(wheels)}

    def shell(script: str) -> str:
        return subprocess.check_output(["sh", "-ec", script], cwd=project, env=env, text=True, timeout=300)

    project.mkdir()
    shell(install)
    (installed,) = tmp_path.glob("venv/lib/*/site-packages/taskd_node-*.dist-info")
    assert (installed / "licenses/notices").read_text() == "license of a library"
    assert "License-File: notices\n" in (installed / "METADATA").read_text()
    (project / "shop.py").write_text(source)
    with Worker(project, ["sh", "-c", f"exec {dev}"], env):
        assert shell(client) == output
    assert not (project / ".taskd/taskd.sock").exists(), "the node is still running"
