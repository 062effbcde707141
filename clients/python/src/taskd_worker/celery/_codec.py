"""Embeds the output of Celery's serializers in JSON. Data that is JSON itself stays readable."""

import base64
import json
from typing import Any

from kombu.exceptions import EncodeError

from .._encoding import json as _json

JSON = "application/json"

_SIZE_HINT = (
    'store the data elsewhere and pass its key, or set task_compression to "zlib" and keep another '
    "result_backend for such results and chords"
)

# Unlike the SDK's encoder, these accept what Celery's serializer produces: NaN and lone surrogates.
_encode = _json.encoder(allow_nan=True)
_encode_escaped = json.JSONEncoder(check_circular=False, separators=(",", ":")).encode


def dumps(value: object) -> str:
    text = "".join(_encode(value, 0))
    try:
        if not text.isascii():
            text.encode()
    except UnicodeEncodeError:
        return _encode_escaped(value)
    return text


def limited(value: object, subject: str) -> str:
    """Returns a payload or a result as JSON. Raises `EncodeError` if the cluster would reject its size."""
    try:
        return _json.limited(dumps(value), subject)
    except ValueError as error:
        raise EncodeError(f"{str(error).rpartition(': ')[0]}: {_SIZE_HINT}") from None


def pack(data: str | bytes, content_type: str) -> dict[str, Any]:
    if content_type == JSON and isinstance(data, str):
        return {"json": _json.loads(data)}
    if isinstance(data, str):
        return {"text": data}
    return {"base64": base64.b64encode(data).decode()}


def unpack(packed: dict[str, Any]) -> str | bytes:
    if "json" in packed:
        return dumps(packed["json"])
    return str(packed["text"]) if "text" in packed else base64.b64decode(packed["base64"])
