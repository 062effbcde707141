"""Reused Celery IDs on a model of the cluster's retention, with publishers that crash and overlap."""

import contextlib
import importlib
import itertools
import json
import random
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from taskd_worker import RequestError

clusters: Any = importlib.import_module("taskd_worker.celery._cluster")
messages: Any = importlib.import_module("taskd_worker.celery._message")
publishing: Any = importlib.import_module("taskd_worker.celery._publishing")
slots: Any = importlib.import_module("taskd_worker.celery._slots")
vacancies: Any = importlib.import_module("taskd_worker.celery._vacancies")
shop: Any = importlib.import_module("frameworks.celery_shop")

Json = dict[str, Any]

SEEDS = 12

MET_BY = {"success": {"succeeded"}, "failure": {"failed"}, "always": {"succeeded", "failed", "cancelled"}}


class Crash(Exception):
    pass


class Model:
    """The rules of "Retention" in `docs/reference/task-behavior.md`, without any order in time."""

    def __init__(self) -> None:
        self.tasks: dict[str, Json] = {}
        self.states: dict[str, str] = {}
        """Includes the purged tasks whose IDs are retained."""
        self.clock = 0
        self.before_request: Callable[[], None] = lambda: None
        self.has_room: Callable[[Json], bool] = lambda _: True

    def send(self, method: str, path: str, text: str, wait: float = 0) -> Json:
        self.before_request()
        body, id = json.loads(text or "{}"), path.rpartition("/")[2]
        if id == "wait":
            assert body["ids"]
            known = [each for each in body["ids"] if self.states.get(each, "queued") != "queued"]
            return {"tasks": list(map(self._outcome, known)), "unknown": {*body["ids"]} - self.states.keys()}
        if id == "tasks":
            return {"tasks": [self._submit(task["id"], task) for task in body["tasks"]]}
        if method == "PUT":
            if "error" in (response := self._submit(id, body)):
                raise RequestError("rejected", 429 if response["error"]["kind"] == "full" else 400)
            return response
        if id not in self.tasks:
            raise RequestError("not found", 404)
        checkpoint = json.dumps({"final": True, "entry": self._entry(id)})
        task = self.tasks[id]
        return {
            "spec": task,
            "state": self.states[id],
            "submitted_ms": task["order"],
            "checkpoint": checkpoint,
        }

    def value(self, id: str) -> int | None:
        value: int | None = self.tasks[id]["value"]
        return value

    def finish(self, id: str, state: str) -> None:
        """Also runs or cancels the internal tasks."""
        if self.states[id] == "queued" and self.value(id) is not None:
            self.states[id] = state
        for each, task in self.tasks.items():
            if self.states[each] == "queued" and self.value(each) is None:
                unmet = {
                    self.states[it] for it, on in task["after"].items() if self.states[it] not in MET_BY[on]
                }
                if unmet != {"queued"}:
                    self.states[each] = "cancelled" if unmet else "succeeded"

    def purge(self, id: str) -> None:
        if id in self.tasks and self.states[id] != "queued":
            is_held = self.states[id] == "cancelled" and self.tasks[id]["after"].keys() & self.tasks.keys()
            if not is_held and "queued" not in self._dependents(id):
                del self.tasks[id]

    def expire(self, id: str) -> None:
        if id not in self.tasks and self._dependents(id) <= {"succeeded"}:
            del self.states[id]

    def drop_all_except(self, *values: int) -> None:
        """Forgets as much as the rules allow, while the messages with these values are retained."""
        for id in list(self.tasks):
            if self.value(id) not in values:
                self.purge(id)
        for id in list(self.states):
            self.expire(id)

    def _dependents(self, id: str) -> set[str]:
        return {self.states[each] for each, task in self.tasks.items() if id in task["after"]}

    def _submit(self, id: str, task: Json) -> Json:
        if id in self.states:
            return {"existing": True}
        if task.setdefault("after", {}).keys() - self.states.keys():
            return {"error": {"kind": "invalid"}}
        if not self.has_room(task):
            return {"error": {"kind": "full"}}
        self.clock += 1
        [task["value"]] = json.loads(task.get("payload", "{}")).get("args", [None])
        self.tasks[id], self.states[id] = {**task, "order": self.clock}, "queued"
        self.finish(id, "queued")
        return {"existing": False}

    def _entry(self, id: str) -> Json:
        """A failure also has its value as the result, so that readers show which message they have found."""
        status = "STARTED" if self.states[id] == "queued" else "SUCCESS"
        value = self.value(id)
        return (
            {} if value is None else {"status": status, "at": 0, "json": {"status": status, "result": value}}
        )

    def _outcome(self, id: str) -> Json:
        detail = {"result": json.dumps(self._entry(id))} if id in self.tasks else {"unavailable": "expired"}
        return {"id": id, "state": self.states[id], **detail}


