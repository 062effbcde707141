"""`publish SEED ROUNDS` publishes generated scenarios, and `results` records the states of their tasks."""

import itertools
import json
import random
import sys
from datetime import datetime, timezone
from pathlib import Path

from celery import chain, chord, group

from . import app, hooks, monitoring
from .journal import record

PLAIN = ["add", "remove", "spawn", "replace"]
RETRYING = ["retry", "amend"]


class Scenario:
    """The calls of one tenant. Each label starts with the name of the scenario."""

    def __init__(self, name, seed):
        self.random = random.Random(f"{seed} {name}")
        self.labels = (f"{name}.{number}" for number in itertools.count())
        self.revoked = []

    def call(self, *tasks, role=""):
        signature = app.tasks[self.random.choice(tasks)].s(label=next(self.labels) + role)
        if self.random.random() < 0.2:
            signature.set(headers={"note": signature.kwargs["label"]})
        return signature.set(immutable=self.random.random() < 0.3)

    def calls(self, *tasks):
        return [self.call(*tasks) for _ in range(self.random.randint(2, 3))]

    def among_others(self, signature):
        calls = self.calls("add", "remove")
        calls.insert(self.random.randint(0, len(calls)), signature)
        return calls

    def with_errbacks(self, signature):
        for task in ("inline_errback", "queued_errback"):
            signature.link_error(app.tasks[task].s(label=f"{next(self.labels)}.errback"))
        return signature

    def body(self):
        return self.call("add", "remove", "spawn", role=".body")

    def tree(self, depth):
        if depth == 0:
            return self.call(*PLAIN, *RETRYING)
        parts = [self.tree(depth - 1), self.tree(self.random.randrange(depth))]
        self.random.shuffle(parts)
        return chord(parts, self.body()) if self.random.random() < 0.6 else chain(parts)

    def revoke(self, signature):
        self.revoked.append(signature.freeze().id)
        return signature


SHAPES = {
    "group": lambda s: group(s.calls(*PLAIN) + s.calls("add") + s.calls("remove", "ignore")),
    "chain": lambda s: chain(*s.calls(*PLAIN), group(s.calls(*PLAIN))),
    "link": lambda s: s.call(*PLAIN).set(link=s.calls(*PLAIN)),
    "failure": lambda s: s.with_errbacks(chain(s.among_others(s.call("fail")))),
    "revoked": lambda s: group(s.among_others(s.revoke(s.call("add", "remove")))),
    "revoked_step": lambda s: chain(s.call("add"), s.revoke(s.call("remove")), s.call("add")),
    "expired": lambda s: s.call("add").set(expires=datetime(2020, 1, 1, tzinfo=timezone.utc)),
    "retry": lambda s: s.with_errbacks(chain(*s.calls(*RETRYING), s.call("exhaust"))),
    "chord": lambda s: chord(s.calls(*PLAIN), s.body()),
    "chord_nested": lambda s: chord([s.tree(2), s.tree(1)], s.body()),
    "chord_failure": lambda s: chord(s.among_others(s.call("fail")), s.with_errbacks(s.body())),
    "chord_body_failure": lambda s: chord(s.calls(*PLAIN), s.with_errbacks(s.call("fail", role=".body"))),
    "chord_revoked": lambda s: chord([s.revoke(s.call("add")), *s.calls("add")], s.with_errbacks(s.body())),
}
# These take seconds on Redis, so they run only once.
SLOW_SHAPES = {
    "overrun": lambda s: s.with_errbacks(s.call("overrun")),
    "crash": lambda s: s.with_errbacks(s.call("crash")),
    "hang": lambda s: s.call("hang"),
    "terminate": lambda s: s.with_errbacks(s.call("terminate")),
}


def publish(seed, rounds):
    shapes = [*SHAPES.items()] * rounds + [*SLOW_SHAPES.items()] * (rounds > 1)
    random.Random(seed).shuffle(shapes)
    # Only a running worker receives a revocation from Redis. These tasks occupy it and its prefetch buffer.
    for number in range(8):
        app.send_task("wait", kwargs={"label": f"gate-{number}"})
    revoked = []
    for number, (shape, build) in enumerate(shapes):
        name = hooks.context["tenant"] = f"{shape}-{number}"
        scenario = Scenario(name, seed)
        with monitoring.traced(name):
            build(scenario).apply_async()
        revoked += scenario.revoked
    app.control.revoke(revoked)
    # The worker handles commands in order.
    assert app.control.ping(timeout=60, limit=1)
    Path("open").touch()


def record_results():
    events = map(json.loads, Path("journal").read_text().splitlines())
    for id in {event["id"] for event in events if event["source"] in ("before_task_publish", "errback")}:
        result = app.AsyncResult(id)
        record("result", id, {"state": result.state, "value": repr(result.result)})


if __name__ == "__main__":
    {"publish": publish, "results": record_results}[sys.argv[1]](*map(int, sys.argv[2:]))
    monitoring.flush()
