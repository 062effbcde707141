"""The kinds of work. A piece of each kind begins before an operation, and must finish unharmed after it.

`begin` and `finish` run in different processes, each with the token of the current deployment.
"""

import contextlib
import functools
import json
import os
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import psycopg
from harness.processes import poll, run
from taskd_worker import Step, Task, chain

from . import ledger, shop

# The deadline of each wait. It exceeds the longest backoff of a suspended workflow.
WITHIN_S = 90
FIRST_TO_LAST = ["first", "start", "end", "last"]
# The first messages of a conversation. It restarts after the second, and waits after the third.
BEFORE_OPERATION = ["one", "two", "pause", "four", "five"]


class Kind(NamedTuple):
    name: str
    # Takes the subject of the ledger, waits until the work is in its state, and returns a JSON value.
    begin: Callable[[str], Any]
    # Takes the subject and that value. The work is released, and harm raises an exception.
    finish: Callable[[str, Any], None]
    # The feature level that the work requires.
    level: int = 4


def taskd(*args: str, check: bool = True) -> Any:
    """Runs the command line as an operator, and returns its JSON output."""
    env = {"TASKD_ADDR": os.environ["SUITE_ADDR"], "TASKD_CERT": os.environ["SUITE_CERT"]}
    command = [os.environ["SUITE_TASKD"], *args[:2], "-o", "json", *args[2:]]
    if not (output := run(command, env=env, check=check)):
        raise RuntimeError(f"taskd {' '.join(args)} printed nothing")
    return json.loads(output)


