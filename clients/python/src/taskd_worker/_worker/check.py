"""The command `taskd-worker check`, which only reads from the cluster."""

from __future__ import annotations

import re
import sys
import traceback
from collections.abc import Iterator
from typing import Any
from urllib.parse import quote

from .._app import App
from .._client.transport import Request
from .._downloads import Unavailable
from .._errors import RequestError
from .._replay import dry_run as _dry_run
from .._workflow import Workflow
from . import loading, output
from .time_limit import exit_after

_LIST = "/v1/tasks?workflows=true&state=scheduled,blocked,queued,running,retrying,cancelling&limit=1000"

# A proxy can also cause the status 404, and a leader of an older release the status 409.
_NOT_REPLAYED = re.compile(r"status 404: task |status 409: (workflow |.* is archived)")

# The timeout of a decision.
_REPLAY_SECONDS = 60

_EXIT_INCOMPATIBLE = 1
_EXIT_INCOMPLETE = 2


def run(config: dict[str, Any]) -> int:
    try:
        return _Check(loading.load_definitions(config)).run()
    except (loading.LoadError, RequestError) as error:
        print(f"taskd-worker: {error}", file=sys.stderr)
    except (Exception, SystemExit):  # noqa: BLE001 - the interpreter's exit code would be a verdict
        traceback.print_exc()
    return _EXIT_INCOMPLETE


class _Check:
    def __init__(self, app: App) -> None:
        self._app = app
        self._counts = dict.fromkeys(["compatible", "incompatible", "skipped", "unreadable"], 0)
        self._is_complete = True

    def run(self) -> int:
        # This detects an old node even if no workflow is open.
        self._start_of("0" * 32)
        prefix = f"{self._app.name}."
        other_prefixes: set[str] = set()
        for task in self._open_workflows():
            kind = task["spec"]["kind"]
            if kind.startswith(prefix):
                self._counts[self._check(task["id"], kind, task["state"])] += 1
            else:
                other_prefixes.add(re.sub(r"\..*", ".", kind))
        if not any(self._counts.values()):
            print(f"taskd-worker: {_describe_absence(prefix, other_prefixes)}", file=sys.stderr)
        output.write(", ".join(f"{count} {verdict}" for verdict, count in self._counts.items()) + "\n")
        if not self._is_complete:
            return _EXIT_INCOMPLETE
        return _EXIT_INCOMPATIBLE if self._counts["incompatible"] else 0

    def _open_workflows(self) -> Iterator[dict[str, Any]]:
        path: str | None = _LIST
        while path:
            page = self._get(path)
            for warning in page.get("warnings", ()):
                self._report_gap(f"the list of workflows may be incomplete: {warning}")
            yield from page["tasks"]
            path = f"{_LIST}&cursor={quote(page['next'], safe='')}" if page.get("next") else None

    def _check(self, id: str, kind: str, state: str) -> str:
        """Reports any problem of one workflow, and returns the verdict."""
        if state == "cancelling":
            return "skipped"
        problem: str | None = "the app does not define this workflow"
        if isinstance(workflow := self._app._tasks.get(kind), Workflow):
            try:
                start = self._start_of(id)
            except RequestError as error:
                if error.status != 403:
                    raise
                reason = "" if self._counts["unreadable"] else f": {error}"
                self._report_gap(f"cannot read {id} {kind}{reason}")
                return "unreadable"
            if start is None:
                return "skipped"
            message = f"taskd-worker: the replay of {id} {kind} did not finish within one minute"
            try:
                with exit_after(_REPLAY_SECONDS, message, _EXIT_INCOMPLETE):
                    problem = _dry_run.problem_of(workflow, start)
            except Unavailable as error:
                self._report_gap(f"cannot replay {id} {kind}: {error}")
                return "unreadable"
        if problem is None:
            return "compatible"
        output.write(f"{id} {kind}: {' '.join(problem.split())}\n")
        return "incompatible"

    def _start_of(self, id: str) -> dict[str, Any] | None:
        """Returns the start of a decision, or None if there is no history that a worker will replay."""
        try:
            return self._get(f"/v1/runs/{id}/replay")
        except RequestError as error:
            # Only the text distinguishes the response of older releases from that for a purged workflow.
            if error.status == 404 and "path not found" in str(error):
                raise RequestError("check requires taskd 0.6 on all nodes", 404) from error
            if not _NOT_REPLAYED.search(str(error)):
                raise
            return None

    def _get(self, path: str) -> dict[str, Any]:
        return self._app._client.direct.request(Request("GET", path))

    def _report_gap(self, message: str) -> None:
        self._is_complete = False
        print(f"taskd-worker: {message}", file=sys.stderr)


def _describe_absence(prefix: str, other_prefixes: set[str]) -> str:
    text = f"found no open workflow with the kind prefix {prefix!r}"
    others = ", ".join(map(repr, sorted(other_prefixes)))
    return f"{text}; other open workflows have {others}" if others else text
