"""Child workflows of both SDKs against three nodes."""

import pytest
from harness.marks import read_marks
from harness.sdks import SDKS
from harness.workflows import Site


@pytest.fixture(params=SDKS)
def site(request: pytest.FixtureRequest, conversations: dict[str, Site]) -> Site:
    return conversations[request.param]


def begin_child(site: Site) -> tuple[str, str, str]:
    """Returns the IDs of a parent and of its child, which is in a long step, and their tag."""
    id, tag = site.submit("parent", "holding", True)
    site.wait_for_mark(tag, "hold")
    return id, read_marks(site.project.directory)[tag][1].seen, tag


def test_the_cancellation_of_a_parent_reaches_its_child(site: Site) -> None:
    id, child, tag = begin_child(site)
    site.client.cancel(id)
    assert site.failure(id).state == "cancelled"
    assert site.marks(tag) == ["before", "begin", "hold", "undo"]
    assert site.failure(child).state == "cancelled"


def test_the_cancellation_of_a_child_reaches_its_parent(site: Site) -> None:
    id, child, tag = begin_child(site)
    site.client.cancel(child)
    assert site.client.result(id) == "cancelled"
    assert site.marks(tag) == ["before", "begin", "hold", "undo"]


def test_a_retry_resumes_the_failed_child(site: Site) -> None:
    id, tag = site.submit("parent", "shipment", False)
    assert site.failure(id).message == "step child failed: step label failed: the carrier is down"
    site.release(tag)
    site.cli("task", "retry", id)
    assert site.client.result(id) == "shipped"
    assert site.marks(tag) == ["before", "pack", "label", "label", "ship"]


@pytest.mark.parametrize("end", ["succeeded", "cancelled"])
def test_a_failed_cleanup_of_a_grandchild_fails_the_root_until_a_retry(site: Site, end: str) -> None:
    id, tag = site.submit("leaky", 2)
    site.wait_for_mark(tag, "rent")
    if end == "cancelled":
        site.client.cancel(id)
    else:
        site.client.signal(read_marks(site.project.directory)[tag][0].seen, "finish")
    error = site.failure(id)
    assert error.state == "failed"
    assert error.message.startswith("child level-2: child level-1: cleanup release failed: ")
    failures = site.cluster.leader().get("/v1/tasks?state=failed&without_steps=true&unacknowledged=true")
    assert id in [task["id"] for task in failures["tasks"]]

    site.release(tag)
    site.cli("task", "retry", id)
    if end == "cancelled":
        assert site.failure(id).message == "the workflow had been stopped"
    else:
        assert site.client.result(id) == "done"
    assert site.marks(tag) == ["rent", "release", "release"]


def test_children_have_at_most_eight_levels(site: Site) -> None:
    id, tag = site.submit("nested", 0)
    site.wait_for_mark(tag, "deepest")
    site.wait_for_reason(read_marks(site.project.directory)[tag][0].seen, "suspended", "nested too deeply")
    site.client.cancel(id)
    assert site.failure(id).state == "cancelled"
