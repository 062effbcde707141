"""The traffic of a workflow is proportional to its steps. `bench workflows` measures the CPU time."""

import contextlib
from pathlib import Path

import pytest
from harness.cluster import Node
from harness.costs import Meter
from harness.sdks import SDKS, Project

RESULT_BYTES = 4000
# The messages for a step and for its decision, apart from the result. They take about 6,000 bytes, and more
# on a busy machine, where workers interrupt more requests. A third copy of the result exceeds the limit.
OVERHEAD_BYTES_MAX = 9250


@pytest.mark.parametrize("sdk", SDKS)
def test_a_decision_transfers_only_new_events(
    sdk: str, workflow_node: Node, stack: contextlib.ExitStack, tmp_path: Path
) -> None:
    meter = Meter(Project(stack, tmp_path), workflow_node, sdk)
    few, many = (meter.traffic(steps, RESULT_BYTES) for steps in (6, 60))
    assert many <= 12 * few
    # Each result travels to the node and back.
    assert 2 * RESULT_BYTES < many / 60 < 2 * RESULT_BYTES + OVERHEAD_BYTES_MAX
