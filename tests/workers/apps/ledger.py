"""An app with an outbox. ledger.mjs is equivalent. Run as a script, it serves the requests of the suite.

The relays of release 0.4 also load it.
"""

import contextlib
import json
import os
import random
import sys
import time
from datetime import datetime, timezone
from typing import Any

import psycopg
from taskd_worker import App, Flow, Outbox, ResultExpired, Retry, Step, Task, TaskFailed, context

URL = os.environ["SUITE_DATABASE"]

app = App(os.environ["SUITE_APP"], request_timeout=os.environ.get("SUITE_REQUEST_TIMEOUT", "60s"))
schema = {"schema": os.environ["SUITE_SCHEMA"]} if "SUITE_SCHEMA" in os.environ else {}
outbox = Outbox(app, URL, window=int(os.environ["SUITE_WINDOW"]), **schema)


@app.task
def note(value: Any) -> Any:
    record = [context().id, context().attempt, str(value)[:40], time.monotonic()]
    with open(os.environ["SUITE_RECORDS"], "a") as file:
        file.write(f"\t{json.dumps(record)}\n")
    return value


@app.task
def gate(file: str) -> None:
    """Runs until the file exists."""
    note(file)
    while not os.path.exists(file):
        time.sleep(0.02)


def define_action(name: str) -> Task[[str, int], str]:
    @app.task(name=name)
    def action(label: str, failures: int) -> str:
        note(f"{name} {label}")
        if context().attempt <= failures:
            raise Retry("the receiver is down")
        return label

    return action


ACTIONS = {name: define_action(name) for name in ("create", "charge", "announce")}


@app.task
def trace() -> list[Any]:
    return [context().traceparent, context().headers]


@app.workflow
def approval(flow: Flow) -> Any:
    return flow.signal("approved")


@app.on_submit
def set_headers(_: str, headers: dict[str, Any]) -> None:
    headers["origin"] = "suite"


def add(task: str, args: list[Any], options: dict[str, Any], end: str) -> str:
    with contextlib.closing(psycopg.connect(URL)) as connection:
        handle = outbox.add(connection, globals()[task].using(**options).step(*args))
        if end == "cancel":
            handle.cancel()
        if end == "result":
            with contextlib.suppress(ResultExpired):
                handle.result()
        connection.execute("ROLLBACK" if end == "rollback" else "COMMIT")
    if end == "result":
        handle.result(30)
    return handle.id


def transact(start: int, count: int, seed: int) -> None:
    """Runs overlapping transactions, which finish in random order. Each inserts orders and their tasks."""
    rng = random.Random(seed)
    connections: dict[int, psycopg.Connection[Any]] = {}

    def order(connection: psycopg.Connection[Any], name: str) -> None:
        handle = outbox.add(connection, note.using(fair=str(rng.randrange(20))).step(name))
        connection.execute("INSERT INTO orders VALUES (%s, %s)", [name, handle.id])

    number = start
    while number < start + count:
        slot = rng.randrange(8)
        try:
            connection = connections[slot] = connections.get(slot) or psycopg.connect(URL, autocommit=True)
            connection.execute("ROLLBACK; BEGIN" if rng.random() < 0.25 else "COMMIT; BEGIN")
            number += 1
            order(connection, f"{number}")
            if rng.random() < 0.25:
                connection.execute("SAVEPOINT inner_order")
                order(connection, f"{number}-inner")
                connection.execute(("ROLLBACK TO" if rng.random() < 0.5 else "RELEASE") + " inner_order")
        except psycopg.OperationalError:
            connections.pop(slot, None)
            time.sleep(0.05)
    for connection in connections.values():
        # Otherwise, the share of committed transactions would depend on the number of calls.
        with contextlib.closing(connection), contextlib.suppress(psycopg.OperationalError):
            connection.execute("ROLLBACK" if rng.random() < 0.25 else "COMMIT")


def step_of(action: str, args: list[Any], options: dict[str, Any]) -> Step[str]:
    if "at" in options:
        options["at"] = datetime.fromtimestamp(options["at"] / 1000, timezone.utc)
    return ACTIONS[action].using(**options).step(*args)


def play(calls: list[Any], mode: str) -> list[str]:
    """Submits actions directly, or adds them in one transaction. Returns the IDs of their handles."""
    steps = [step_of(*call) for call in calls]
    if mode == "direct":
        return [step.submit().id for step in steps]
    with contextlib.closing(psycopg.connect(URL)) as connection:
        if mode == "bulk":
            handles = outbox.add_many(connection, steps)
        else:
            handles = [outbox.add(connection, step) for step in steps]
        connection.execute("ROLLBACK" if mode == "rollback" else "COMMIT")
    return [handle.id for handle in handles]


CALLS: dict[str, Any] = {
    "create": outbox.create_table,
    "add": add,
    "transact": transact,
    "play": play,
    "gate": lambda file, lock: gate.using(lock=lock).submit(file).id,
    "result": lambda id, timeout: app.handle(id).result(timeout),
    "results": lambda ids, timeout: app.results(map(app.handle, ids), timeout),
    "state": lambda id: app.handle(id).status().state,
    "cancel": lambda id: app.handle(id).cancel(),
    "signal": lambda id, name, value: app.handle(id).signal(name, value),
}

if __name__ == "__main__":
    for request in map(json.loads, sys.stdin):
        try:
            response = {"value": CALLS[request["call"]](*request["args"])}
        except Exception as error:  # noqa: BLE001 - the suite checks it
            state = error.state if isinstance(error, TaskFailed) else None
            response = {"error": {"name": type(error).__name__, "message": str(error), "state": state}}
        print(json.dumps({"number": request["number"], **response}), flush=True)
