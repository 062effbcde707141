"""Ties a table to the one cluster that its owner row names."""

from __future__ import annotations

import os
from collections.abc import Callable

from .._errors import RequestError
from .database import Row
from .table import Table

_HINT = (
    "to move the outbox and its pending rows to this cluster, run `taskd-worker outbox adopt APP`; in a copy "
    "of the database, run `taskd-worker outbox cancel APP --all` first"
)


class ForeignError(RequestError):
    """The table belongs to another cluster."""


class Ownership:
    """A relay's view of the owner row. All methods raise `RequestError`."""

    def __init__(self, table: Table, is_dev: bool, warn: Callable[[str], None]) -> None:
        self._table = table
        self._is_dev = is_dev
        self._warn = warn
        # If the table is truncated, its outbox keeps this ID and its cluster.
        self._token: str | None = None

    def establish(self, survey: Row, cluster: str | None) -> Row:
        """Records `cluster` in a table without an owner. Returns the current survey."""
        if cluster is None:
            self._warn(
                "cannot check which cluster the outbox belongs to: the cluster has not revealed its ID, "
                "because it runs an older release or the token has no submit grant"
            )
        elif survey["cluster"] is None:
            if self._is_dev and survey["was_served"] and not self._token:
                message = (
                    f"the outbox in {self._table.name} has had a relay of an unknown cluster, "
                    f"but this is the development cluster {cluster}; {_HINT}"
                )
                raise ForeignError(message, 409)
            if survey["may_insert"] or self._is_dev:
                self._table.own(cluster, self._token or new_token())
                survey = self._table.survey()
            else:
                self._warn("cannot record which cluster the outbox belongs to: grant INSERT on taskd_outbox")
        if survey["cluster"] == cluster:
            self._token = survey["token"]
        return survey


def is_foreign(owner: str | None, cluster: str | None) -> bool:
    return cluster is not None and owner not in (None, cluster)


def check(table: Table, owner: str | None, cluster: str | None) -> None:
    """Raises `ForeignError` unless the rows may be submitted to `cluster`."""
    if is_foreign(owner, cluster):
        message = f"the outbox in {table.name} belongs to cluster {owner}, but this is cluster {cluster}"
        raise ForeignError(f"{message}; {_HINT}", 409)


def new_token() -> str:
    return os.urandom(16).hex()
