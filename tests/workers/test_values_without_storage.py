"""A cluster without an archive keeps the limits of inline values. Its errors name them and `archive.url`."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.sdks import SDKS, ClientError, chain, group, pipe, step
from harness.values import LARGE_KB, SMALL_KB, digest, open_sites, render, start_workers
from harness.workflows import Site

PAYLOAD_LIMIT = r"262,?144|256 KiB"


@pytest.fixture(scope="module")
def sites(
    tmp_path_factory: pytest.TempPathFactory, taskd: Path, npm_package: Path
) -> Iterator[dict[str, Site]]:
    with contextlib.ExitStack() as stack:
        yield start_workers(open_sites(stack, taskd, tmp_path_factory.mktemp("no-storage"), SDKS, {}))


@pytest.fixture(params=SDKS)
def site(request: pytest.FixtureRequest, sites: dict[str, Site]) -> Site:
    return sites[request.param]


def assert_names(message: str, limit: str) -> None:
    assert re.search(limit, message) and "archive.url" in message, message


def test_large_argument_is_rejected(site: Site) -> None:
    with pytest.raises(ClientError) as raised:
        site.client.submit("digest", render("large", LARGE_KB))
    assert_names(raised.value.message, PAYLOAD_LIMIT)
    small = render("small", SMALL_KB)
    assert digest(site.client.run("append", small, "!")) == digest(small + "!")


def test_large_result_fails_without_a_retry(site: Site) -> None:
    task, tag = site.submit("render", "large", LARGE_KB, retries=3)
    assert_names(site.failure(task).message, PAYLOAD_LIMIT)
    assert site.marks(tag) == ["render"]


def test_wide_fan_in_fails(site: Site) -> None:
    members = [step("render", "", str(number), SMALL_KB) for number in range(9)]
    task = site.client.submit_plan(chain(group(*members), pipe("digests")))
    assert_names(site.failure(task).message, r"2 MiB|2,?097,?152")


def test_large_history_fails_the_workflow(site: Site) -> None:
    task, _ = site.submit("book", [9], SMALL_KB)
    assert_names(site.failure(task).message, r"2 MiB|2,?097,?152")


def test_wide_fan_out_suspends_the_workflow(site: Site) -> None:
    task, _ = site.submit("questions", render("text", 100), 8)
    site.wait_for_reason(task, "suspended", "700 KiB", "archive.url")
    site.client.cancel(task)
