"""The checker of the fault suite detects each kind of violation."""

from pathlib import Path

import pytest
from harness.records import Records, Submission, violations

SUBMISSIONS = [Submission("a", 1, "lock"), Submission("b", 2, "lock"), Submission("c", 3)]
RESULTS: dict[str, object] = {"a": [1, 2], "b": [2, 1], "c": [3, 1]}
# The first attempt of `a` is killed, and `c` runs alongside the others.
HISTORY = """\
start a 1 w1 7 10
start c 1 w2 8 11
beat a 1 w1 7 20
start a 2 w2 8 30
end a 2 w2 8 40
start b 1 w1 9 50
end b 1 w1 9 60
end c 1 w2 8 70
"""


@pytest.mark.parametrize(
    ("history", "results", "expected"),
    [
        (HISTORY, {}, set()),
        (HISTORY + "beat a 1 w1 7 9", {}, set()),
        (HISTORY.replace("end c", "beat c"), {}, {"lost"}),
        (HISTORY.replace(" c ", " d "), {}, {"lost", "duplicate"}),
        (HISTORY, {"c": [4, 1]}, {"wrong result"}),
        (HISTORY, {"a": [1, 1]}, {"wrong result"}),
        (HISTORY, {"c": {"error": "TaskFailed"}}, {"wrong result"}),
        (HISTORY + "start c 1 w2 8 80\nend c 1 w2 8 90\n", {}, {"repeated attempt"}),
        (HISTORY + "start c 2 w1 9 65\n", {}, {"task overlap"}),
        (HISTORY + "beat a 1 w1 7 31\n", {}, {"task overlap", "lock overlap"}),
        (HISTORY.replace("start b 1 w1 9 50", "start b 1 w1 9 39"), {}, {"lock overlap"}),
    ],
    ids=lambda value: "+".join(sorted(value)) or "none" if isinstance(value, set) else "",
)
def test_violations(tmp_path: Path, history: str, results: dict[str, object], expected: set[str]) -> None:
    records = Records(tmp_path / "records")
    records.path.write_text(history)
    found = violations(SUBMISSIONS, RESULTS | results, records.executions())
    assert {violation.partition(":")[0] for violation in found} == expected


def test_interrupted_write_does_not_affect_other_records(tmp_path):
    interrupted = "\tend a 1 w1 7 20"
    for length in range(1, len(interrupted) + 1):
        records = Records(tmp_path / str(length))
        for text in ["\tstart a 1 w1 7 10\n", interrupted[:length], "\tstart a 2 w2 8 30\n"]:
            with records.path.open("a") as file:
                file.write(text)
            executions = records.executions()
        assert [(it.attempt, it.last_ns) for it in executions] == [(1, 10), (2, 30)]
