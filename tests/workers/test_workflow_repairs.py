"""An operator's commands for workflows that have failed or sleep, with both SDKs."""

import re
import time

import pytest
from harness.marks import read_marks
from harness.processes import poll
from harness.sdks import SDKS
from harness.workflows import Site


@pytest.fixture(params=SDKS)
def site(request: pytest.FixtureRequest, conversations: dict[str, Site]) -> Site:
    return conversations[request.param]


def test_an_unrelated_step_does_not_prevent_a_retry(site: Site) -> None:
    id, tag = site.submit("unrelated")

    def states() -> dict[str, str]:
        steps = site.cluster.leader().get(f"/v1/runs/{id}")["steps"]
        return {step["step"]["name"]: step["state"] for step in steps}

    poll("the failure of the step", lambda: states().get("label") == "failed")
    site.client.signal(id, "continue")
    assert "step label failed" in site.failure(id).message
    site.release(tag)
    site.cli("task", "retry", id)
    assert site.client.result(id) == "shipped"
    assert site.marks(tag) == ["label", "mail", "label"]


@pytest.mark.parametrize(
    ("flags", "repeated"), [([], ["label"]), (["--from", "reserve"], ["reserve", "label"])]
)
def test_a_retry_after_a_compensation_must_be_forced(
    site: Site, flags: list[str], repeated: list[str]
) -> None:
    id, tag = site.submit("compensated")
    site.failure(id)
    site.release(tag)
    with pytest.raises(RuntimeError, match="--force"):
        site.cli("task", "retry", id)

    preview = site.cli("task", "retry", "--force", "--dry-run", *flags, id)
    compensation = ["unreserve"] if flags else []
    assert re.findall(r"^(\S+) +run$", preview, re.MULTILINE) == repeated + compensation
    assert site.client.status(id)["state"] == "failed"

    site.cli("task", "retry", "--force", *flags, id)
    assert site.client.result(id) == "shipped"
    assert site.marks(tag) == ["quote", "reserve", "label", "unreserve", *repeated]


def test_a_retry_from_an_earlier_step_reopens_a_race(site: Site) -> None:
    id, tag = site.submit("expiring")
    site.wait_for_reason(id, "approved")
    site.cli("task", "wake", id, "limit")
    assert "not approved" in site.failure(id).message

    site.cli("task", "retry", "--force", "--from", "ask", id)
    site.wait_for_reason(id, "approved")
    site.client.signal(id, "approved")
    assert site.client.result(id) == "approved"
    assert site.marks(tag) == ["ask", "ask"]


def test_the_time_starts_after_the_delay_and_a_retry_retains_it(site: Site) -> None:
    submitted_ms = time.time_ns() // 10**6
    id, tag = site.submit("punctual", delay="500ms")
    site.failure(id)
    site.release(tag)
    site.cli("task", "retry", id)
    # The margin covers the rounding of the leader's clock.
    assert site.client.result(id) == read_marks(site.project.directory)[tag][0].seen > submitted_ms + 450


def test_wake_ends_a_sleep(site: Site) -> None:
    id, tag = site.submit("sleepy")
    site.wait_for_reason(id, "sleeping")
    with pytest.raises(RuntimeError, match="no-nap"):
        site.cli("task", "wake", id, "no-nap")
    site.cli("task", "wake", id, "long-nap")
    site.wait_for_mark(tag, "long-nap-ended")
    site.cli("task", "wake", id)
    assert site.client.result(id) is None
