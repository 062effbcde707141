"""Runs Python functions as durable tasks on a taskd cluster."""

from ._app import App
from ._async_flow import AsyncFlow, AsyncPending
from ._context import Context, Input, NominalTime, Origin, RunStep, context
from ._errors import (
    Fail,
    Interrupted,
    LimitExceeded,
    MessageTimeout,
    RequestError,
    ResultExpired,
    Retry,
    SignalTimeout,
    Snooze,
    TaskdError,
    TaskFailed,
)
from ._flow import Flow, Pending
from ._graph import Group, Step, chain, group
from ._handle import Handle, Status
from ._handler import Failure
from ._job import Job
from ._outbox import Outbox
from ._stream import StreamEvent
from ._task import Task
from ._testing import Testing

__version__ = "0.7.0"

__all__ = [
    "App",
    "AsyncFlow",
    "AsyncPending",
    "Context",
    "Fail",
    "Failure",
    "Flow",
    "Group",
    "Handle",
    "Input",
    "Interrupted",
    "Job",
    "LimitExceeded",
    "MessageTimeout",
    "NominalTime",
    "Origin",
    "Outbox",
    "Pending",
    "RequestError",
    "ResultExpired",
    "Retry",
    "RunStep",
    "SignalTimeout",
    "Snooze",
    "Status",
    "Step",
    "StreamEvent",
    "Task",
    "TaskFailed",
    "TaskdError",
    "Testing",
    "chain",
    "context",
    "group",
]
