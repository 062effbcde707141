"""The supervisor's cache of workflow histories. tests/workers measures it against a node."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

import pytest
from processes import WORKER, Worker, environment, until
from taskd_worker._replay.history import missing
from taskd_worker._worker import histories
from taskd_worker._worker.histories import CachedHistory, Histories


def finished(name: str, size: int = 1) -> dict[str, Any]:
    return {"name": name, "state": "succeeded", "result": "1" * size}


def store(cache: Histories, run: str, size: int = 1) -> bool:
    state = {"run": run, "cursor": "1", "steps": [finished("a", size)]}
    return cache.retain(CachedHistory(state))


def has(cache: Histories, run: str, base: str = "1") -> bool:
    return cache.take({"run": run, "base": base}) is not None


def test_changes_are_merged_in_the_order_of_the_outcomes() -> None:
    cache = Histories(histories.DEFAULT_BYTES)
    steps = [finished("a"), {"name": "b"}, {"name": "c"}, {"name": "d"}]
    base = {
        "run": "r",
        "cursor": "1",
        "values": {"x": "1"},
        "cleanups": ["u"],
        "steps": steps,
        "forced": True,
    }
    assert cache.retain(CachedHistory(base))
    changed = [finished("d"), finished("e"), finished("b"), {"name": "f"}]
    changes = {
        "run": "r",
        "cursor": "2",
        "base": "1",
        "values": {"y": "2"},
        "cleanups": ["v"],
        "steps": changed,
    }
    assert cache.take(changes).whole() == {
        "run": "r",
        "cursor": "2",
        "revisited": True,
        "values": {"x": "1", "y": "2"},
        "cleanups": ["u", "v"],
        "steps": [*map(finished, "adeb"), {"name": "c"}, {"name": "f"}],
    }


def test_another_base_requests_the_whole_history() -> None:
    cache = Histories(histories.DEFAULT_BYTES)
    store(cache, "r")
    assert not has(cache, "r", base="2")
    assert missing({"seen": 0}) == {"history_missing": True, "seen": 0}
    assert missing({}) == {"history_missing": True}


def test_the_oldest_history_is_evicted() -> None:
    cache = Histories(250_000)
    assert all(store(cache, run, 100_000) for run in "abac")
    assert not store(cache, "oversized", 250_000)
    assert [has(cache, run) for run in ["a", "b", "c", "oversized"]] == [True, False, True, False]


def test_the_number_of_histories_is_bounded() -> None:
    cache = Histories(2**40)
    for number in range(10_001):
        store(cache, str(number))
    assert (has(cache, "0"), has(cache, "1")) == (False, True)


def test_zero_disables_the_cache() -> None:
    assert not store(Histories(0), "r")


def test_an_invalid_size_is_rejected(tmp_path: Path) -> None:
    env = environment(TASKD_WORKFLOW_CACHE_BYTES="-1", TASKD_URL=f"unix:{tmp_path}/absent.sock")
    process = subprocess.run(
        [*WORKER, "run", "shop:app"], env=env, capture_output=True, text=True, timeout=60, check=False
    )
    assert (process.returncode, "invalid TASKD_WORKFLOW_CACHE_BYTES" in process.stderr) == (2, True)


APP = """
import os
from taskd_worker import App

app = App("cached", edition="0.5")
act = app.task(name="act")(lambda: None)

@app.workflow
def collect(flow):
    flow.publish("process", os.getpid())
    return [flow.run(name, act.step()) for name in "abcd"]
"""


class Leader(BaseHTTPRequestHandler):
    """Assigns the decisions in `states` one at a time."""

    states: ClassVar[list[dict[str, Any]]] = []
    decisions: ClassVar[dict[int, dict[str, Any]]] = {}

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.decisions.update((end["attempt"]["number"], end["decision"]) for end in request["ends"])
        starts = []
        if request["slots"] and (number := len(self.decisions)) < len(self.states):
            start = {"kind": "cached.collect", "payload": "", "token": "", "retries_left": 0}
            state = {"run": "r", "level": 5, **self.states[number]}
            starts.append({**start, "attempt": {"task": "a" * 32, "number": number}, "workflow": state})
        acknowledged = [end["attempt"] for end in request["ends"]]
        body = json.dumps({"lease_ms": 30_000, "starts": starts, "acknowledged": acknowledged}).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.mark.parametrize("pool", ["thread", "process"])
def test_all_processes_of_a_worker_share_the_cache(tmp_path: Path, pool: str) -> None:
    a, b, c, d = ({**finished(name, size), "kind": "cached.act"} for size, name in enumerate("abcd", 1))
    Leader.decisions = {}
    Leader.states = [
        {"cursor": "1", "base": "unknown", "steps": [a], "seen": 0},
        {"cursor": "1", "steps": [a]},
        {"cursor": "2", "base": "1", "steps": [b]},
        {"cursor": "3", "base": "2", "steps": [c, d]},
    ]
    (tmp_path / "cached.py").write_text(APP)
    command = [*WORKER, "run", "cached:app", "--pool", pool, "--concurrency=1", "--max-tasks-per-process=1"]
    with ThreadingHTTPServer(("127.0.0.1", 0), Leader) as server, ThreadPoolExecutor(1) as threads:
        threads.submit(server.serve_forever)
        try:
            with Worker(tmp_path, command, environment(TASKD_URL=f"http://127.0.0.1:{server.server_port}")):
                until(lambda: len(Leader.decisions) == 4, "the decisions")
        finally:
            server.shutdown()
    miss, *hits = Leader.decisions.values()
    assert miss == {"history_missing": True, "seen": 0}
    assert [decision.get("cached") for decision in hits] == ["1", "2", None]
    assert hits[-1]["outcome"] == {"result": "[1,11,111,1111]"}
    assert len({decision["published"]["process"] for decision in hits}) == 3