@pytest.fixture
def model(monkeypatch: pytest.MonkeyPatch) -> Model:
    model = Model()
    monkeypatch.setattr(clusters.Cluster, "_send", model.send)
    return model


def publish(id: str, value: int) -> None:
    headers = {"id": id, "task": "shop.echo"}
    message = messages.Message("celery", f"[[{value}], {{}}, {{}}]", "application/json", "utf-8", headers, {})
    publishing.publish(shop.app.backend._cluster, message)


def run(model: Model, id: str, value: int, state: str = "succeeded") -> None:
    publish(id, value)
    model.finish(next(each for each in model.tasks if model.value(each) == value), state)


def read(id: str) -> Any:
    return shop.app.backend._get_task_meta_for(id)["result"]


def test_a_crash_after_the_submission_does_not_hide_the_task(model: Model) -> None:
    def crash() -> None:
        if 4 in map(model.value, model.tasks):
            raise Crash

    model.before_request = crash
    with contextlib.suppress(Crash):
        for value in range(5):
            run(model, "id", value)
    model.before_request = lambda: None
    model.drop_all_except(4)
    assert read("id") == 4


def test_a_uuid_is_reused_after_its_first_use_has_expired(model: Model) -> None:
    id = str(uuid.uuid4())
    for value in range(2):
        run(model, id, value)
    for each in list(model.tasks):
        model.purge(each)
    model.expire(id.replace("-", ""))
    run(model, id, 2)
    assert read(id) == 2


@pytest.mark.parametrize("later", [["run"], ["forget"], ["store", "run"], ["forget", "run", "run"]], ids=str)
def test_a_retained_failure_does_not_return(model: Model, later: list[str]) -> None:
    run(model, "id", 0, "failed")
    for value, step in enumerate(later, 1):
        if step == "run":
            run(model, "id", value)
        elif step == "store":
            shop.app.backend.store_result("id", "stored", "SUCCESS")
        else:
            shop.app.backend.forget("id")
    model.drop_all_except(0)
    assert read("id") is None
    run(model, "id", 9)
    assert read("id") == 9


def test_an_id_that_expires_between_two_publishers_does_not_restore_a_failure(model: Model) -> None:
    def overtake() -> None:
        if next(requests) == 2:
            model.drop_all_except()
            run(model, "id", 2, "failed")

    for value in range(2):
        run(model, "id", value)
    requests, model.before_request = itertools.count(), overtake
    run(model, "id", 3)
    assert read("id") == 3
    model.drop_all_except(2)
    assert read("id") is None


def test_a_later_state_does_not_restore_a_forgotten_outcome(model: Model) -> None:
    run(model, "id", 0)
    shop.app.backend.forget("id")
    for value in "ab":
        shop.app.backend.store_result("id", value, "SENT")
        model.drop_all_except(0)
        assert read("id") == value
    run(model, "id", 1)
    assert read("id") == 1


