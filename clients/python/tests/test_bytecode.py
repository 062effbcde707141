"""The cached bytecode that a worker's imports use, and the bytecode that they reject."""

import os
import py_compile
import subprocess
import sys
import time
from pathlib import Path

import pytest
from processes import environment

MODES = py_compile.PycInvalidationMode
CACHING = {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": ""}

PROGRAM = """
import pkgutil, sys
from taskd_worker._worker import bytecode
bytecode.require_hashes(float(sys.argv[1]))
compiled = []
sys.addaudithook(lambda event, args: event == "compile" and compiled.append(args[1]))
import shop
assert pkgutil.get_data("shop", "shop.min.js") == b"data"
print(shop.VERSION, "compiled" if shop.__file__ in compiled else "cached")
"""


def write(source: Path, version: int) -> Path:
    source.parent.mkdir(exist_ok=True)
    source.write_text(f"VERSION = {version}")
    os.utime(source, (1, 1))
    return source


def precompile(source: Path, mode=MODES.TIMESTAMP) -> Path:
    cache = source.parent / "__pycache__" / f"shop.{sys.implementation.cache_tag}.pyc"
    # The clock of the file system advances in steps of a few milliseconds.
    time.sleep(0.05)
    py_compile.compile(str(source), str(cache), doraise=True, invalidation_mode=mode)
    return cache


def load(source: Path, started_at: float, **variables: str) -> str:
    env = environment(**{**CACHING, **variables})
    (source.parent / "shop.min.js").write_text("data")
    command = [sys.executable, "-c", PROGRAM, str(started_at)]
    return subprocess.check_output(command, cwd=source.parent, env=env, text=True, timeout=60).strip()


@pytest.mark.parametrize("mode", MODES)
def test_a_replaced_source_is_compiled_once(tmp_path: Path, mode) -> None:
    source = write(tmp_path / "shop.py", 1)
    precompile(source, mode)
    write(source, 2)
    assert [load(source, time.time()) for _ in range(2)] == ["2 compiled", "2 cached"]


def test_other_processes_check_the_bytecode_that_a_worker_has_written(tmp_path: Path) -> None:
    source = write(tmp_path / "shop.py", 1)
    assert [load(source, 0) for _ in range(2)] == ["1 compiled", "1 cached"]
    write(source, 2)
    command = [sys.executable, "-c", "import shop; print(shop.VERSION)"]
    assert subprocess.check_output(command, cwd=tmp_path, env=environment(**CACHING), timeout=60) == b"2\n"


def test_stale_bytecode_that_cannot_be_replaced_is_never_used(tmp_path: Path) -> None:
    source = write(tmp_path / "shop.py", 1)
    precompile(source)
    write(source, 2)
    assert [load(source, 0, PYTHONDONTWRITEBYTECODE="1") for _ in range(2)] == ["2 compiled"] * 2


def test_a_separate_cache_follows_a_replaced_directory(tmp_path: Path) -> None:
    prefix, current = str(tmp_path), tmp_path / "current"
    releases = {version: write(tmp_path / str(version) / "shop.py", version).parent for version in (1, 2)}
    for version, release in releases.items():
        release.rename(current)
        assert load(current / "shop.py", time.time(), PYTHONPYCACHEPREFIX=prefix) == f"{version} compiled"
        current.rename(release)


def test_a_link_can_be_switched_to_an_older_file(tmp_path: Path) -> None:
    older, newer = write(tmp_path / "older", 1), write(tmp_path / "newer", 2)
    (link := tmp_path / "shop.py").symlink_to(newer)
    precompile(link)
    link.unlink()
    link.symlink_to(older)
    assert load(link, time.time()) == "1 compiled"


@pytest.mark.parametrize(
    ("directory", "mode"), [("site-packages", MODES.TIMESTAMP), ("app", MODES.CHECKED_HASH)]
)
def test_the_bytecode_of_an_image_is_used_until_its_source_changes(tmp_path: Path, directory, mode) -> None:
    source = write(tmp_path / directory / "shop.py", 1)
    os.utime(precompile(source, mode), (1, 1))
    started_at = time.time()
    assert load(source, started_at) == "1 cached"
    write(source, 2)
    assert load(source, started_at) == "2 compiled"


def test_a_package_that_was_installed_after_the_start_keeps_its_bytecode(tmp_path: Path) -> None:
    source = write(tmp_path / "site-packages/shop.py", 1)
    precompile(source)
    assert load(source, 0) == "1 cached"
