"""Starts runs of the jobs that the cluster configuration defines."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from ._client.transport import Operation, Request, Transport
from ._encoding import json as _json
from ._handle import Handle

if TYPE_CHECKING:
    from ._app import App

Param = str | int | bool | Sequence[str]

_NAME = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class Job:
    """A reference to a job, as returned by `App.job`."""

    def __init__(self, app: App, name: str, key: str | None = None) -> None:
        if not _NAME.fullmatch(name):
            raise ValueError(f"invalid job name {name!r:.80}: expected up to 63 of a-z, 0-9 and '-'")
        if key is not None and not (isinstance(key, str) and key):
            raise ValueError(f"invalid key {key!r:.80}: expected a nonempty string")
        _json.check(key, "key")
        self.name = name
        """The name of the job."""
        self._app = app
        self._key = key

    def __repr__(self) -> str:
        return f"<Job {self.name}>"

    def using(self, *, key: str | None) -> Job:
        """Returns a copy with an idempotency key. None removes the key."""
        return Job(self._app, self.name, key)

    def submit(self, /, **params: Param) -> Handle[dict[str, Any]]:
        """Starts a run, and returns when the cluster has stored it durably."""
        transport = self._app._transport
        return transport.run(self._submit(transport, params))

    async def asubmit(self, /, **params: Param) -> Handle[dict[str, Any]]:
        """The async variant of `submit`."""
        transport = self._app._transport
        return await transport.arun(self._submit(transport, params))

    def _submit(self, transport: Transport, params: Mapping[str, Param]) -> Operation[Handle[Any]]:
        for name, value in params.items():
            _json.check(value, f"parameter {name!r} of job {self.name}")
        if transport is not self._app._client:
            raise RuntimeError(f"cannot start job {self.name} in test mode: only a cluster can run jobs")
        id = os.urandom(16).hex()
        run = {"id": id, "params": params}
        if self._key:
            # The cluster does not scope keys by job.
            run["idempotency_key"] = f"{self.name}:{self._key}"
        body = _json.dumps(run)
        if (size := _json.size_of(body)) > _json.INLINE_BYTES_MAX:
            subject = f"the request to start job {self.name}"
            raise ValueError(_json.describe_excess(subject, size, _json.INLINE_BYTES_MAX, _json.SIZE_HINT))
        response = yield Request("POST", f"/v1/jobs/{self.name}/runs", body.encode())
        return Handle(transport, response["id"], response["id"] != id)
