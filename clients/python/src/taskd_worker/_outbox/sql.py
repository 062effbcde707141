"""Reads the definition of the outbox."""

from __future__ import annotations

import re
from textwrap import dedent
from typing import Literal

from .definition import TEXT

Dialect = Literal["postgresql", "sqlite"]
DIALECTS: tuple[Dialect, ...] = ("postgresql", "sqlite")

_ENTRIES = {name: dedent(text).strip() for name, text in re.findall(r"(?m)^([a-z_.]+):(.*(?:\n .*)*)", TEXT)}
_REFERENCE = re.compile(r"\{([a-z_]+)(?: ([^{}]+))?\}")
_PARAMETER = re.compile(r":([a-z_]+)")

# No driver treats any of these characters as a parameter, and none needs an escape.
_SCHEMA = re.compile(r"(?!pg_)[A-Za-z_][A-Za-z0-9_-]{0,62}")


class Statements:
    """The statements for the tables in `schema`, which SQLite ignores. Raises `ValueError`."""

    def __init__(self, schema: str | None = None) -> None:
        if schema is not None and not (isinstance(schema, str) and _SCHEMA.fullmatch(schema)):
            raise ValueError(
                f"invalid schema {schema!r:.80}: expected up to 63 letters, digits, _ and -, "
                "starting with a letter or _, but not with pg_"
            )
        self.schema = schema
        self._texts: dict[tuple[str, Dialect], str] = {}
        for dialect in DIALECTS:
            prefix = f'"{schema}".' if schema and dialect == "postgresql" else ""
            self._texts["outbox", dialect] = f"{prefix}taskd_outbox"
            self._texts["lease", dialect] = f"{prefix}taskd_outbox_lease"
            self._texts["schema", dialect] = schema or ""

    def text(self, name: str, dialect: Dialect) -> str:
        """Returns an entry of the definition, with parameters of the form `:name`."""
        if (name, dialect) not in self._texts:
            self._texts[name, dialect] = self._expand(name, dialect, "")
        return self._texts[name, dialect]

    def ddl(self, dialect: Dialect) -> list[str]:
        """Returns the statements that create the schema, the tables and their indexes."""
        names = ["create_schema", "tables"] if self.schema and dialect == "postgresql" else ["tables"]
        script = "".join(self.text(name, dialect) for name in names)
        return [statement.strip() for statement in script.split(";")[:-1]]

    def _expand(self, name: str, dialect: Dialect, argument: str) -> str:
        def referenced(match: re.Match[str]) -> str:
            return self._expand(match[1], dialect, match[2]) if match[2] else self.text(match[1], dialect)

        variant = f"{name}.{dialect}"
        return _REFERENCE.sub(
            referenced, _ENTRIES[variant if variant in _ENTRIES else name].replace("@", argument)
        )


def constant(name: str) -> str:
    return _ENTRIES[name]


def number(name: str) -> int:
    return int(_ENTRIES[name])


def seconds(name: str) -> float:
    """Converts an entry in milliseconds."""
    return number(name) / 1000


def pyformat(statement: str) -> str:
    """Converts the parameters to the style of psycopg and Django."""
    return _PARAMETER.sub(r"%(\1)s", statement)
