"""Publishes the members of a chord while the generator of its header is still running."""

from collections.abc import Callable, Iterator
from itertools import islice, takewhile
from typing import Any

from celery.utils.functional import _regen

# Celery reads this many members to test whether a header is empty, and discards an exception in doing so.
_LOOKAHEAD = 2


def defer(header: Any, start: Callable[[int], None]) -> bool:
    """Returns true if the header is a generator, which now calls `start` after its leading plain members.

    `start` receives their number, and must freeze the other members.
    """
    tasks = getattr(header, "tasks", ())
    if not isinstance(tasks, _regen) or sum(map(_is_plain, islice(tasks, _LOOKAHEAD))) < _LOOKAHEAD:
        return False

    def members() -> Iterator[Any]:
        count = 0
        for task in takewhile(_is_plain, source := iter(tasks)):
            # Celery publishes a copy, which would otherwise get an ID that the join does not know.
            task.freeze()
            count += 1
            yield task
        # An abandoned iterator would discard an exception of the generator too.
        list(source)
        start(count)
        yield from islice(tasks, count, None)

    header.tasks = _regen(members())
    return True


def _is_plain(task: Any) -> bool:
    """Returns true for a single task without an ID, which cannot have an earlier result."""
    return not (task.subtask_type or task.id)
