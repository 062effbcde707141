import contextlib
import http.client
import re

from taskd_worker import App, Handle

from . import PORT, TIMEOUT_S, VARIANT

app = App("bench", url=f"http://127.0.0.1:{PORT}")
_node = http.client.HTTPConnection("127.0.0.1", PORT, TIMEOUT_S)

# The node's metrics before the backlog, because it may have run tasks earlier.
_initial = ""


@app.task
def increment(number: int) -> int:
    return number + 1


@app.task
async def aincrement(number: int) -> int:
    return number + 1


_task = aincrement if VARIANT == "async" else increment
send = _task.asubmit if VARIANT == "async" else _task.submit


async def submit(number: int) -> Handle[int]:
    return _task.submit(number)


def submit_many(count: int) -> list[Handle[int]]:
    global _initial
    _initial = _metrics()
    return _task.submit_many((number,) for number in range(count))


async def result(handle: Handle[int]) -> int:
    return handle.result(timeout=TIMEOUT_S)


def stored() -> int:
    return _increase(_metrics(), "taskd_tasks_ended_total", "succeeded")


def check_steady_state() -> None:
    """Requires that the tasks have displaced about as many others, and were archived without gaps."""
    metrics = _metrics()
    finished = _increase(metrics, "taskd_tasks_ended_total", "succeeded")
    purged = finished - _increase(metrics, "taskd_tasks", "succeeded")
    archived = _increase(metrics, "taskd_archive_tasks_total")
    skipped = _sum(metrics, "taskd_archive_gap_tasks")
    if purged < 0.8 * finished or not archived or skipped:
        raise RuntimeError(f"no steady state: {finished=}, {purged=}, {archived=}, {skipped=}")


def _increase(metrics: str, name: str, state: str | None = None) -> int:
    return _sum(metrics, name, state) - _sum(_initial, name, state)


def _metrics() -> str:
    # The node closes a connection that was idle during a long series of submissions.
    with contextlib.suppress(ConnectionError):
        _node.request("GET", "/metrics")
        return _node.getresponse().read().decode()
    _node.close()
    _node.request("GET", "/metrics")
    return _node.getresponse().read().decode()


def _sum(metrics: str, name: str, state: str | None = None) -> int:
    labels = rf'\{{.*state="{state}".*\}}' if state else ""
    return round(sum(map(float, re.findall(rf"\n{name}{labels} (\S+)", metrics))))
