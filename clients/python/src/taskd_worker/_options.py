"""Converts task options to fields of the task schema."""

from __future__ import annotations

import difflib
import re
import string
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime, timedelta, timezone
from typing import Any, Literal, TypedDict

from . import _trace
from ._duration import Duration, milliseconds
from ._encoding import json as _json


class Options(TypedDict, total=False):
    """The keyword arguments of `App.task` and `Task.using`."""

    retries: int | None
    retry_backoff: Duration | None
    retry_backoff_max: Duration | None
    timeout: Duration | None
    progress_timeout: Duration | None
    queue_timeout: Duration | None
    stop_grace: Duration | None
    disconnect_tolerance: Duration | None
    warn_after: Duration | None
    priority: int | None
    fifo: bool | None
    slots: int | None
    delay: Duration | None
    jitter: Duration | None
    at: datetime | None
    key: str | None
    rate: str | None
    rate_key: str | None
    fair: str | None
    unique: str | None
    debounce: Duration | None
    debounce_max: Duration | None
    lock: str | Sequence[str] | None
    limit: Mapping[str, int] | None
    require: Sequence[str] | None
    on_lost: Literal["requeue", "requeue-now", "fail"] | None
    traceparent: str | None


_DURATIONS = {
    "retry_backoff",
    "retry_backoff_max",
    "timeout",
    "progress_timeout",
    "queue_timeout",
    "stop_grace",
    "disconnect_tolerance",
    "warn_after",
    "delay",
    "jitter",
    "debounce_max",
}
_TEMPLATES = {"key", "rate_key", "fair", "unique", "lock", "limit"}
_ATTEMPT_OPTIONS = {
    "retries",
    "retry_backoff",
    "retry_backoff_max",
    "progress_timeout",
    "stop_grace",
    "disconnect_tolerance",
    "on_lost",
    "rate",
    "rate_key",
    "fifo",
    "slots",
}
_RATE = re.compile(r"[1-9]\d*/\S.*", re.ASCII)

# The cluster's limit on the slots of a task.
_SLOTS_MAX = 100_000


class Template:
    """A key with `{argument}` placeholders."""

    def __init__(self, option: str, text: str, parameters: Collection[str]) -> None:
        self._subject = f"{option}={text!r}"
        try:
            parts = list(string.Formatter().parse(text))
        except ValueError as error:
            raise ValueError(f"invalid template {self._subject}: {error}") from None
        for _, name, spec, conversion in parts:
            if name is not None and (name not in parameters or spec or conversion):
                names = ", ".join(f"{{{parameter}}}" for parameter in parameters) or "none"
                raise ValueError(f"invalid template {self._subject}: the available placeholders are {names}")
        self._parts = [(literal, name) for literal, name, _, _ in parts]
        self.names = {name for _, name in self._parts if name is not None}

    def render(self, arguments: Mapping[str, object]) -> str:
        text = ""
        for literal, name in self._parts:
            text += literal
            if name is None:
                continue
            if name not in arguments:
                raise TypeError(
                    f"{self._subject} refers to the piped argument {name!r}: set the key with using()"
                )
            value = arguments[name]
            text += value if isinstance(value, str) else _json.dumps(value)
        return text


