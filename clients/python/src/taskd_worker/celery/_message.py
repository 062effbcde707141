"""A Celery message, and its form as a payload.

```json
{"args": [2, 3], "kwargs": {}, "celery": {"queue": "celery", "headers": {"task": "proj.add", "id": "..."}}}
```
"""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

import kombu
from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.utils import json as kombu_json

from .._encoding import json as _json
from .._errors import Fail
from . import _codec

# The payload omits these values if they are None, as most of them usually are.
_NO_HEADERS = dict.fromkeys(
    ("shadow", "eta", "expires", "group", "group_index", "parent_id", "ignore_result", "stamped_headers")
)
_NO_CANVAS = dict.fromkeys(("callbacks", "errbacks", "chain", "chord"))


@dataclass
class Message:
    queue: str
    body: str | bytes
    content_type: str
    content_encoding: str
    headers: dict[str, Any]
    properties: dict[str, Any]
    token: str = ""
    """Identifies the publication. A repetition has the same token, and a reuse of the ID has another."""
    assumes_acks_late: bool | None = None
    """Set if the publisher did not have the task's definition."""
    predecessor: dict[str, Any] = field(default_factory=dict)
    """The `id` of the task that this message continues, and the members that it has `added` to its chord."""
    supports: dict[str, Any] = field(default_factory=dict)
    """`_vacancies` adds these to the encoded message."""

    @property
    def id(self) -> str:
        return str(self.headers["id"])

    @property
    def task(self) -> str:
        return str(self.headers["task"])

    @property
    def retries(self) -> int:
        return int(self.headers.get("retries") or 0)

    @property
    def is_continuation(self) -> bool:
        return bool(self.retries or self.headers.get("replaced_task_nesting"))

    def eta(self, app: Any) -> datetime | None:
        text = self.headers.get("eta")
        eta: datetime | None = maybe_make_aware(maybe_iso8601(text), app.timezone) if text else None
        return eta

    def to_kombu(self, accept: set[str]) -> Any:
        """Returns the message as a consumer receives it. Only the content types in `accept` are decoded."""
        return kombu.Message(
            self.body,
            content_type=self.content_type,
            content_encoding=self.content_encoding,
            headers=self.headers,
            properties=self.properties,
            delivery_info=self.properties.get("delivery_info"),
            accept=accept,
        )

    def encode(self) -> dict[str, Any]:
        payload: dict[str, Any] = {}
        fields = {
            "headers": {k: v for k, v in self.headers.items() if v is not None or k not in _NO_HEADERS},
            "properties": self.properties,
            "queue": self.queue,
            "token": self.token,
        }
        fields = _json.loads(kombu_json.dumps(fields))
        if self.assumes_acks_late is not None:
            fields["assumes_acks_late"] = self.assumes_acks_late
        if self.predecessor:
            fields["predecessor"] = self.predecessor
        match _codec.pack(self.body, self.content_type):
            case {"json": [args, kwargs, dict(canvas)]}:
                payload.update(args=args, kwargs=kwargs)
                fields.update((key, canvas[key]) for key in _NO_CANVAS if canvas.get(key) is not None)
            case packed:
                fields.update(body=packed, type=self.content_type, encoding=self.content_encoding)
        return {**payload, "celery": fields}

    @staticmethod
    def decode(text: str) -> Message:
        """Raises `Fail` if the payload is not a Celery message."""
        try:
            payload = _json.loads(text)
            fields = payload["celery"]
            if "body" in fields:
                body = _codec.unpack(fields["body"])
            else:
                canvas = {key: fields.get(key) for key in _NO_CANVAS}
                body = _codec.dumps([payload["args"], payload["kwargs"], canvas])
            headers, properties = fields["headers"], fields["properties"]
            # kombu marks dates and other types that JSON lacks.
            if '"__type__"' in text:
                headers, properties = kombu_json.loads(_codec.dumps([headers, properties]))
            return Message(
                fields["queue"],
                body,
                fields.get("type", _codec.JSON),
                fields.get("encoding", "utf-8"),
                {**_NO_HEADERS, **headers},
                properties,
                fields["token"],
                fields.get("assumes_acks_late"),
                fields.get("predecessor", {}),
                fields.get("supports", {}),
            )
        except (ValueError, LookupError, TypeError, RecursionError) as error:
            raise Fail(f"invalid payload: only Celery can publish tasks of this kind ({error!r})") from None