def expect(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise AssertionError(f"{what}: expected {expected!r}, found {found!r}")


def wait_for(subject: str, event: str) -> None:
    poll(f"the event {event!r} of {subject}", lambda: event in ledger.events(subject), WITHIN_S)


def finishes(*events: str) -> Callable[[str, str], None]:
    """Returns the check that a worker task or a workflow has exactly these effects, and returns the last."""

    def finish(subject: str, id: str) -> None:
        expect("result", shop.app.handle(id).result(WITHIN_S), events[-1])
        expect("effects", ledger.events(subject), list(events))

    return finish


def reaches(event: str, step: Callable[[str], Step[Any]]) -> Callable[[str], str]:
    """Returns a function that submits a step, and waits for one of its effects."""

    def begin(subject: str) -> str:
        id = step(subject).submit().id
        wait_for(subject, event)
        return id

    return begin


def succeeds(id: str, subject: str, events: list[str]) -> None:
    """Checks the outcome and the effects of a command or a run."""
    (task,) = taskd("task", "wait", id, "--timeout", f"{WITHIN_S}s", check=False)
    expect(f"state of {subject}", task["state"], "succeeded")
    expect(f"effects of {subject}", ledger.events(subject), events)


def on_each_node(name: str, submit: Callable[[str, str], Any], events: list[str]) -> Kind:
    """Returns a kind with one held command or run on each node. `submit` takes the subject and the node."""

    def begin(subject: str) -> dict[str, str]:
        nodes = {f"{subject}.{node['node']}": node["node"] for node in taskd("node", "list")["nodes"]}
        ids = {each: submit(each, node)["id"] for each, node in nodes.items()}
        for each in ids:
            wait_for(each, "start")
        return ids

    def finish(_: str, ids: dict[str, str]) -> None:
        for each, id in ids.items():
            succeeds(id, each, events)

    return Kind(name, begin, finish)


def submit_command(subject: str, node: str) -> Any:
    command = ["sh", f"{ledger.DIRECTORY}/command.sh", str(ledger.DIRECTORY), subject, "hold"]
    return taskd("task", "submit", "--require", f"node={node}", "--on-lost", "fail", "--", *command)


def submit_pipeline(subject: str, node: str) -> Any:
    return taskd("job", "run", "backup", "--param", f"subject={subject}", "--param", f"place={node}")


def begin_ticks(schedule: str, _: str) -> int:
    return max(map(int, poll(f"a tick of {schedule}", lambda: ledger.events(schedule), WITHIN_S)))


def finish_ticks(schedule: str, _: str, first: int) -> None:
    due = set(range(first, int(time.time()), shop.TICK_S))

    def missing() -> list[int]:
        return sorted(due - set(map(int, ledger.events(schedule))))

    try:
        poll("all ticks", lambda: not missing(), WITHIN_S / 3)
    except TimeoutError:
        expect("missing ticks", missing(), [])


def ticks(schedule: str) -> Kind:
    return Kind(schedule, functools.partial(begin_ticks, schedule), functools.partial(finish_ticks, schedule))


def three_steps(subject: str) -> Step[Any]:
    first, last = (shop.perform.step(subject, event) for event in ("first", "last"))
    return chain(first, shop.hold.step(subject), last)


def begin_retrying(subject: str) -> str:
    handle = shop.deliver.submit(subject)
    poll("a retry", lambda: handle.status().state == "retrying", WITHIN_S)
    return handle.id


def begin_approval(subject: str) -> Any:
    id = taskd("job", "run", "release", "--param", f"subject={subject}")["id"]
    wait_for(subject, "built")
    poll("the open gate", lambda: "signal" in taskd("task", "why", id)["reason"], WITHIN_S)
    return id


def finish_approval(subject: str, id: str) -> None:
    expect("effects before the approval", ledger.events(subject), ["built"])
    taskd("task", "signal", id, "ship")
    succeeds(id, subject, ["built", "shipped"])


def finish_waiting(subject: str, id: str) -> None:
    shop.waiting.handle(id).signal("continue", "signalled")
    finishes("first", "signalled")(subject, id)


def begin_conversation(subject: str) -> str:
    handle = shop.conversation.submit(subject, 0)
    for text in BEFORE_OPERATION:
        handle.send("inbox", text, key=text)
    wait_for(subject, "pause")
    return handle.id


def finish_conversation(subject: str, id: str) -> None:
    """Repeats the earlier messages, whose keys must still be known, and then sends the others."""
    handle, texts = shop.conversation.handle(id), [*BEFORE_OPERATION, "six", "seven"]
    expect(
        "published value before the signal", handle.get("received", timeout=WITHIN_S), texts.index("pause")
    )
    for text in texts:
        handle.send("inbox", text, key=text)
    handle.send("inbox", None)
    handle.signal("continue")
    expect("result", handle.result(WITHIN_S), len(texts))
    expect("effects", ledger.events(subject), texts)
    expect("published value", handle.get("received", timeout=WITHIN_S), len(texts))


def begin_suspended(subject: str) -> str:
    id = reaches("first", shop.suspended.step)(subject)
    poll("the suspension", lambda: "a bug" in taskd("task", "why", id)["reason"], WITHIN_S)
    return id


def finish_suspended(subject: str, id: str) -> None:
    """Ends the workflow's backoff, as an operator would after deploying the fix."""
    for group in taskd("failure", "list")["groups"]:
        # The group disappears if the workflow continues on its own.
        with contextlib.suppress(RuntimeError):
            if group["kind"] == shop.suspended.kind:
                taskd("failure", "retry", group["id"], "--yes")
    finishes("first", "last")(subject, id)


def add_rows(*steps: Step[Any]) -> list[str]:
    """Adds the steps to the outbox in one transaction."""
    with psycopg.connect(shop.DATABASE) as connection:
        return [shop.outbox.add(connection, step).id for step in steps]


def keyed(subject: str) -> Step[Any]:
    return shop.charge.using(key=subject).step(subject)


def finish_key(subject: str, id: str) -> None:
    """Repeats the submission, directly and through the outbox."""
    repeated = keyed(subject).submit()
    repeated.result(WITHIN_S)
    shop.app.handle(*add_rows(keyed(subject))).result(WITHIN_S)
    expect("effects", ledger.events(subject), ["charged"])
    expect("task of the key", repeated.id, id)


def begin_future_rows(subject: str) -> list[str]:
    """Adds a row that becomes due during the operation, and one that stays in the table."""
    due = [(shop.remind.using(delay=delay), time.time() + delay) for delay in (4, 86_400)]
    return add_rows(*(task.step(subject, at) for task, at in due))


def finish_future_rows(subject: str, ids: list[str]) -> None:
    finishes("reminded")(subject, ids[0])
    distant = shop.app.handle(ids[1])
    expect("state of the distant row", distant.status().state, "scheduled")
    distant.cancel()


def begin_ordered_rows(subject: str) -> str:
    """Adds tasks of three kinds that share a lock. The second one holds it during the operation."""
    lock = f"shop.account/{subject}"
    ids = add_rows(
        shop.perform.using(lock=lock).step(subject, "first"),
        shop.hold.using(lock=lock).step(subject),
        shop.announce.using(lock=lock).step(subject, "announced"),
        shop.perform.using(lock=lock).step(subject, "last"),
    )
    wait_for(subject, "start")
    return ids[-1]


def expect_due_row_to_run(subject: str, event: str) -> None:
    (id,) = add_rows(shop.call_back.step(subject, event, False))
    expect("result", shop.app.handle(id).result(WITHIN_S), event)


def states(ids: list[str]) -> set[str]:
    return {shop.app.handle(id).status().state for id in ids}


def begin_rows_behind_retries(subject: str) -> list[str]:
    """Adds as many tasks as the window holds, which then wait for a retry, and a due row of their kind."""
    ids = add_rows(*(shop.call_back.step(f"{subject}.{n}", "tried", True) for n in range(shop.WINDOW)))
    wait_for(f"{subject}.{shop.WINDOW - 1}", "tried")
    poll("the retries", lambda: states(ids) == {"retrying"}, WITHIN_S)
    expect_due_row_to_run(subject, "before")
    return ids


def finish_rows_behind_retries(subject: str, ids: list[str]) -> None:
    expect_due_row_to_run(subject, "after")
    expect("effects", ledger.events(subject), ["before", "after"])
    expect("states of the failed tasks", states(ids), {"retrying"})
    for id in ids:
        shop.app.handle(id).cancel()


def count_orders(_: str) -> int:
    return len(ledger.lines(ledger.ORDERS))


def finish_orders(subject: str, before: int) -> None:
    """Checks that the shop still takes orders, and that each one is charged and has its receipt."""
    now = count_orders(subject)
    poll("a new order", lambda: count_orders(subject) > now, WITHIN_S)
    orders = ledger.lines(ledger.ORDERS)[before:]
    due = {f"{order} {event}" for order in orders for event in ("charged", "receipt")}
    try:
        poll("all orders", lambda: due.issubset(ledger.lines(ledger.EFFECTS)), WITHIN_S / 2)
    except TimeoutError:
        expect("missing effects", sorted(due.difference(ledger.lines(ledger.EFFECTS))), [])


def unrepeatable(task: Task[[str], str], **options: Any) -> Callable[[str], str]:
    return reaches("start", lambda subject: task.using(on_lost="fail", **options).step(subject))


KINDS = [
    on_each_node("long-command", submit_command, ["start", "end"]),
    ticks("command-schedule"),
    ticks("worker-schedule"),
    Kind("long-task", unrepeatable(shop.hold), finishes("start", "end")),
    Kind("tolerant-task", unrepeatable(shop.render, disconnect_tolerance="5m"), finishes("start", "end"), 5),
    Kind("chain", reaches("start", three_steps), finishes(*FIRST_TO_LAST)),
    Kind("retrying-task", begin_retrying, finishes("delivered")),
    on_each_node("pipeline", submit_pipeline, ["setup", "start", "end", "cleanup"]),
    Kind("approval", begin_approval, finish_approval),
    Kind("workflow-in-step", reaches("start", shop.in_step.step), finishes(*FIRST_TO_LAST)),
    Kind("workflow-asleep", reaches("first", shop.asleep.step), finishes("first", "last")),
    Kind("workflow-waiting", reaches("first", shop.waiting.step), finish_waiting),
    Kind("workflow-suspended", begin_suspended, finish_suspended),
    Kind("conversation", begin_conversation, finish_conversation, 5),
    Kind("idempotency-key", reaches("charged", keyed), finish_key),
    Kind("future-rows", begin_future_rows, finish_future_rows),
    Kind("ordered-rows", begin_ordered_rows, finishes("first", "start", "end", "announced", "last"), 5),
    Kind("rows-behind-retries", begin_rows_behind_retries, finish_rows_behind_retries, 5),
    Kind("orders", count_orders, finish_orders),
]
