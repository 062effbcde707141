"""Opens the outbox's own connections, and hides the differences between psycopg 3 and psycopg2."""

from __future__ import annotations

import importlib
import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from . import sql
from .url import LibpqUrl, SqliteFile, quotable_parameters


def connector(location: SqliteFile | LibpqUrl) -> Callable[[], Any]:
    """Returns a function that opens a connection."""
    if isinstance(location, SqliteFile):
        return lambda: importlib.import_module("sqlite3").connect(location.path)
    return partial(_connect, location)


def prepare(connection: Any) -> None:
    """Makes a new connection commit each statement and decode text. Raises `TypeError` for other drivers."""
    if not _is_psycopg(connection) and not _is_psycopg2(connection):
        with suppress(AttributeError):
            connection.close()
        raise TypeError(f"expected a new psycopg, psycopg2 or sqlite3 connection, but got {type(connection)}")
    # This keeps the settings that the application's function has made.
    connection.commit()
    connection.autocommit = True
    if _is_psycopg(connection):
        connection.prepare_threshold = None
    # With this encoding, psycopg returns text as bytes, and psycopg2 rejects all characters beyond ASCII.
    # PgBouncer keeps the setting for each client.
    if connection.info.parameter_status("client_encoding") == "SQL_ASCII":
        if _is_psycopg(connection):
            connection.execute("SET client_encoding TO 'UTF8'")
        else:
            connection.set_client_encoding("UTF8")


def query(connection: Any, script: str, values: Mapping[str, object]) -> list[dict[str, Any]]:
    """Sends several statements as one message, and returns the rows of the last one."""
    if _is_psycopg(connection):
        psycopg = sys.modules["psycopg"]
        cursor = psycopg.ClientCursor(connection, row_factory=psycopg.rows.tuple_row)
    else:
        cursor = connection.cursor(cursor_factory=sys.modules["psycopg2.extensions"].cursor)
    with cursor:
        cursor.execute(script, values)
        while _is_psycopg(connection) and cursor.nextset():
            pass
        names = [column[0] for column in cursor.description or ()]
        return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()] if names else []


def is_disconnection(error: Exception) -> bool:
    """Returns true for a driver's error other than the server's rejection of a statement."""
    for driver, attribute in (("psycopg", "sqlstate"), ("psycopg2", "pgcode")):
        if isinstance(error, getattr(sys.modules.get(driver), "Error", ())):
            state = getattr(error, attribute)
            return not state or state.startswith(("08", "57P"))
    return False


def _is_psycopg(connection: object) -> bool:
    return isinstance(connection, getattr(sys.modules.get("psycopg"), "Connection", ()))


def _is_psycopg2(connection: object) -> bool:
    return isinstance(connection, getattr(sys.modules.get("psycopg2.extensions"), "connection", ()))


def _connect(url: LibpqUrl) -> Any:
    driver, parse = _installed_driver()

    def options_of(text: str) -> dict[str, Any] | None:
        # The driver's messages would quote a part of the password, and relays report errors to the cluster.
        with suppress(driver.ProgrammingError):
            return parse(text)
        return None

    options = options_of(url.text)
    if options is None:
        for parameter in quotable_parameters(url):
            name = parameter.partition("=")[0]
            if options_of(f"postgresql://?{parameter}") is None:
                is_known = options_of(f"postgresql://?{name}=1") is not None
                problem = "has a malformed value" if is_known else "is unknown to libpq"
                raise ValueError(f"invalid database URL: the parameter {name!r} {problem}")
    if options is None or "@" in options.get("host", "") + options.get("dbname", ""):
        raise ValueError("invalid database URL: check its parameters, and percent-encode its password")
    if not re.fullmatch(r"[\d,]*", options.get("port", "")):
        raise ValueError("invalid database URL: the port is not a number")
    return driver.connect(**{"connect_timeout": int(sql.seconds("statement_ms")), **options})


def _installed_driver() -> tuple[Any, Callable[[str], dict[str, Any]]]:
    """Returns psycopg or else psycopg2, and its parser of URLs."""
    try:
        driver = importlib.import_module("psycopg")
        return driver, driver.conninfo.conninfo_to_dict
    except ImportError as error:
        with suppress(ImportError):
            driver = importlib.import_module("psycopg2")
            return driver, driver.extensions.parse_dsn
        raise ImportError(f"{error}: run `pip install 'psycopg[binary]'`") from None
