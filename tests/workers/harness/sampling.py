"""Selects the sample of the scenarios that CI runs. `cargo xtask test --workers` runs all of them."""

import zlib
from collections import defaultdict

import pytest

from harness.sdks import CLIENTS, SDKS

# The fixtures that repeat a scenario of the outbox or of workflows for each SDK.
FIXTURES = ("ledger", "site")
# The markers of tests that are never omitted.
EXEMPT = ("long", "each_sdk")
GUARANTEES = CLIENTS.parent / "docs/internals/verification.md"


def omitted(items: list[pytest.Item]) -> set[pytest.Item]:
    """Returns one SDK's cases of each scenario that has both, unless the test verifies a guarantee."""
    guarantees = GUARANTEES.read_text()
    scenarios: defaultdict[str, defaultdict[str, list[pytest.Item]]] = defaultdict(lambda: defaultdict(list))
    for item in items:
        parameters = item.callspec.params if hasattr(item, "callspec") else {}
        for fixture in FIXTURES:
            if parameters.get(fixture) in SDKS and not any(map(item.get_closest_marker, EXEMPT)):
                name = item.name.partition("[")[0]
                scenarios[f"{item.path.name}::{name}"][parameters[fixture]].append(item)
    return {
        item
        for scenario, cases in scenarios.items()
        if len(cases) == len(SDKS) and f"/{scenario}`" not in guarantees
        # The choice depends only on the name, so that it is the same in every run.
        for item in cases[SDKS[zlib.crc32(scenario.encode()) % len(SDKS)]]
    }
