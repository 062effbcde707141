"""Uploads the payload of a large row. The reference is never stored, because it expires and grants access."""

from __future__ import annotations

from typing import Any

from .._client import Client, transfers
from .._encoding import json as _json
from .._errors import RequestError
from . import sql
from .delivery import Upload, parse
from .table import Table

_DOCUMENT_BYTES_MAX = sql.number("large_max_bytes")


def upload(table: Table, client: Client, id: str) -> Upload:
    """Raises `RequestError` if a later try may succeed."""
    try:
        task = _read(table, id)
        payload = task.pop("payload").encode()
    except (ValueError, RecursionError) as error:
        return Upload(error=str(error))
    try:
        reference = client.transfers.upload(payload, kind=task["kind"], deadline=0)
    except RequestError as error:
        if not transfers.is_unsupported(error):
            raise
        return Upload(error=transfers.describe_unsupported("the payload", len(payload), error))
    return Upload(document=_json.dumps({**task, "payload": reference}))


def _read(table: Table, id: str) -> dict[str, Any]:
    """Returns the task. The document's memory is released before the upload."""
    if (row := table.large_document(id)) is None:
        raise ValueError("the row has been deleted")
    task = parse(row, _DOCUMENT_BYTES_MAX)
    if not isinstance(task.get("payload"), str):
        raise ValueError("the document has no payload")  # noqa: TRY004 - like its other faults
    return task
