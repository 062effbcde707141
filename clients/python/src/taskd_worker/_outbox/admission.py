"""The cluster's checks of a task that depend on neither its state nor its configuration.

A task that is submitted after a commit must fail these checks before it. The rules are those of the crate
`task-spec` and of the engine's admission; `tests/workers/admission.json` compares them with the daemon.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from fractions import Fraction
from typing import Any

_HOUR_MS = 3_600_000
_DAY_MS = 24 * _HOUR_MS
_TEN_YEARS_MS = 10 * 366 * _DAY_MS
_COUNT_MAX = 2**32 - 1

_INTEGERS = {"priority": (-100, 100), "retries": (0, 1000), "slots": (1, 100_000)}

# The bounds in milliseconds, and their description.
_TIMEOUT = (1, 2**64, "greater than zero")
_POSITIVE = (1, _TEN_YEARS_MS, "1ms to 10 years")
_DURATIONS = {
    "run_timeout": _TIMEOUT,
    "queue_timeout": _TIMEOUT,
    "progress_timeout": _TIMEOUT,
    "warn_after": _POSITIVE,
    "debounce": _POSITIVE,
    "debounce_max": _POSITIVE,
    "delay": (0, _TEN_YEARS_MS, "at most 10 years"),
    "jitter": (0, _TEN_YEARS_MS, "at most 10 years"),
    "stop_grace": (0, _HOUR_MS, "at most 1h"),
    "disconnect_tolerance": (1, 30 * _DAY_MS, "1ms to 30 days"),
}

_REQUIRES = {"rate_key": "rate", "debounce": "unique", "debounce_max": "debounce"}
_CONFLICTS = [("at", "delay"), ("debounce", "delay"), ("debounce", "at")]

# Times in this format compare like text.
_EARLIEST, _LATEST = "1970-01-01T00:00:00.000Z", "9999-12-30T22:00:00.999Z"

_QUEUE_KEYS = ("rate_key", "fair", "unique")
_KEY_BYTES_MAX = 256
_LOCKS_MAX = 8
_LOCK_BYTES_MAX = 128
_TERMS_MAX = 32
_LABEL_BYTES_MAX = 64
_VALUES_MAX = 16
_VALUE_BYTES_MAX = 256
_RECORD_BYTES_MAX = 40 * 1024
_INLINE_PAYLOAD_BYTES_MAX = 4 * 1024

# The options whose names differ from those of their fields.
_OPTIONS = {"run_timeout": "timeout", "idempotency_key": "key, with its prefix,"}

_UNITS_MS = {
    name: Fraction(length)
    for names, length in {
        "nanos nsec ns": "1/1000000",
        "usec us µs": "1/1000",
        "millis msec ms": "1",
        "seconds second secs sec s": "1000",
        "minutes minute mins min m": "60000",
        "hours hour hrs hr h": "3600000",
        "days day d": "86400000",
        "weeks week wks wk w": "604800000",
        "months month M": "2630016000",
        "years year yrs yr y": "31557600000",
    }.items()
    for name in names.split()
}
_RATE = re.compile(r"\s*\+?([0-9]{1,20})\s*/(.*)", re.DOTALL)
_PERIOD_PART = re.compile(r"([0-9][0-9\s]{0,30}(?:\.[0-9\s]{0,30}[0-9])?)\s*([A-Za-zµ]+)\s*")


def check(task: Mapping[str, Any]) -> None:
    """Raises `ValueError` if the cluster would reject `task`, which has the fields of the task schema."""
    for find_problems in (_numbers, _combinations, _keys, _locks, _rate, _terms, _record):
        if problem := next(find_problems(task), None):
            raise ValueError(f"invalid options for {task['kind']}: {problem}")


def _numbers(task: Mapping[str, Any]) -> Iterator[str]:
    for name, (low, high) in _INTEGERS.items():
        if name in task and not low <= task[name] <= high:
            yield f"{name} must be from {low} to {high}"
    for name, (low, high, expected) in _DURATIONS.items():
        if name in task and not low <= _ms(task[name]) <= high:
            yield f"{_OPTIONS.get(name, name)} must be {expected}"
    if "at" in task and not _EARLIEST <= task["at"] <= _LATEST:
        yield f"at must be from {_EARLIEST} to {_LATEST}"


def _combinations(task: Mapping[str, Any]) -> Iterator[str]:
    for name, required in _REQUIRES.items():
        if name in task and required not in task:
            yield f"{name} requires {required}"
    for first, second in _CONFLICTS:
        if first in task and second in task:
            yield f"{first} cannot be combined with {second}"
    if "debounce_max" in task and _ms(task["debounce_max"]) < _ms(task["debounce"]):
        yield "debounce_max must not be shorter than debounce"
    if task.get("on_lost", "fail") not in ("requeue", "requeue-now", "fail"):
        yield 'on_lost must be "requeue", "requeue-now" or "fail"'
    if "disconnect_tolerance" in task and task.get("on_lost") == "requeue-now":
        yield 'disconnect_tolerance cannot be combined with on_lost="requeue-now"'
    if task.get("on_failure_kind") == task["kind"]:
        yield "the failure callback must have another kind"


def _keys(task: Mapping[str, Any]) -> Iterator[str]:
    for name in ("name", "idempotency_key", *_QUEUE_KEYS):
        if name in task and not 1 <= (size := _bytes(task[name])) <= _KEY_BYTES_MAX:
            yield f"{_OPTIONS.get(name, name)} has {size} bytes, but must have 1 to {_KEY_BYTES_MAX}"


def _locks(task: Mapping[str, Any]) -> Iterator[str]:
    keys = _lock_keys(task)
    if len(keys) > _LOCKS_MAX:
        yield f"lock and limit have {len(keys)} keys (maximum {_LOCKS_MAX})"
    for key in keys:
        if not 1 <= (size := _bytes(key)) <= _LOCK_BYTES_MAX:
            yield f"a key of lock or limit has {size} bytes, but must have 1 to {_LOCK_BYTES_MAX}"
        if key.startswith("\x01"):
            yield "keys of lock and limit that begin with U+0001 are reserved"
        if keys.count(key) > 1:
            yield f"the key {key!r} occurs twice in lock and limit"
    if not all(1 <= count <= _COUNT_MAX for count in task.get("limit", {}).values()):
        yield f"a limit must be from 1 to {_COUNT_MAX}"


def _rate(task: Mapping[str, Any]) -> Iterator[str]:
    if "rate" not in task:
        return
    rate = _RATE.fullmatch(task["rate"])
    if not rate or not 1 <= int(rate[1]) <= _COUNT_MAX or not 1 <= _period_ms(rate[2].strip()) <= _DAY_MS:
        yield f'rate {task["rate"]!r:.80} must be like "100/m" or "10/30s", with a period of 1ms to 1d'


def _terms(task: Mapping[str, Any]) -> Iterator[str]:
    terms = task.get("require", ())
    if len(terms) > _TERMS_MAX:
        yield f"require has {len(terms)} conditions (maximum {_TERMS_MAX})"
    for term in terms:
        subject = f"the condition {term!r:.80} of require"
        key, has_values, text = term.partition("=")
        key = key.removesuffix("!") if has_values else key.removeprefix("!")
        values = text.split("|")
        if not key or "!" in key or "|" in key or key != key.strip():
            yield f"{subject} must be KEY=VALUE, KEY!=VALUE, KEY=ONE|OTHER, KEY or !KEY"
        if _bytes(key) > _LABEL_BYTES_MAX:
            yield f"{subject} has a key of more than {_LABEL_BYTES_MAX} bytes"
        if len(values) > _VALUES_MAX or max(map(_bytes, values)) > _VALUE_BYTES_MAX:
            yield f"{subject} can have {_VALUES_MAX} values of up to {_VALUE_BYTES_MAX} bytes"


def _record(task: Mapping[str, Any]) -> Iterator[str]:
    """Repeats the task store's estimate of a record's size. Only conditions can make it too large."""
    if not task.get("require"):
        return
    size = 160 + _bytes(task.get("on_failure_kind", ""))
    size += min(_bytes(task["payload"]), _INLINE_PAYLOAD_BYTES_MAX)
    size += 64 + sum(8 + _bytes(term) for term in task["require"])
    size += sum(32 + _bytes(key) for key in _lock_keys(task))
    if any(name in task for name in ("rate", *_QUEUE_KEYS)):
        size += 128 + sum(_bytes(task.get(name, "")) for name in _QUEUE_KEYS)
    if size > _RECORD_BYTES_MAX:
        yield f"they are too large ({size} bytes, maximum {_RECORD_BYTES_MAX}): shorten require"


def _period_ms(text: str) -> int:
    """Returns the length of a rate's period, or 0 if it is malformed."""
    if text[:1].isalpha():
        text = f"1{text}"
    parts = _PERIOD_PART.findall(text)
    if _PERIOD_PART.sub("", text) or any(unit not in _UNITS_MS for _, unit in parts):
        return 0
    return int(sum(Fraction("".join(number.split())) * _UNITS_MS[unit] for number, unit in parts))


def _lock_keys(task: Mapping[str, Any]) -> list[str]:
    return [*task.get("lock", ()), *task.get("limit", ())]


def _ms(duration: str) -> int:
    return int(duration.removesuffix("ms"))


def _bytes(text: str) -> int:
    return len(text.encode())
