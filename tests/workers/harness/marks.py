"""The records that the steps in `apps/marking.py` append to a shared file, in the order of their calls."""

import json
from collections import defaultdict
from pathlib import Path
from typing import Any, NamedTuple

from .journal import read_journal


class Mark(NamedTuple):
    """One call of a step's handler."""

    name: str
    # `TASK.ATTEMPT`, which is also the result of the call.
    call: str
    # The argument that the workflow derived from earlier steps.
    seen: Any


def read_marks(directory: Path) -> dict[str, list[Mark]]:
    """Returns the marks by the tag of their workflow."""
    found = defaultdict(list)
    for line in read_journal(directory / "marks"):
        tag, *fields = json.loads(line)
        found[tag].append(Mark(*fields))
    return found
