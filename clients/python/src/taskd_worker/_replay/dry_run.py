"""Replays a workflow without effects, to find out whether the code can continue it."""

from __future__ import annotations

import io
from collections.abc import Callable, Mapping, Sequence
from contextlib import redirect_stdout
from traceback import walk_tb
from typing import Any, Literal, NoReturn

from .. import _execution
from .._context import Context, current
from .._downloads import Downloads, Unavailable
from .._encoding import payload as _payload
from .._handle import FINAL_STATES
from .._handler import Declined
from .._submit import Call
from .._workflow import Workflow
from . import log as _replay_log
from .async_replay import AsyncReplay
from .frames import is_workflow_code, place
from .history import History
from .replay import Replay


def problem_of(workflow: Workflow, start: Mapping[str, Any]) -> str | None:
    """Returns the reason why a decision would be declined, would fail, or would violate strict replay.

    Raises `Unavailable` if a large value cannot be downloaded at the moment.
    """
    context = Context(start, lambda *_: None)
    defaults = workflow._app._defaults._replace(strict_replay=True, log_once=False)
    token = current.set(context)
    with redirect_stdout(io.TextIOWrapper(io.BytesIO(), "utf-8")), _replay_log.once(lambda: True):
        try:
            _execution.require_versions(workflow._app, context)
            downloads = Downloads(workflow._app._client, context, None)
            downloads.prepare(reads_inputs=True)
            history = History(start["workflow"])
            workflow._require_version(history.version or _payload.version(context))
            payload = _payload.read(context)
            if all(task["state"] in FINAL_STATES for task in start.get("inputs", ())):
                kind = _AsyncDryRun if workflow._is_coroutine else _DryRun
                replay = kind(workflow.kind, history, workflow._version, defaults, may_defer=False)
                workflow._attach(replay, (payload.with_inputs(context), payload.kwargs))
                replay.download_with(downloads)
                try:
                    replay.decide()
                finally:
                    replay.discard()
            else:
                workflow._signature.check(payload.args, payload.kwargs, bool(payload.passing))
        except (Unavailable, KeyboardInterrupt):
            raise
        except Declined as error:
            return str(error)
        except BaseException as error:  # noqa: BLE001 - any of them would suspend the workflow
            return _describe(error)
        finally:
            current.reset(token)
    return None


class _DryRun(Replay):
    def payload_of(self, call: Call) -> str:
        return call.payload(None, hooks=False)

    def outside(self, function: Callable[[], object]) -> NoReturn:
        # The replay has reached all recorded steps, and its further path depends on the new value.
        self._wait("all", ())

    def _set_wait(self, mode: Literal["all", "any"], names: Sequence[str]) -> None:
        # A worker would report the violation only after the wait.
        self.audit.note_effect("waits", place)
        super()._set_wait(mode, names)


class _AsyncDryRun(_DryRun, AsyncReplay):
    pass


def _describe(error: BaseException) -> str:
    text = "{type}: {message}".format_map(_execution.describe_error(error))
    for frame, line in reversed(list(walk_tb(error.__traceback__))):
        if is_workflow_code(frame):
            return f"{text} ({frame.f_code.co_filename}:{line})"
    return text
