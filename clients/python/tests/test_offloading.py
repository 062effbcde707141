"""An attempt is held by exactly the unfinished work that it has handed to other threads."""

import asyncio
import os
import pickle
import queue
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from multiprocessing.pool import ThreadPool
from multiprocessing.process import BaseProcess
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import anyio.to_thread
import pytest
from asgiref.sync import sync_to_async
from processes import until
from taskd_worker._worker import offloading
from taskd_worker._worker.children import Children
from taskd_worker._worker.work import Hold, Work, owner


@pytest.fixture(autouse=True)
def tracking(monkeypatch: pytest.MonkeyPatch) -> None:
    for target, name in [
        (threading.Thread, "start"),
        (ThreadPoolExecutor, "submit"),
        (Future, "__init__"),
        (Future, "add_done_callback"),
        (queue.Queue, "get"),
        (queue.Queue, "put"),
        (subprocess.Popen, "__init__"),
        (BaseProcess, "start"),
        *[(kind, "_get") for kind in (queue.Queue, queue.LifoQueue, queue.PriorityQueue)],
        *[(os, name) for name in ("system", "fork", "forkpty", "posix_spawn", "posix_spawnp")],
    ]:
        monkeypatch.setattr(target, name, getattr(target, name))
    offloading.install()


def locked_work() -> Work:
    return Work(SimpleNamespace(id="a", attempt=1, _start={"locked": True}), Mock(Children), ())


def call_back(executor: ThreadPoolExecutor, callback: Callable[..., None]) -> None:
    added = threading.Event()
    executor.submit(added.wait, 60).add_done_callback(callback)
    added.set()


class Custom:
    def __init__(self) -> None:
        self.jobs: queue.Queue[Any] = queue.Queue()

    def serve(self) -> None:
        for future, job in iter(self.jobs.get, None):
            future.set_result(job())

    def submit(self, job: Callable[[], None]) -> None:
        self.jobs.put((Future(), job))


@pytest.fixture
def pools() -> Iterator[Any]:
    with ExitStack() as stack:
        custom = Custom()
        threading.Thread(target=custom.serve).start()
        stack.callback(custom.jobs.put, None)
        custom.submit(int)
        until(custom.jobs.empty, "the consumer")
        futures, threads = stack.enter_context(ThreadPoolExecutor(2)), stack.enter_context(ThreadPool(1))
        yield SimpleNamespace(futures=futures, threads=threads, custom=custom)


WAYS = {
    "asyncio": (Hold.IF_LOCKED, lambda _, job: asyncio.to_thread(job)),
    "anyio": (Hold.IF_LOCKED, lambda _, job: anyio.to_thread.run_sync(job)),
    "asgiref": (Hold.IF_LOCKED, lambda _, job: sync_to_async(job)()),
    "futures": (Hold.IF_LOCKED, lambda pools, job: pools.futures.submit(job)),
    "nested": (Hold.IF_LOCKED, lambda pools, job: pools.futures.submit(pools.futures.submit, job).result()),
    "callback": (Hold.BOUNDED, lambda pools, job: call_back(pools.futures, job)),
    "custom": (Hold.IF_LOCKED, lambda pools, job: pools.custom.submit(job)),
    "queue": (Hold.IF_LOCKED, lambda pools, job: pools.custom.jobs.put_nowait((Mock(), job))),
    "apply": (Hold.IF_LOCKED, lambda pools, job: pools.threads.apply_async(job)),
    "map": (Hold.IF_LOCKED, lambda pools, job: pools.threads.map_async(job, [1])),
    "imap": (Hold.IF_LOCKED, lambda pools, job: pools.threads.imap(job, [1])),
    "thread": (Hold.BOUNDED, lambda _, job: threading.Thread(target=job).start()),
    "daemon": (Hold.IF_FAILED, lambda _, job: threading.Thread(target=job, daemon=True).start()),
}


@pytest.mark.parametrize("way", WAYS)
def test_work_holds_its_attempt_until_it_has_finished(pools: Any, way: str) -> None:
    expected, offload = WAYS[way]

    async def attempt() -> None:
        started, finish = threading.Event(), threading.Event()
        work = locked_work()

        def job(*_: object) -> None:
            started.set()
            finish.wait(60)

        async def handler() -> None:
            owner.set(work)
            if asyncio.iscoroutine(result := offload(pools, job)):
                await result

        task = asyncio.create_task(handler())
        assert await asyncio.to_thread(started.wait, 60)
        task.cancel()
        await asyncio.wait([task], timeout=0.1)
        held = work.hold()
        finish.set()
        assert held is expected
        await asyncio.to_thread(until, lambda: not work.hold(), "the end of the work")

    async def twice() -> None:
        # The second attempt reuses the threads of the first.
        await attempt()
        await attempt()

    asyncio.run(twice())


def test_a_consumer_that_polls_holds_only_until_it_has_processed_the_item() -> None:
    work, stop = locked_work(), threading.Event()
    jobs: queue.Queue[threading.Event] = queue.Queue()
    first, second, third = (threading.Event() for _ in range(3))

    def poll() -> None:
        while not stop.wait(0.02):
            with suppress(queue.Empty):
                jobs.get_nowait().wait(60)

    threading.Thread(target=poll).start()
    try:
        first.set()
        jobs.put(first)
        until(jobs.empty, "the consumer")
        offloading._run_for(work, lambda: jobs.put(second))
        jobs.put(third)
        assert work.hold() is Hold.IF_LOCKED
        second.set()
        until(lambda: not work.hold(), "the end of the item", 30)
    finally:
        third.set()
        stop.set()


def test_a_wrapped_function_can_be_sent_to_a_process_pool() -> None:
    assert pickle.loads(pickle.dumps(os.system)) is os.system
