"""The texts in the end of an attempt that a reference can replace.

A handler process sends the large ones separately, so that the supervisor neither parses nor escapes them.
"""

from __future__ import annotations

from typing import Any, NamedTuple

from .._encoding import references
from .._execution import End


class Text(NamedTuple):
    """The location of a payload or a result."""

    owner: dict[str, Any]
    field: str
    subject: str
    """Its name in messages."""

    def get(self) -> str:
        text: str = self.owner[self.field]
        return text

    def set(self, text: str) -> None:
        self.owner[self.field] = text


def texts_of(end: End, kind: str) -> list[Text]:
    """Returns the texts in an order that both processes derive. Their positions identify them."""
    if "result" in end:
        return [Text(end, "result", f"the result of {kind}")]
    decision = end.get("decision") or {}
    texts = [
        Text(entry["task"], "payload", f"the payload of the step {entry['name']!r}")
        for entry in (*decision.get("steps", ()), *decision.get("cleanups", ()))
        if "task" in entry
    ]
    if "result" in decision.get("outcome", ()):
        texts.append(Text(decision["outcome"], "result", f"the result of {kind}"))
    if "restart" in decision:
        texts.append(Text(decision["restart"], "payload", "the payload of the restart"))
    return texts


def needs_upload(end: End) -> bool:
    if "result" in end:
        return references.is_large(end["result"])
    return "decision" in end and any(references.is_uploaded(text.get()) for text in texts_of(end, ""))
