"""Converts the URL of a database, which can be one of SQLAlchemy, for the outbox's own connections."""

from __future__ import annotations

import os
import re
import sys
from typing import Any, NamedTuple
from urllib.parse import quote, unquote

# As in libpq, a password can contain a question mark.
_PARTS = re.compile(r"((?:[^@/]*@)?[^?]*)\??(.*)", re.DOTALL)

_HOST_WITH_PORT = re.compile(r"([^:,]*):(\d+)")

_PARAMETER = re.compile(r"([\w.-]+)(?:=|$)")

_HOSTS = re.compile(r"\w+://(?:[^@/]*@)?([^/?]*)")
_HOST_PARAMETER = re.compile(r"[?&]host=([^&]*)")
_PORT_PARAMETER = re.compile(r"[?&]port=([^&]*)")

# It matches only plain names, because the parts of a malformed URL can contain its password.
_ADDRESS = re.compile(r"postgresql://(?:[^@/]*@)?([\w.-]+)(?::(\d+))?/([\w.-]+)(?:\?[^@]*)?")

# Parameters of SQLAlchemy and its drivers that affect neither the choice of the database nor security.
_IGNORED = {
    "async_fallback",
    "command_timeout",
    "max_cacheable_statement_size",
    "max_cached_statement_lifetime",
    "plugin",
    "prepare_threshold",
    "prepared_statement_cache_size",
    "statement_cache_size",
    "timeout",
}


class SqliteFile(NamedTuple):
    path: str


class LibpqUrl(NamedTuple):
    text: str


def is_url(value: object) -> bool:
    return isinstance(value, (str, getattr(sys.modules.get("sqlalchemy.engine"), "URL", str)))


def parse(url: Any) -> SqliteFile | LibpqUrl:
    """Converts a string or a `URL` of SQLAlchemy. Raises `ValueError`."""
    is_text = isinstance(url, str)
    scheme, _, rest = (url if is_text else url.render_as_string(hide_password=False)).partition("://")
    name, _, driver = scheme.partition("+")
    if name == "sqlite" and rest.startswith("/"):
        path = rest[1:].partition("?")[0] if is_text else url.database
        if path not in ("", ":memory:"):
            return SqliteFile(os.path.abspath(path))
    if name not in ("postgresql", "postgres") or not (parts := _PARTS.fullmatch(rest)):
        raise ValueError("invalid database URL: expected postgresql://... or sqlite:///FILE")
    address, query = parts.groups()
    if driver or not is_text:
        # SQLAlchemy writes a space in these ways, which libpq does not read.
        address, query = address.replace(" ", "%20"), query.replace("+", "%20")
    return LibpqUrl(f"postgresql://{address}?{_libpq_query(query)}".removesuffix("?"))


def address_of(location: SqliteFile | LibpqUrl) -> str | None:
    """Returns the name of the database as a connection would report it, if the URL states it plainly."""
    if isinstance(location, SqliteFile):
        return os.path.basename(location.path)
    if not (match := _ADDRESS.fullmatch(location.text)):
        return None
    host, port, database = match.groups()
    return f"{host}:{port or os.environ.get('PGPORT', '5432')}/{database}"


def failover_hosts(location: SqliteFile | LibpqUrl) -> list[str]:
    """Returns the hosts and ports of a URL with several servers, of which a connection uses any one."""
    if isinstance(location, SqliteFile) or not (match := _HOSTS.match(location.text)):
        return []
    listed = ",".join([match[1], *_HOST_PARAMETER.findall(location.text)])
    hosts = sorted(filter(None, unquote(listed).split(",")))
    return [*hosts, *_PORT_PARAMETER.findall(location.text)] if len(hosts) > 1 else []


def quotable_parameters(location: LibpqUrl) -> list[str]:
    """Returns the parameters (`name=value`) whose names cannot be parts of a password that is not encoded."""
    parts = _PARTS.fullmatch(location.text.partition("://")[2])
    if not parts or ("@" in parts[2] and "@" not in parts[1]):
        return []
    parameters = []
    for parameter in parts[2].split("&"):
        if match := _PARAMETER.match(parameter):
            parameters.append(parameter)
            if match[1].endswith("password"):
                break
    return parameters


def _libpq_query(query: str) -> str:
    parameters, hosts = [], []
    for parameter in filter(None, query.split("&")):
        name, _, value = parameter.partition("=")
        if name == "host":
            hosts.append(unquote(value))
        elif name == "ssl" and value != "true":
            # asyncpg's name for the mode. libpq itself reads `ssl=true`.
            parameters.append(f"sslmode={value.replace('_', '-')}")
        elif name == "database":
            parameters.append(f"dbname={value}")
        elif name not in _IGNORED:
            parameters.append(parameter)
    return "&".join([*parameters, *_host_parameters(hosts)])


def _host_parameters(hosts: list[str]) -> list[str]:
    """Converts SQLAlchemy's `host=a:5432&host=b:5433` to libpq's `host=a,b&port=5432,5433`."""
    matches = [_HOST_WITH_PORT.fullmatch(host) for host in hosts]
    names = [match[1] if match else host for host, match in zip(hosts, matches, strict=True)]
    parameters = [f"host={quote(','.join(names), safe=',/')}"] if hosts else []
    if any(matches):
        parameters.append(f"port={','.join(match[2] if match else '' for match in matches)}")
    return parameters
