"""A cluster for `apps/output.py` and its counterparts, and the checker of what their readers receive."""

import contextlib
import functools
import itertools
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .cluster import Cluster, Node, Settings
from .processes import poll
from .sdks import RUST, SDKS, Client, Project, Worker

MODULE = "output"
APP = "output"
LOG_LINE = re.compile(r"log ([0-9a-f]{32}\.\d+ \d+ ä€😀\n)")

# A task's ID, and the number of one of its attempts.
Attempt = tuple[str, int]
# The result of a task in `apps/output.py`: the task, the attempt and the number of lines of each stream.
Written = Sequence[Sequence[Any]]


@functools.lru_cache(maxsize=64)
def text_of(task: str, attempt: int, lines: int) -> str:
    """Returns the first lines of an attempt's stream. No two lines of any attempts are equal."""
    return "".join(f"{task}.{attempt} {number} ä€😀\n" for number in range(lines))


@functools.lru_cache(maxsize=64)
def _bytes_of(attempt: Attempt, size_bits: int) -> bytes:
    # Each line has more than 32 bytes.
    return text_of(*attempt, 2**size_bits // 32 + 1).encode()


def log_of(node: Node, task: str) -> str | None:
    """Returns the log of the latest attempt, if there is one."""
    with node.open(f"/v1/tasks/{task}/output") as response:
        body = response.read().decode()
    if response.status not in (200, 404):
        raise RuntimeError(f"reading the log of {task} returned {response.status}: {body}")
    return body if response.status == 200 else None


def logged_lines(node: Node, task: str) -> str:
    """Returns the lines that `recite` has logged, without their prefixes, and so in the form of `text_of`."""
    return "".join(LOG_LINE.findall(log_of(node, task) or ""))


class Violation(AssertionError):
    """A reader has received something other than what was written."""


def _require(condition: bool, message: str) -> None:
    if not condition:
        raise Violation(message)


@dataclass
class _Position:
    offset: int = 0
    # True after a gap of unknown size, which nothing of the attempt may follow.
    is_lost: bool = False


def follow_stream(events: Sequence[Any]) -> tuple[dict[Attempt, int | None], Counter[str]]:
    """Compares all events of one reader with the written bytes.

    Returns the size of each attempt's text and gaps, with None if it is unknown, and the reader's totals.
    """
    _require(events[-1]["type"] == "end", f"the last event is {events[-1]}")
    totals: Counter[str] = Counter(readers=1)
    positions: dict[Attempt, _Position] = {}
    latest: dict[str, int] = {}
    for event in events[:-1]:
        task, number = attempt = event["task"], event["attempt"]
        if event["type"] == "attempt":
            _require(number > latest.get(task, 0), f"{attempt} is repeated or out of order")
            latest[task] = number
            positions[attempt] = _Position()
            continue
        _require(event["type"] in ("text", "gap"), f"{event} precedes the last event")
        _require(latest.get(task) == number, f"{attempt} is not the task's current attempt")
        position = positions[attempt]
        _require(not position.is_lost, f"{attempt} continues after a gap of unknown size")
        if event["type"] == "text":
            received = event["text"].encode()
            end = position.offset + len(received)
            expected = _bytes_of(attempt, end.bit_length())[position.offset : end]
            _require(received == expected, f"{attempt} has {received[:200]!r} at offset {position.offset}")
            position.offset = end
            totals["bytes"] += len(received)
        elif event["missing_bytes"] is None:
            position.is_lost = True
            totals["gaps of unknown size"] += 1
        else:
            position.offset += event["missing_bytes"]
            totals.update({"gaps of known size": 1, "missing bytes": event["missing_bytes"]})
    return {attempt: None if at.is_lost else at.offset for attempt, at in positions.items()}, totals


def check_stream(events: Sequence[Any], sizes: Mapping[Attempt, int | None]) -> Counter[str]:
    """Checks the text of one reader and its size, and returns the reader's totals.

    `sizes` has each attempt that may have written, with None if it was lost.
    """
    received, totals = follow_stream(events)
    _require(received.keys() <= sizes.keys(), f"unknown attempts: {received.keys() - sizes.keys()}")
    for attempt, size in sizes.items():
        found = received.get(attempt, 0)
        _require(found == size, f"the text and the gaps of {attempt} have the size {found} instead of {size}")
    return totals


def has_gap(totals: Counter[str]) -> bool:
    return bool(totals["gaps of known size"] or totals["gaps of unknown size"])


def sizes_of(node: Node, written: Written) -> dict[Attempt, int | None]:
    """Returns the size of each attempt's stream: from the result if it succeeded, or else from its record."""
    sizes: dict[Attempt, int | None] = {}
    for task, number, lines in written:
        for attempt in node.get(f"/v1/tasks/{task}")["attempts"]:
            if output := attempt.get("output"):
                sizes[task, attempt["number"]] = output["stream_bytes"]
            else:
                sizes[task, attempt["number"]] = None if "lost" in attempt["end"] else 0
        sizes[task, number] = len(text_of(task, number, lines).encode())
    return sizes


class Site:
    """Three nodes with an archive, and a client of each SDK for each node. Each runtime has its own app."""

    def __init__(
        self,
        stack: contextlib.ExitStack,
        taskd: Path,
        directory: Path,
        settings: Settings,
        rust_worker: Path | None = None,
    ) -> None:
        (directory / "archive").mkdir()
        settings = {"archive.url": str(directory / "archive"), **settings}
        self.cluster = Cluster(stack, taskd, directory, APP, settings, [RUST])
        self.project = Project(stack, directory, rust_worker=rust_worker)
        self._processes = {
            (sdk, first): self.project.client(sdk, self.urls(first), self.cluster.submit_token)
            for sdk in SDKS
            for first in range(len(self.cluster.nodes))
        }
        self._numbers = itertools.count()

    def urls(self, first: int) -> str:
        nodes = self.cluster.nodes
        return ",".join(node.url for node in nodes[first:] + nodes[:first])

    def clients(self, runtime: str) -> list[Client]:
        """Returns all clients for a runtime's tasks. Adjacent ones use different nodes."""
        return [Client(process, app_of(runtime), MODULE) for process in self._processes.values()]

    def client(self, runtime: str, sdk: str, node: int = 0) -> Client:
        return Client(self._processes[sdk, node], app_of(runtime), MODULE)

    def worker(self, runtime: str, *flags: str, is_logged: bool = True) -> Worker:
        """Starts a worker. Successive ones prefer different nodes."""
        first = next(self._numbers) % len(self.cluster.nodes)
        url = self.cluster.nodes[first].address if runtime == RUST else self.urls(first)
        token = "" if runtime == RUST else self.cluster.workflow_token
        flags = (*pool_flags(runtime), *flags)
        return self.project.worker(
            runtime, app_of(runtime), url, *flags, token=token, module=MODULE, is_logged=is_logged
        )

    def hand_over(self) -> None:
        node = self.cluster.leader()

        def has_moved() -> bool:
            # A node that has just started may not be a candidate yet.
            node.cli("cluster", "handover", check=False)
            return self.cluster.leader() is not node

        poll("the handover", has_moved)

    def new_gate(self) -> Path:
        """Returns a file that does not exist yet."""
        return self.project.directory / f"gate-{next(self._numbers)}"

    def check(self, events: Sequence[Any], written: Written) -> Counter[str]:
        return check_stream(events, sizes_of(self.cluster.leader(), written))


def app_of(runtime: str) -> str:
    return RUST if runtime == RUST else f"{APP}.{runtime}"


def pool_flags(runtime: str) -> tuple[str, ...]:
    """Selects threads for the runtime `python`. With an edition, the default is the process pool."""
    return ("--pool", "thread") if runtime == "python" else ()
