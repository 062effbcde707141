"""Each SDK runs a document pipeline on three nodes and SeaweedFS, with one fault in each batch of pages.

A page is scanned to an image, which is a large value, and the image is recognized as a text. The texts are
small, but together exceed a history. Each output depends on the digest of its input. No step has retries.
"""

import contextlib
import functools
import random
import signal
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from conftest import provided
from harness.cluster import QUICK_FAILOVER, Node
from harness.processes import poll
from harness.s3 import SeaweedFS
from harness.sdks import SDKS
from harness.values import EDITIONS, LARGE_KB, digest, open_sites, render, seen

PAGE_KB = 10
TEXT_KB = 15
# The duration of a step, so that a batch outlasts the delay before its fault.
STEP_MS = 200
# Longer than a lease, which the workers must renew meanwhile.
OUTAGE_S = 15
BATCH_DEADLINE_S = 300

Call = tuple[str, object]


def expectations(pages: list[str]) -> tuple[dict[str, str], str]:
    """Returns the digest of each step's argument, and that of the pipeline's result."""
    arguments, texts = {"file": digest("".join(pages))}, []
    for number, page in enumerate(pages):
        image = render(digest(page), LARGE_KB)
        arguments |= {f"scan-{number}": digest(page), f"recognize-{number}": digest(image)}
        texts.append(render(digest(image), TEXT_KB))
    return arguments, digest("".join(texts))


def violations(arguments: dict[str, str], calls: list[Call]) -> Iterator[str]:
    yield from (f"{name} received another text" for name, found in calls if arguments.get(name) != found)
    yield from (f"{name} never ran" for name in sorted(arguments.keys() - dict(calls).keys()))


class Run:
    """The storage, the cluster, and one worker for each SDK."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path, taskd: Path) -> None:
        self.storage = SeaweedFS(provided("TASKD_SEAWEEDFS"), directory)
        stack.callback(self.storage.close)
        self.storage.wait_until_ready()
        self.sites = open_sites(stack, taskd, directory, SDKS, {**QUICK_FAILOVER, **self.storage.settings})
        self.cluster = self.sites["python"].cluster
        self.workers = {sdk: site.worker(edition=EDITIONS[sdk]) for sdk, site in self.sites.items()}

    def stop_workers(self, number: signal.Signals) -> None:
        for worker in self.workers.values():
            worker.process.signal(number)
        for sdk, site in self.sites.items():
            self.workers[sdk].process.wait()
            self.workers[sdk] = site.worker(edition=EDITIONS[sdk])

    def stop_node(self, node: Node, number: signal.Signals) -> None:
        node.stop(number)
        self.cluster.leader()
        node.start()
        node.wait_until_ready()

    def kill_storage(self, meanwhile: Callable[[], None] = lambda: None) -> None:
        self.storage.process.close()
        meanwhile()
        self.run_small_tasks()
        self.storage.start()
        self.storage.wait_until_ready()

    def freeze_storage(self) -> None:
        self.storage.process.signal(signal.SIGSTOP)
        self.run_small_tasks()
        self.storage.process.signal(signal.SIGCONT)

    def run_small_tasks(self) -> None:
        """Verifies that small tasks finish throughout an outage."""
        end = time.monotonic() + OUTAGE_S
        while time.monotonic() < end:
            for site in self.sites.values():
                assert site.client.run("digest", "small") == digest("small")
            time.sleep(0.5)

    def faults(self) -> list[tuple[str, Callable[[], None]]]:
        def stop_leader(number: signal.Signals = signal.SIGKILL) -> None:
            self.stop_node(self.cluster.leader(), number)

        return [
            ("the workers are killed", lambda: self.stop_workers(signal.SIGKILL)),
            ("the workers are restarted", lambda: self.stop_workers(signal.SIGTERM)),
            ("a follower is killed", lambda: self.stop_node(self.cluster.followers()[0], signal.SIGKILL)),
            ("the leader is killed", stop_leader),
            ("the leader is restarted", lambda: stop_leader(signal.SIGTERM)),
            ("the storage is killed", self.kill_storage),
            ("the storage is frozen", self.freeze_storage),
            ("the storage and the leader are killed", lambda: self.kill_storage(stop_leader)),
        ]

    def have_called(self, name: str, tasks: dict[str, str]) -> bool:
        """Returns true if each pipeline has called a step. `tasks` has the ID of each SDK's pipeline."""
        for task in tasks.values():
            view = self.cluster.leader().get(f"/v1/tasks/{task}")
            assert not view.get("finished_ms") or view["state"] == "succeeded", view.get("error")
        return all(name in site.marks(sdk) for sdk, site in self.sites.items())


def test_checker_detects_wrong_and_missing_calls() -> None:
    arguments, _ = expectations(["page"])
    calls: list[Call] = list(arguments.items())
    assert list(violations(arguments, calls + calls)) == []
    assert list(violations(arguments, [("scan-0", None), *calls])) == ["scan-0 received another text"]
    assert list(violations(arguments, calls[:-1])) == ["recognize-0 never ran"]


@pytest.mark.long
def test_pipeline_survives_faults(
    request: pytest.FixtureRequest,
    stack: contextlib.ExitStack,
    tmp_path: Path,
    taskd: Path,
    npm_package: Path,
    seed: int,
) -> None:
    start, chance = time.monotonic(), random.Random(seed)
    run = Run(stack, tmp_path, taskd)
    faults = run.faults()
    chance.shuffle(faults)
    batch = request.config.getoption("--pages") // len(faults)
    pages = {
        sdk: [render(f"{sdk} {number}", PAGE_KB) for number in range(batch * len(faults))] for sdk in SDKS
    }
    plan = {"batch": batch, "scan": LARGE_KB, "recognize": TEXT_KB, "ms": STEP_MS}
    tasks = {sdk: site.client.submit("pipeline", sdk, pages[sdk], plan) for sdk, site in run.sites.items()}

    def wait_for_call(name: str) -> None:
        poll(f"the step {name}", functools.partial(run.have_called, name, tasks), BATCH_DEADLINE_S)

    for index, (name, inject) in enumerate(faults):
        first, last = index * batch, (index + 1) * batch - 1
        for sdk, site in run.sites.items():
            site.client.signal(tasks[sdk], f"batch-{first}")
        # The fault hits the uploads of the scans, or the decision and the downloads that follow them.
        wait_for_call(f"scan-{chance.choice([first, (first + last) // 2, last])}")
        time.sleep(chance.uniform(0, STEP_MS / 1000))
        print(f"{time.monotonic() - start:6.1f} s: {name}")
        inject()
        wait_for_call(f"recognize-{last}")

    for sdk, site in run.sites.items():
        arguments, result = expectations(pages[sdk])
        assert digest(site.client.result(tasks[sdk], BATCH_DEADLINE_S)) == result
        calls = seen(site, sdk)
        assert list(violations(arguments, calls)) == []
        print(
            f"{sdk}: {len(pages[sdk])} pages, {len(calls)} calls, {len(calls) - len(arguments)} repetitions"
        )
    leader = run.cluster.leader()
    assert leader.get("/v1/status")["leader"]["epoch"] > 3
    # This fails if a retained task lacks a value.
    print(leader.cli("archive", "check"))
