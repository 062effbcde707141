"""Installs what the suites for Celery need, under `target/tools`."""

import contextlib
import fcntl
import re
import shutil
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

from .processes import ROOT, Process, find_program, free_port, is_listening, run

TOOLS = ROOT / "target/tools"


@contextlib.contextmanager
def _installing(name: str, contents: str) -> Iterator[tuple[Path, bool]]:
    """Yields a directory, and whether it is empty because it did not have these contents."""
    TOOLS.mkdir(parents=True, exist_ok=True)
    directory = TOOLS / name
    stamp = directory / ".installed"
    with (TOOLS / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        is_outdated = not stamp.exists() or stamp.read_text() != contents
        if is_outdated:
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
        yield directory, is_outdated
        stamp.write_text(contents)


def virtual_env(name: str, *requirements: str) -> Path:
    """Returns the interpreter of an environment with these packages."""
    with _installing(name, " ".join(requirements)) as (directory, is_empty):
        python = directory / "bin/python"
        if is_empty:
            run([sys.executable, "-m", "venv", directory])
            run([python, "-m", "pip", "install", "--quiet", "--no-compile", *requirements])
    return python


def source_package(python: Path, name: str, version: str) -> Path:
    """Returns the unpacked source distribution of a package."""
    with _installing(f"{name}-{version}-source", version) as (directory, is_empty):
        if is_empty:
            options = ["--quiet", "--no-deps", "--no-binary", name, "--dest", str(directory)]
            run([python, "-m", "pip", "download", *options, f"{name}=={version}"])
            run(["tar", "--no-same-owner", "-xf", f"{name}-{version}.tar.gz"], directory)
    return directory / f"{name}-{version}"


def start_redis(stack: contextlib.ExitStack, directory: Path) -> int:
    """Starts Redis without persistence, and returns its port."""
    program, env = find_program("TASKD_REDIS", "redis-server"), {}
    if program is None:
        root = _unpack_redis()
        program = root / "usr/bin/redis-server"
        env["LD_LIBRARY_PATH"] = str(root / "usr/lib" / sysconfig.get_config_var("MULTIARCH"))
    port = free_port()
    options = ["--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    redis = Process([program, *options], directory / "redis.log", env=env)
    stack.callback(redis.close)
    redis.until("Redis listens", lambda: is_listening(port))
    return port


def _unpack_redis() -> Path:
    """Unpacks Debian's packages. Installing them would start a system service."""
    with _installing("redis-server", "redis-server") as (directory, is_empty):
        if is_empty:
            plan = run(["apt-get", "--simulate", "--no-install-recommends", "install", "redis-server"])
            run(
                ["apt-get", "-qq", "download", *re.findall(r"^Inst ((?:redis|lib)\S+)", plan, re.MULTILINE)],
                directory,
            )
            for package in directory.glob("*.deb"):
                run(["dpkg-deb", "--extract", package, directory])
    return directory
