"""Fixtures that run real nodes and workers. `TASKD_BIN` is the path of the taskd binary."""

from collections.abc import Iterator
from pathlib import Path

import hazards
import pytest
from processes import Dev
from sites import Site
from taskd_worker import App, Testing


@pytest.fixture(autouse=True)
def isolated_environment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Keeps tests away from any cluster that the developer uses."""
    monkeypatch.setenv("TASKD_URL", f"unix:{tmp_path}/absent.sock")
    for name in ("TASKD_BEARER", "TASKD_CA_FILE", "TASKD_CONNECTION_FILE"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def tasks(request: pytest.FixtureRequest) -> Iterator[Testing]:
    """Test mode for the module's `app`, whose tasks append to the module's `calls`."""
    request.module.calls.clear()
    with request.module.app.testing() as testing:
        yield testing


@pytest.fixture(scope="session")
def dev(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    """`taskd-worker dev` for the app in shop.py, in a directory that is too long for a socket address."""
    directory = tmp_path_factory.mktemp("dev") / ("project-" * 12)
    directory.mkdir()
    with Dev(directory, "shop:app", "--processes", "2", "--concurrency", "4", "--kill-grace", "60s") as dev:
        yield dev


@pytest.fixture
def app(dev: Dev, monkeypatch: pytest.MonkeyPatch) -> App:
    import shop

    monkeypatch.setenv("TASKD_URL", dev.url)
    return shop.app


@pytest.fixture
def site(dev: Dev, tmp_path: Path) -> Iterator[Site]:
    yield Site(dev, tmp_path)
    # After a failure, a blocked task would occupy the workers of later tests.
    for task in dev.get("/v1/tasks?kind=hazards.hold")["tasks"]:
        hazards.app.handle(task["id"]).cancel()
