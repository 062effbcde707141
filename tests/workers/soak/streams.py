"""Streams and live logs, which are read while their tasks run."""

import contextlib
import functools
import http.client
import itertools
import random
import ssl
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from harness.output import LOG_LINE, MODULE, Violation, Written, follow_stream, has_gap, text_of
from harness.sdks import SDKS, Client

from .crew import READ_WITHIN_S, SDK_NAMES, Crew, Probes, submit
from .load import Report, Service, Task

# A task writes for up to 15 s, so that every fault meets several.
LINES_MAX = 300
PAUSE_MS = 50
# A reader that hops changes to the other SDK after at most this many bytes.
HOP_BYTES_MAX = 4_000
# The time after which the reader of a log tries the next node.
SILENCE_S = 10
# The permitted share of readers that miss a part of a successful attempt. That requires a coincidence, such
# as a lost attempt that succeeds late, or a reader that is cut off until the task is purged.
INCOMPLETE_SHARE_MAX = 0.05
# Fewer readers are too small a sample, because one fault affects up to eight.
READERS_MIN = 360


def check_stream(id: str, events: Sequence[Any], written: Written) -> Report:
    """Checks all text of one reader, and that it has received or been told of each byte of the result."""
    # These gaps stand for purged tasks, whose attempts are no longer known.
    known = [event for event in events if event["type"] != "gap" or event["attempt"]]
    successful = {
        (task, number): len(text_of(task, number, lines).encode()) for task, number, lines in written
    }
    try:
        sizes, _ = follow_stream(known)
        own = [event for event in known[:-1] if (event["task"], event["attempt"]) in successful]
        _, totals = follow_stream([*own, known[-1]])
    except Violation as error:
        return Report(violations=[f"WrongStream: task {id}: {error}"])
    is_purged = len(known) < len(events)
    report = Report({"stream readers": 1, "incomplete streams": is_purged or has_gap(totals)})
    for attempt, size in successful.items():
        found = sizes.get(attempt, 0)
        if found is not None and (found > size or (found < size and not is_purged)):
            report.violations.append(f"SilentGap: the stream of {attempt} has {found} of {size} bytes")
    return report


def check_log(id: str, log: str, written: Written) -> Report:
    """Checks the log of a task's first attempt, which can end early if that attempt was lost."""
    lines = LOG_LINE.findall(log)
    if "".join(lines) != text_of(id, 1, len(lines)):
        return Report(violations=[f"WrongLog: task {id} has missing, repeated or foreign lines"])
    [(_, attempt, count)] = written
    if attempt > 1:
        return Report()
    return Report({"log readers": 1, "incomplete logs": len(lines) != count})


def check_shares(counts: Mapping[str, int]) -> Report:
    """Checks that announced gaps are rare, because a reader that receives only gaps is also correct."""
    report = Report()
    for name in ("stream", "log"):
        readers = max(counts.get(f"{name} readers", 0), READERS_MIN)
        if counts.get(f"incomplete {name}s", 0) > INCOMPLETE_SHARE_MAX * readers:
            report.violations.append(
                f"Incomplete: more than {INCOMPLETE_SHARE_MAX:.0%} of the {name}s have gaps"
            )
    return report


def hop(clients: Sequence[Client], id: str, chance: random.Random) -> list[Any]:
    """Reads a stream in short parts, each with the next client."""
    events: list[Any] = []
    for client in itertools.cycle(clients):
        after = events[-1]["cursor"] if events else None
        events += client.stream(id, after, chance.randint(1, HOP_BYTES_MAX), READ_WITHIN_S)
        if events[-1]["type"] == "end":
            break
    return events


class Streams:
    """A crew, and three readers for each task: two of its stream, and one of its log."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, url: str, token: str, seed: int) -> None:
        self._crew, self._probes = Crew(stack, directory, url, token, MODULE), Probes(stack)
        self._nodes = [urlsplit(each).netloc for each in url.split(",")]
        self._headers, self._tls = {"Authorization": f"Bearer {token}"}, ssl.create_default_context()
        self._seed = seed
        self.services: Sequence[Service] = self._crew.services
        self.faults: Sequence[Callable[[], None]] = [self._crew.crash]
        self.actions: Sequence[tuple[float, Callable[[int], None]]] = [(4, self._start)]

    def _start(self, number: int) -> None:
        self._probes.start(f"stream {number}", functools.partial(self._probe, number))

    def _probe(self, number: int) -> Report:
        sdk, chance = SDKS[number % 2], random.Random(f"{self._seed} {number}")
        clients, key = chance.sample(self._crew.clients(sdk), len(SDKS)), f"stream-{number}"
        lines, is_workflow = chance.randint(LINES_MAX // 3, LINES_MAX), number % 5 == 4
        if is_workflow:
            id = submit(clients[0], "story", key, lines, "")
        else:
            failures = int(number % 5 == 3)
            id = submit(clients[0], "recite", key, lines, PAUSE_MS, "", failures, retries=10)
        with ThreadPoolExecutor() as pool:
            result = pool.submit(clients[0].result, id, READ_WITHIN_S)
            readers = [
                pool.submit(clients[1].stream, id, None, None, READ_WITHIN_S),
                pool.submit(hop, clients, id, chance),
            ]
            report = Report() if is_workflow else self._read_log(id, sdk, result, chance)
        for reader in readers:
            report += check_stream(id, reader.result(), result.result())
        if report.counts.get("incomplete streams"):
            gaps = [event for reader in readers for event in reader.result() if event["type"] == "gap"]
            sys.stderr.write(f"the readers of task {id} have received {gaps}\n")
        name = f"complete streams {'of steps ' * is_workflow}in {SDK_NAMES[sdk]}"
        return report + Report({name: not report.counts.get("incomplete streams")})

    def _read_log(self, id: str, sdk: str, result: Future[Written], chance: random.Random) -> Report:
        """Follows the log of the first attempt, and resumes it at another node after each interruption."""
        log, is_live, deadline = b"", False, time.monotonic() + READ_WITHIN_S
        while time.monotonic() < deadline:
            was_finished = result.done()
            connection = http.client.HTTPSConnection(
                chance.choice(self._nodes), timeout=SILENCE_S, context=self._tls
            )
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                path = f"/v1/tasks/{id}/output?attempt=1&follow=1&offset={len(log)}"
                connection.request("GET", path, headers=self._headers)
                response = connection.getresponse()
                # Another offset announces a gap.
                if response.status == 200 and response.headers["Taskd-Offset"] != str(len(log)):
                    break
                while response.status == 200 and (data := response.read1()):
                    log += data
                    is_live |= not result.done()
                if was_finished and response.status in (200, 404):
                    break
            time.sleep(0.5)
        report = check_log(id, log.decode(errors="replace"), result.result())
        return report + Report({f"live logs in {SDK_NAMES[sdk]}": is_live})

    def release(self) -> None:
        pass

    def check(self, _: Mapping[str, Task]) -> Report:
        report = self._probes.report()
        return report + check_shares(report.counts)
