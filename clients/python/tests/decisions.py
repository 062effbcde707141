"""A leader for one workflow, which a test advances event by event."""

import json
from typing import Any

from taskd_worker import App, Context, Task, _execution
from taskd_worker._replay.parking import Parking
from taskd_worker._testing.history import Inbox, Journal


class Leader:
    def __init__(self, workflow: Task[..., Any], *args: object, id: str = "2" * 32) -> None:
        self.now_ms = 1_800_000_000_000
        self.inbox = Inbox()
        self.journal = Journal(self.inbox, lambda: self.now_ms)
        self.payload = json.dumps({"args": args})
        self.inputs: list[dict[str, Any]] = []
        self.published: dict[str, str] = {}
        self.wait: dict[str, list[str]] = {}
        self.id = id
        self._workflow = workflow
        self._attempts = 0

    def state(self) -> dict[str, Any]:
        return {"run": self.id, **self.journal.state()}

    def attempt(self, parking: Parking | None = None, state: dict[str, Any] | None = None) -> dict[str, Any]:
        """Returns the end of a decision, which is not stored."""
        app: App = self._workflow._app
        self._attempts += 1
        start = {
            "attempt": {"task": "1" * 32, "number": self._attempts},
            "kind": self._workflow.kind,
            "payload": self.payload,
            "inputs": self.inputs,
            "token": "",
            "retries_left": 1,
            "workflow": state or self.state(),
        }
        app._parking = parking
        try:
            return _execution.run(app, Context(start, lambda *_: None))
        finally:
            app._parking = None

    def propose(self, parking: Parking | None = None, state: dict[str, Any] | None = None) -> dict[str, Any]:
        end = self.attempt(parking, state)
        assert end["outcome"] == "succeeded", end["error"]["traceback"]
        return end["decision"]

    def decide(self, parking: Parking | None = None) -> dict[str, Any]:
        return self.store(self.propose(parking))

    def store(self, decision: dict[str, Any]) -> dict[str, Any]:
        self.journal.register(decision)
        self.published.update(decision.get("published", {}))
        for step in decision.get("steps", ()):
            assert step["name"] not in {*self.journal.finished, *self.journal.unfinished}
            self.journal.add(step)
        self.wait = decision.get("wait", {})
        return decision

    def finish(self, name: str, result: object = None, *, fails: bool = False) -> None:
        self.now_ms += 1000
        failure = {"state": "failed", "error": {"message": "the service is down"}}
        self.journal.finish(name, failure if fails else {"state": "succeeded", "result": json.dumps(result)})

    def is_due(self) -> bool:
        """Delivers the awaited messages, and returns true if the next decision can start."""
        ((mode, names),) = self.wait.items()
        return self.journal.satisfy(mode, names)


def requested(decision: dict[str, Any]) -> list[str]:
    return [step["name"] for step in decision.get("steps", ())]
