"""Celery's messages, results and records above 256 KiB."""

import contextlib
import hashlib
import os
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from harness.cluster import Cluster, single_node
from harness.values import files_of, payload_reference
from taskd_worker import ResultExpired
from test_celery import SETTINGS, Site, celery, errors, get, kombu_errors, shop

LARGE = "x" * 300_000


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory, taskd: Path) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("celery-values")
    with contextlib.ExitStack() as stack:
        site = Site(
            stack, directory, stack.enter_context(contextlib.closing(single_node(taskd, directory, SETTINGS)))
        )
        site.worker(settings={"accept_content": ["json", "pickle"]}, C_FORCE_ROOT="1")
        yield site


@pytest.fixture
def site(shared: Site) -> Iterator[Site]:
    with shared.selected():
        yield shared


def remove_value(site: Site, reference: str) -> None:
    for path in files_of(site.directory, reference):
        path.unlink()


def task_id(result: Any) -> str:
    return str(result.id).replace("-", "")


@pytest.mark.parametrize("serializer", ["json", "pickle"])
@pytest.mark.parametrize("size", [200 * 1024, pytest.param(20_000_000, marks=pytest.mark.long)])
def test_attachment_arrives_unchanged(site: Site, serializer: str, size: int) -> None:
    attachment = os.urandom(size)
    result = shop.echo.apply_async([attachment], serializer=serializer)
    assert hashlib.sha256(get(result)).digest() == hashlib.sha256(attachment).digest()
    assert payload_reference(site.node, task_id(result))


def test_large_messages_are_retried(site: Site) -> None:
    assert get(shop.flaky.apply_async([2], headers={"note": LARGE})) == 2
    # Each of these retries is a new message with the same ID.
    assert get(shop.count_down.apply_async([2], headers={"note": LARGE})) == 2


def test_large_exception_reaches_the_caller_and_the_errback(site: Site) -> None:
    result = shop.fail.apply_async([LARGE], link_error=shop.errback.s())
    with pytest.raises(shop.OutOfStock) as raised:
        get(result)
    assert len(raised.value.args[0]) == len(LARGE)
    assert site.wait_for(f"errback {result.id}") == [f"errback {result.id} OutOfStock"]


def test_nested_chords_pass_large_results(site: Site) -> None:
    inner = celery.chord([shop.fill.s(300_000), shop.echo.s(LARGE + "y")], shop.echo.s())
    first, second = get(celery.chord([inner, shop.fill.s(400_000)], shop.echo.s())())
    assert [*map(len, first), len(second)] == [300_000, 300_001, 400_000]


def test_large_message_is_inspected_and_revoked(site: Site) -> None:
    result = shop.echo.apply_async([LARGE], countdown=3600)
    (scheduled,) = shop.app.control.inspect().scheduled().values()
    assert [len(each["request"]["args"][0]) for each in scheduled] == [len(LARGE)]
    result.revoke()
    site.wait_for(f"task_revoked {result.id}")
    with pytest.raises(errors.TaskRevokedError):
        get(result)


def test_large_state_is_stored_from_outside(site: Site) -> None:
    id = str(uuid.uuid4())
    shop.app.backend.store_result(id, LARGE, "SUCCESS")
    assert len(get(shop.app.AsyncResult(id))) == len(LARGE)


def test_lost_result_has_expired(site: Site) -> None:
    result = shop.fill.delay(300_000)
    get(result)
    remove_value(site, site.task(result)["result"])
    with pytest.raises(ResultExpired):
        get(shop.app.AsyncResult(result.id))


def test_lost_message_fails_at_once(site: Site) -> None:
    result = shop.echo.apply_async([LARGE], queue="later")
    remove_value(site, payload_reference(site.node, task_id(result)))
    site.worker("--queue", "later")
    with pytest.raises(errors.WorkerLostError, match="cannot read the payload"):
        result.get(timeout=30)


@pytest.mark.long
def test_errors_without_storage_name_the_setting(
    stack: contextlib.ExitStack, taskd: Path, tmp_path: Path
) -> None:
    cluster = Cluster(stack, taskd, tmp_path, "shop", SETTINGS)
    site = stack.enter_context(
        Site(stack, tmp_path, cluster.leader(), token=cluster.workflow_token).selected()
    )
    site.worker()
    with pytest.raises(kombu_errors.EncodeError, match=r"shop\.echo is too large.*262144.*archive\.url"):
        shop.echo.delay(LARGE)
    with pytest.raises(kombu_errors.EncodeError, match=r"result is too large.*262144.*archive\.url"):
        get(shop.fill.delay(300_000))
    with pytest.raises(errors.ChordError, match=r"archive\.url"):
        get(celery.chord([shop.fill.s(200_000)] * 2, shop.echo.s())())


@pytest.mark.long
def test_chain_leads_to_a_chord_of_a_thousand_tasks(site: Site) -> None:
    chord = celery.chord([shop.add.s(number) for number in range(1000)], shop.echo.s())
    assert (shop.add.s(0, 1) | chord)().get(timeout=300) == list(range(1, 1001))
