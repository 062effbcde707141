"""Reads the file that `taskd token new --connection-file` writes."""

from __future__ import annotations

import json
import re
import ssl
from typing import NamedTuple

VARIABLE = "TASKD_CONNECTION_FILE"

_BYTES_MAX = 1024 * 1024

_URL = re.compile(r"https?://[^\s,@?#]+|unix:.+", re.ASCII)
_TOKEN = re.compile(r"\s*[!-~][ -~]*\s*", re.ASCII)
_HOST_NAME = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII)


class ConnectionFile(NamedTuple):
    urls: str | None = None
    """Separated by commas, as in `TASKD_URL`."""
    token: str = ""
    ca: str | None = None
    server_name: str | None = None


def read(path: str) -> ConnectionFile:
    """Raises `ValueError`, whose message contains no part of the file."""
    if '"token"' in path or path.lstrip().startswith("{"):
        raise ValueError(f"{VARIABLE} must be the path of a connection file, not its content")
    try:
        with open(path, "rb") as file:
            return _parse(file.read(_BYTES_MAX + 1))
    except OSError as error:
        cause = error.strerror
    except ValueError as error:
        cause = str(error)
    # Outside the handlers, the error retains no exception that holds the content.
    raise ValueError(f"cannot use the connection file {path}, which {VARIABLE} names: {cause}")


def _parse(data: bytes) -> ConnectionFile:
    if len(data) > _BYTES_MAX:
        raise ValueError("it is larger than 1 MiB")
    try:
        fields = json.loads(data.decode("utf-8-sig"))
    except json.JSONDecodeError as error:
        raise ValueError(f"invalid JSON at line {error.lineno}, column {error.colno}") from None
    except (ValueError, RecursionError):
        raise ValueError("expected JSON in UTF-8") from None
    if not isinstance(fields, dict):
        raise ValueError("expected a JSON object")  # noqa: TRY004 - the content of the file is invalid
    urls, token, ca, server_name = (fields.get(key) for key in ("urls", "token", "ca", "server_name"))
    if not (isinstance(urls, list) and urls and all(_matches(_URL, url) for url in urls)):
        raise ValueError('"urls" must be a list of URLs, such as ["https://10.0.0.1:10680"]')
    if not _matches(_TOKEN, token):
        raise ValueError('"token" must be a string of printable ASCII characters')
    if server_name is not None and not _matches(_HOST_NAME, server_name):
        raise ValueError('"server_name" must be a host name')
    return ConnectionFile(",".join(urls), str(token), None if ca is None else _certificates(ca), server_name)


def _matches(pattern: re.Pattern[str], value: object) -> bool:
    return isinstance(value, str) and pattern.fullmatch(value) is not None


def _certificates(ca: object) -> str:
    # The comments between certificates can contain any character, but `ssl` accepts only ASCII.
    text = ca.encode("ascii", "ignore").decode() if isinstance(ca, str) else ""
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
    except (OSError, ValueError):
        raise ValueError('"ca" must be a string with certificates in PEM format') from None
    return text