class Spec:
    """Validated options. Instances are immutable.

    If several functions share the kind, `scope` separates their idempotency keys and unique keys.
    """

    def __init__(
        self, kind: str, values: Mapping[str, Any], display_name: str | None = None, scope: str | None = None
    ) -> None:
        self.kind = kind
        self.values = values
        self._display_name = display_name
        self._scope = scope
        self.placeholders = {
            placeholder
            for name in _TEMPLATES.intersection(values)
            for key in (values[name] if name in ("lock", "limit") else [values[name]])
            if isinstance(key, Template)
            for placeholder in key.names
        }
        if "debounce" in values and "unique" not in values:
            raise ValueError(f"{kind}: debounce requires unique")
        if "workflow" in values and (rejected := _ATTEMPT_OPTIONS.intersection(values)):
            raise TypeError(f"the workflow {kind} cannot have the option {min(rejected)}: set it on a step")
        self._constant = None if self.placeholders else self._encode({})

    def updated(self, options: Mapping[str, Any], parameters: Collection[str] | None = None) -> Spec:
        """Returns a copy with `options` applied. If `parameters` is given, keys are templates."""
        values = dict(self.values)
        for name, value in options.items():
            if name in ("queue", "retry_on", "injected"):
                raise TypeError(f"the option {name!r} can be set only where the task is defined")
            if name not in Options.__annotations__:
                similar = difflib.get_close_matches(name, Options.__annotations__, 1)
                hint = f": did you mean {similar[0]!r}?" if similar else ""
                raise TypeError(f"unknown task option {name!r}{hint}")
            # Nodes before 0.6 reject the field `fifo` even if it is false.
            if value is None or (name == "fifo" and value is False):
                values.pop(name, None)
            else:
                values[name] = _convert(name, value, parameters)
        return Spec(self.kind, values, self._display_name, self._scope)

    def fields(self, arguments: Mapping[str, object]) -> str:
        """Returns the members of the task's JSON object, without braces."""
        return self._constant or self._encode(arguments)

    def _encode(self, arguments: Mapping[str, object]) -> str:
        def render(key: Any) -> Any:
            return key.render(arguments) if isinstance(key, Template) else key

        fields: dict[str, Any] = {"kind": self.kind, "worker": True}
        if self._display_name:
            fields["name"] = self._display_name
        for name, value in self.values.items():
            if name == "key":
                # The cluster does not scope keys by kind, so "order-7" would also match other functions.
                fields["idempotency_key"] = f"{self._scope or self.kind}:{render(value)}"
            elif name == "unique" and self._scope:
                fields[name] = f"{self._scope}:{render(value)}"
            elif name == "lock":
                fields[name] = list(dict.fromkeys(map(render, value)))
            elif name == "limit":
                fields[name] = {render(key): count for key, count in value.items()}
            elif name != "traceparent":
                fields["run_timeout" if name == "timeout" else name] = render(value)
        return _json.dumps(fields)[1:-1]


def _convert(name: str, value: Any, parameters: Collection[str] | None) -> Any:
    def invalid(expected: str) -> ValueError:
        return ValueError(f"invalid {name} {value!r:.80}: expected {expected}")

    def text(item: object) -> str | Template:
        if not isinstance(item, str) or not item:
            raise invalid("a nonempty string")
        _json.check(item, name)
        if parameters is not None and name in _TEMPLATES and ("{" in item or "}" in item):
            return Template(name, item, parameters)
        return item

    def integer(item: object, low: int, high: int) -> int:
        if isinstance(item, bool) or not isinstance(item, int) or not low <= item <= high:
            raise invalid(f"an integer from {low} to {high}")
        return item

    if name == "debounce":
        # `due - now` is negative for an overdue reminder, and the cluster requires a positive delay.
        delay = max(value, timedelta()) if isinstance(value, timedelta) else value
        return f"{max(milliseconds(delay, name), 1)}ms"
    if name in _DURATIONS:
        return f"{milliseconds(value, name)}ms"
    if name == "retries":
        return integer(value, 0, 2**32 - 1)
    if name == "priority":
        return integer(value, -100, 100)
    if name == "slots":
        return integer(value, 1, _SLOTS_MAX)
    if name == "fifo":
        if not isinstance(value, bool):
            raise invalid("True or False")
        return value
    if name == "at":
        if not isinstance(value, datetime) or value.utcoffset() is None:
            raise invalid("a datetime with a time zone")
        return value.astimezone(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    if name in ("lock", "require"):
        if not isinstance(value, Sequence):
            raise invalid("a string or a list of strings")
        return [text(item) for item in ([value] if isinstance(value, str) else value)]
    if name == "limit":
        if not isinstance(value, Mapping):
            raise invalid('a mapping such as {"database": 4}')
        return {text(key): integer(count, 1, 2**32 - 1) for key, count in value.items()}
    if name == "rate" and not (isinstance(value, str) and _RATE.fullmatch(value)):
        raise invalid('a rate such as "100/m" or "10/30s"')
    if name == "on_lost" and value not in ("requeue", "requeue-now", "fail"):
        raise invalid('"requeue", "requeue-now" or "fail"')
    if name == "traceparent" and not _trace.is_valid(value):
        raise invalid("the value of a W3C traceparent header")
    return text(value)