@pytest.mark.parametrize("state", ["queued", "failed"])
@pytest.mark.parametrize("count", [1, 4, 5])
@pytest.mark.parametrize("rejected", [("pin",), ("guard", "pin"), ("shop",)], ids=str)
def test_a_publication_fails_only_without_its_task_whose_worker_adds_the_pin(
    model: Model, rejected: tuple[str], count: int, state: str
) -> None:
    for value in range(count):
        run(model, "id", value, state)
    model.has_room = lambda task: not task["name"].startswith(rejected)
    try:
        publish("id", count)
    except RequestError:
        assert count not in map(model.value, model.tasks)
        return
    [task] = [task for task in model.tasks.values() if task["value"] == count]
    arguments = shop.app.backend._cluster, "id", messages.Message.decode(task["payload"]).supports
    assert not vacancies.try_to_support(*arguments)
    model.has_room = lambda _: True
    assert vacancies.try_to_support(*arguments)
    for id in model.tasks:
        model.finish(id, "failed")
    model.drop_all_except(count - 1, count)
    assert read("id") == count
    model.drop_all_except(count - 1)
    assert read("id") is None


def test_a_long_sequence_needs_only_its_pinned_slots(model: Model) -> None:
    cluster, count = shop.app.backend._cluster, 30_753
    model.states = {slots.task_id(cluster, "id", number): "succeeded" for number in range(count)}
    for value in range(4):
        run(model, "id", value)
        model.drop_all_except(value)
        assert (read("id"), slots.last(cluster, "id").number) == (value, count + value)
        assert len(model.states) < 15


class History:
    """Random operations on one ID. Between any two requests of a publisher, anything else can happen."""

    def __init__(self, model: Model, seed: int) -> None:
        self.model, self.random = model, random.Random(seed)
        self.id = str(uuid.UUID(int=seed, version=4))
        self.loss = self.random.choice([0.05, 0.3, 0.7])
        self.seed = seed
        self.ends: list[int] = []
        """For each value, the number of publications that had started when its own ended."""
        self.acknowledged = -1
        self.depth = 0
        self.older: set[str] = set()
        self.has_overlap = False

    def step(self) -> None:
        self.has_overlap = self.random.random() < 0.4
        # No task both finishes and expires during one publication.
        self.older = {id for id, state in self.model.states.items() if state != "queued"}
        self.model.before_request = self._interrupt
        self._publish()
        self.model.before_request = lambda: None
        self.older = set(self.model.states)
        for _ in range(2):
            self._check()
            self._age()

    def _publish(self) -> None:
        value = len(self.ends)
        self.ends.append(0)
        self.depth += 1
        with contextlib.suppress(Crash):
            publish(self.id, value)
            self.acknowledged = max(self.acknowledged, value)
        self.ends[value] = len(self.ends)
        self.depth -= 1

    def _interrupt(self) -> None:
        if self.has_overlap and self.depth < 3 and self.random.random() < 0.2:
            self._publish()
        if self.random.random() < 0.3:
            self._age()
        if self.random.random() < 0.04:
            raise Crash

    def _age(self) -> None:
        for id in list(self.model.states):
            if self.model.states[id] == "queued" and self.random.random() < 0.6:
                self.model.finish(id, self.random.choice(["succeeded", "failed"]))
            if self.random.random() < (0.1 if self.model.states[id] == "failed" else 0.6):
                self.model.purge(id)
            if id in self.older and self.random.random() < self.loss:
                self.model.expire(id)
        self.older &= self.model.states.keys()

    def _check(self) -> None:
        allowed = {value for value, end in enumerate(self.ends) if end > self.acknowledged}
        if (found := read(self.id)) is None:
            assert allowed - set(map(self.model.value, self.model.tasks)), f"seed {self.seed}"
        else:
            assert found in allowed, f"seed {self.seed}"


def test_a_reader_finds_the_latest_message_or_none(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"_WINDOWS": (3, 3), "_WINDOW_MAX": 4, "_JUMPS": [8, 16, 32]}.items():
        monkeypatch.setattr(slots, name, value)
    for seed in range(SEEDS):
        history = History(Model(), seed)
        monkeypatch.setattr(clusters.Cluster, "_send", history.model.send)
        for _ in range(40):
            history.step()
