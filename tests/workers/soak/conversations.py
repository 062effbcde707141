"""Workflows with messages, restarts and children, on workers of both SDKs, which are killed."""

import contextlib
import functools
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from harness.marks import Mark, read_marks
from harness.processes import Process
from harness.sdks import SDKS, Client, Project

from .load import Report, Service, Task
from .workflows import persistently

APP = "conversations"
# An inbox receives this many batches, and restarts after every third message.
BATCHES = 5
BATCH_MESSAGES = 4
# The steps of a parent with each child. `shipment` fails, and `holding` runs until it is released.
STEPS = {
    "timed": ["before", "begun", "slept"],
    "shipment": ["before", "pack", "label"],
    "holding": ["before", "begin", "hold"],
}


def child_of(number: int) -> str:
    return [*STEPS][number % len(STEPS)]


def check_messages(sent: Mapping[str, Sequence[str]], tasks: Mapping[str, Task]) -> Report:
    """Checks that each inbox has returned exactly its acknowledged messages."""
    report = Report({"messages": 0}, pending=[f"inbox {id}" for id in sent if id not in tasks])
    for id in sent.keys() & tasks.keys():
        if (tasks[id].state, tasks[id].result) != ("succeeded", sent[id]):
            report.violations.append(f"Messages: inbox {id} was sent {sent[id]}, but is {tasks[id]}")
        report.counts["messages"] += len(sent[id])
    return report


def has_outcome(child: str, result: object, seen: object) -> bool:
    """Returns true if `result` is the outcome of the child whose first step has recorded `seen`."""
    if child == "timed":
        return isinstance(result, list) and len(result) == 2 and seen == result[0] < result[1]
    return result == ("held" if child == "holding" else "failed")


def check_children(
    ids: Mapping[int, str], tasks: Mapping[str, Task], marks: Mapping[str, list[Mark]]
) -> Report:
    """Checks that each parent has run one child, and has returned its outcome."""
    report = Report(pending=[f"parent {number} ({id})" for number, id in ids.items() if id not in tasks])
    for number, id in ids.items():
        if id not in tasks:
            continue
        child, parent = child_of(number), tasks[id]
        # A step can have several attempts, but only one task.
        steps = [*{mark.call.partition(".")[0]: mark for mark in marks.get(str(number), ())}.values()]
        if [step.name for step in steps] != STEPS[child]:
            report.violations.append(f"ChildSteps: parent {number} ({id}) has the steps {steps}")
        elif parent.state != "succeeded" or not has_outcome(child, parent.result, steps[1].seen):
            report.violations.append(f"ChildResult: parent {number} ({id}) of {child} is {parent}")
    report.counts["children"] = len(ids) - len(report.pending)
    return report


class Conversations:
    """A worker and a client of each SDK."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str) -> None:
        self._project = project = Project(stack, directory)
        self._clients = [Client(project.client(sdk, url, token), APP, APP) for sdk in SDKS]
        self._sent: dict[str, list[str]] = {}
        self._inbox = ""
        self._parents: dict[int, str] = {}

        def start(sdk: str) -> Process:
            return project.worker(sdk, APP, url, "--processes", "1", token=token, module=APP).process

        self.services: Sequence[Service] = [Service(functools.partial(start, sdk)) for sdk in SDKS]
        self.faults: Sequence[Callable[[], None]] = [service.crash for service in self.services]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [
            (3, self._send_batch),
            (4, self._submit_parent),
        ]

    def _submit(self, workflow: str, number: int, *args: object) -> str:
        client, key = self._clients[number % 2], f"{workflow}-{number}"
        ids: list[str] = []
        persistently(lambda: ids.append(client.submit(workflow, str(number), *args, key=key)))
        return ids[0]

    def _send(self, sender: int, message: str | None) -> None:
        persistently(lambda: self._clients[sender % 2].send(self._inbox, "inbox", message, str(message)))

    def _send_batch(self, call: int) -> None:
        if call % BATCHES == 0:
            self._close_inbox()
            self._inbox = self._submit("inbox", call, [])
        sent = self._sent.setdefault(self._inbox, [])
        for number in range(BATCH_MESSAGES):
            self._send(number, message := f"{call}.{number}")
            sent.append(message)
        # The key must suppress this copy, even after a restart or a leader change.
        self._send(call, sent[0])

    def _close_inbox(self) -> None:
        if self._inbox:
            self._send(0, None)

    def _submit_parent(self, number: int) -> None:
        self._release_child(number - len(STEPS))
        self._parents[number] = self._submit("parent", number, child_of(number), True)

    def _release_child(self, number: int) -> None:
        if child_of(number) == "holding":
            (self._project.directory / f"release-{number}").touch()

    def release(self) -> None:
        self._close_inbox()
        for number in self._parents:
            self._release_child(number)

    def check(self, tasks: Mapping[str, Task]) -> Report:
        messages = check_messages(dict(self._sent), tasks)
        children = check_children(dict(self._parents), tasks, read_marks(self._project.directory))
        return messages + children
