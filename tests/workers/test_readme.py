"""Runs the README's examples in order on the cluster of `cargo xtask run`."""

import contextlib
import re
import shutil
import signal
from pathlib import Path

from harness.processes import DEADLINE_S, ROOT, Process, free_port

README = (ROOT / "README.md").read_text()
# The RPC ports and the HTTP ports of three nodes.
PORT_OFFSETS = (0, 1, 2, 79, 80, 81)


def block(phrase: str) -> str:
    """Returns the first code block after a phrase."""
    return README.split(phrase, 1)[1].split("\n```", 2)[1].split("\n", 1)[1] + "\n"


def commands(phrase: str) -> list[str]:
    return re.findall(r"^\$ (.*)", block(phrase), re.MULTILINE)


def outputs(phrase: str) -> list[str]:
    return [line for line in block(phrase).splitlines() if not line.startswith("$ ")]


def span(prefix: str) -> str:
    return re.findall(f"`({prefix}[^`]*)`", README)[0]


def usage() -> list[str]:
    lines = commands("## Usage")
    # A reader would interrupt `logs -f`. The other two commands depend on this machine's files.
    lines = [re.sub(r'(logs -f "\$ID")', r"\1 | head -n 2", line) for line in lines]
    return [line for line in lines if not line.startswith(("taskd import crontab", "taskd doctor"))]


def test_the_examples_work_in_order(
    taskd: Path, xtask: Path, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    program = tmp_path / "bin/taskd"
    program.parent.mkdir()
    shutil.copy(taskd, program)
    command = [xtask, "run", "--base-port", str(free_port(PORT_OFFSETS))]
    env = {"TASKD_BIN": str(program), "TASKD_RUNS": str(tmp_path / "runs")}
    cluster = Process(command, tmp_path / "xtask.log", env=env)
    stack.callback(cluster.close)
    stack.callback(cluster.wait)
    stack.callback(cluster.signal, signal.SIGTERM)
    export = cluster.until("the export line", lambda: re.search("(export .*)\n", cluster.output()))[1]

    clone = tmp_path / "clone"
    shutil.copytree(ROOT / "clients/python", clone / "clients/python", ignore=shutil.ignore_patterns(".*"))
    (clone / "cluster.toml").write_text(block("**A [scheduled pipeline]"))
    (clone / "shop.py").write_text(block("**A [Python task]"))
    (clone / "vip.toml").write_text(block("**A [virtual IP]"))
    script = [
        export,
        *commands("Paste it into a second terminal"),
        span("taskd config apply"),
        span("taskd job run"),
        span("taskd job logs"),
        *commands("Install the SDK, start a worker"),
        "cat vip.toml >>cluster.toml",
        span("taskd config apply"),
        f"until {span('taskd vip list')} | grep -E '^web +DRY RUN +n1 '; do sleep 0.2; done",
        *usage(),
        "kill %1; wait",
    ]
    # `timeout` has its own process group, and ends the worker too.
    shell = ["timeout", str(3 * DEADLINE_S), "bash", "-exc", "\n".join(["trap 'kill 0' ERR", *script])]
    terminal = Process(shell, tmp_path / "terminal.log", cwd=clone)
    stack.callback(terminal.signal, signal.SIGTERM)
    lines = terminal.finish(4 * DEADLINE_S).splitlines()
    for expected in outputs("Paste it into a second terminal") + outputs("Install the SDK, start a worker"):
        assert expected in lines
    assert any(re.search(r"[0-9a-f]{64} +/bin/sh$", line) for line in lines)
