"""Parses durations."""

import math
import re
from datetime import timedelta

Duration = str | float | timedelta

_UNITS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400}
_PART = re.compile(r"(\d+(?:\.\d+)?) ?(ms|s|m|h|d) ?", re.ASCII)

# Ten years, the longest delay that the cluster accepts.
SECONDS_MAX = 10 * 366 * 86400


def seconds(value: Duration, name: str) -> float:
    """Converts a duration to seconds. `name` identifies the value in error messages."""
    result = math.nan
    if isinstance(value, timedelta):
        result = value.total_seconds()
    elif isinstance(value, str):
        if 0 < len(value) <= 64 and not _PART.sub("", value):
            result = sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(value))
    elif isinstance(value, int | float) and not isinstance(value, bool):
        result = value
    if not 0 <= result <= SECONDS_MAX:
        raise ValueError(
            f"invalid {name} {value!r:.80}: expected a duration of 0 to 10 years, as a number of seconds, "
            'a timedelta, or a string such as "90s"'
        )
    return result


def milliseconds(value: Duration, name: str) -> int:
    """Converts a duration to milliseconds. A positive duration is never rounded to zero."""
    exact = seconds(value, name)
    return max(round(exact * 1000), 1) if exact else 0
