"""The checkers of the soak accept a clean history, and detect each kind of violation."""

import contextlib
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from harness.marks import Mark
from harness.output import text_of
from harness.processes import poll
from harness.records import Execution
from harness.values import digest
from soak import canvas, conversations, documents, incidents, outbox, parking, streams, workflows
from soak.crew import Probes
from soak.incidents import Submitted
from soak.load import Archive, Report, Task


def rules(report: Report) -> set[str]:
    return {text.partition(":")[0] for text in report.violations} | {"pending" for _ in report.pending}


def calls(task: str, times: Iterable[int], last_event: str = "end") -> list[Execution]:
    """Returns an execution for each start time. Only the last one can return."""
    found = [Execution(task, attempt, "worker", 1, at, at) for attempt, at in enumerate(times, 1)]
    found[-1].last_event = last_event
    return found


def test_crashes_must_harm_only_their_task() -> None:
    submitted = [Submitted("healthy", "sleep", 7), Submitted("bad", "die", 0)]
    tasks = {"healthy": Task("", "succeeded", [7, 2]), "bad": Task("", "dead")}
    healthy, crashes = calls("healthy", [1, 2]), calls("bad", range(5), "start")
    clean = incidents.check(submitted, tasks, healthy + crashes)
    assert not rules(clean)
    assert (clean.counts["crashing handlers"], clean.counts["survivors of a crash"]) == (1, 1)
    for rule, changed, history in [
        ("WrongState", tasks | {"healthy": Task("", "dead")}, healthy + crashes),
        ("WrongState", tasks | {"bad": Task("", "succeeded")}, healthy + crashes),
        ("wrong result", tasks | {"healthy": Task("", "succeeded", [8, 2])}, healthy + crashes),
        ("lost", tasks, crashes),
        ("CrashLoop", tasks, healthy + calls("bad", range(20), "start")),
        ("pending", {"healthy": tasks["healthy"]}, healthy + crashes),
    ]:
        assert rule in rules(incidents.check(submitted, changed, history))


def test_healthy_tasks_must_overtake_a_backlog() -> None:
    def check(wait: int) -> Report:
        submitted = [Submitted("backlog", "store", 0), *(Submitted(f"{n}", "sleep", n, n) for n in range(20))]
        tasks = {each.id: Task("", "succeeded", [each.number, 1]) for each in submitted}
        tasks["backlog"] = Task("", "succeeded", [0, 1000])
        history = [call for n in range(20) for call in calls(f"{n}", [n + wait])]
        return incidents.check(submitted, tasks, calls("backlog", range(1000)) + history)

    assert not rules(check(10))
    assert check(10).counts["successes during a backlog"] == 20
    assert rules(check(incidents.BACKLOG_TASKS)) == {"Starved"}


def test_each_committed_row_and_no_other_must_have_one_task() -> None:
    orders, tasks = {"a": "1"}, {"a": Task("", "succeeded", "1")}
    notes = [["a", 1, "1", 0.0], ["a", 2, "1", 1.0]]
    assert outbox.check(orders, tasks, notes) == Report({"outbox rows": 1})
    for rule, report in [
        ("pending", outbox.check(orders | {"b": "2"}, tasks, notes)),
        ("Phantom", outbox.check(orders, tasks, [*notes, ["b", 1, "2", 2.0]])),
        ("Phantom", outbox.check(orders, tasks | {"b": Task("", "cancelled")}, notes)),
        ("TwoTasks", outbox.check(orders, tasks, [*notes, ["a", 1, "1", 2.0]])),
        ("WrongResult", outbox.check(orders, {"a": Task("", "succeeded", "2")}, notes)),
        ("WrongResult", outbox.check(orders, tasks, [])),
    ]:
        assert rules(report) == {rule}


def test_workflows_must_run_each_step_once_and_receive_their_signal() -> None:
    token = ["python", 1, "a"]
    result = {"token": token, "winner": "pack-0", "shipped": "s.1", "delivery": 1, "id": "w"}
    marks = [Mark("charge", "c.1", token), Mark("pack-0", "p.1", "c.1"), Mark("pack-1", "q.1", "c.1")]
    marks += [Mark("ship", "s.1", ["pack-0", ["p.1", "q.1"]]), Mark("close", "x.1", "c.1")]

    def check(task: Task, history: list[Mark]) -> Report:
        return workflows.check({1: "w"}, {"w": task}, {"1": history})

    succeeded = Task("", "succeeded", result)
    assert check(succeeded, marks) == Report({"workflows": 1, "signals": 1})
    assert "ran after" in check(succeeded, [*marks, Mark("charge", "c.2", token)]).violations[0]
    assert "result" in check(Task("", "succeeded", result | {"delivery": 2}), marks).violations[0]
    assert "failed" in check(Task("", "failed"), marks).violations[0]
    assert rules(workflows.check({1: "w"}, {}, {"1": marks[:4]})) == {"pending"}


def test_messages_must_arrive_once_and_in_order() -> None:
    def check(received: str, state: str = "succeeded") -> Report:
        return conversations.check_messages({"w": [*"abc"]}, {"w": Task("", state, [*received])})

    assert check("abc") == Report({"messages": 3})
    for report in (check("ab"), check("abca"), check("acb"), check("abc", "failed")):
        assert rules(report) == {"Messages"}
    assert rules(conversations.check_messages({"w": ["a"]}, {})) == {"pending"}


def test_a_parent_must_return_the_outcome_of_its_only_child() -> None:
    def check(number: int, result: object, *more: Mark) -> Report:
        marks = [Mark(name, f"{name}.1", 5) for name in conversations.STEPS[conversations.child_of(number)]]
        tasks = {"w": Task("", "succeeded", result)}
        return conversations.check_children({number: "w"}, tasks, {str(number): [*marks, *more]})

    for number, result in enumerate([[5, 105], "failed", "held"]):
        assert check(number, result) == Report({"children": 1})
        assert rules(check(number, [6, 106])) == {"ChildResult"}
    assert not rules(check(0, [5, 105], Mark("slept", "slept.2", None)))
    assert rules(check(0, [5, 105], Mark("begun", "other.1", 5))) == {"ChildSteps"}
    assert rules(conversations.check_children({0: "w"}, {}, {})) == {"pending"}


def test_celery_calls_must_have_their_result_and_only_late_acks_may_repeat() -> None:
    class WorkerLostError(Exception):
        pass

    outcomes: dict[int, object] = {0: 0, 1: 2, 2: [2, 2], 3: 6, 4: [[4, 2], 5, 6]}
    ids, started, lost = dict.fromkeys(outcomes, "id"), [0, 3, 4], WorkerLostError()
    assert canvas.check(ids, outcomes, started) == Report({f"Celery {shape}": 1 for shape in canvas.RESULTS})
    killed = canvas.check(ids, outcomes | {0: lost}, started)
    assert (rules(killed), killed.counts["Celery early acks"]) == (set(), 0)
    for number, wrong in enumerate([ValueError(), lost, [2, 3], 4, [5, 6, [4, 2]]]):
        assert rules(canvas.check(ids, outcomes | {number: wrong}, started)) == {"WrongResult"}
    many = dict.fromkeys(range(0, 100, 5), "id")
    for rule, report in [
        ("RanTwice", canvas.check(ids, outcomes, [*started, 3])),
        ("WrongResult", canvas.check(ids, outcomes, [0, 3])),
        ("pending", canvas.check(ids | {5: "id"}, outcomes, started)),
        ("Lost", canvas.check(many, dict.fromkeys(many, lost), [])),
    ]:
        assert rules(report) == {rule}


def test_archive_returns_the_newest_complete_record(tmp_path: Path) -> None:
    path, row = tmp_path / "archived.jsonl", {"id": "a", "kind": "k"}
    newer = json.dumps(row | {"state": "succeeded", "result": "[1]", "revision": 5})
    archive = Archive(path)
    path.write_text(newer[:10])
    assert archive.tasks() == {}
    path.write_text(f"{newer}\n{json.dumps(row | {'state': 'dead', 'revision': 3})}\n")
    assert archive.tasks() == {"a": Task("k", "succeeded", [1], 5)}


def test_large_values_must_arrive_unchanged() -> None:
    def check(seen: list[str], result: str) -> set[str]:
        marks = [Mark("convert", "a.1", digest(text)) for text in seen]
        found = documents.check_content("a", {"convert": digest("page")}, digest("image"), marks, result)
        return rules(Report(violations=found))

    assert not check(["page", "page"], "image")
    assert check(["pag", "page"], "image") == check([], "image") == {"WrongArgument"}
    assert check(["page"], "imag") == {"WrongValue"}


def test_released_workers_must_receive_only_small_values() -> None:
    marks = {"small-0": [Mark("convert", "a.1", "")], "large-0": [Mark("convert", "b.2", "")]}

    def check(*workers: str) -> Report:
        small = Task("values.python.convert", "succeeded", workers=["released-1"])
        return documents.check_workers({"a": small, "b": small._replace(workers=workers)}, marks)

    assert check("mortal-1", "steady-1") == Report({"small values on the released Python worker": 1})
    assert rules(check("released-1", "steady-1")) == {"OldWorker"}


def test_a_stream_must_deliver_or_announce_every_byte() -> None:
    def event(type: str, attempt: int, **fields: object) -> dict[str, Any]:
        return {"type": type, "task": "a", "attempt": attempt, **fields}

    def check(*events: dict[str, Any]) -> Report:
        lost = [event("attempt", 1), event("gap", 1, missing_bytes=None)]
        return streams.check_stream(
            "a", [*lost, event("attempt", 2), *events, event("end", 0)], [["a", 2, 2]]
        )

    first, second = (event("text", 2, text=line) for line in text_of("a", 2, 2).splitlines(keepends=True))
    gap, purge = event("gap", 2, missing_bytes=len(first["text"].encode())), event("gap", 0)
    assert check(first, second) == Report({"stream readers": 1, "incomplete streams": 0})
    for announced in (check(gap, second), check(first, purge)):
        assert announced == Report({"stream readers": 1, "incomplete streams": 1})
    assert rules(check(first)) == rules(check(first, second, gap)) == {"SilentGap"}
    assert rules(check(second)) == rules(check(first, first, second)) == {"WrongStream"}


def test_a_log_must_have_its_lines_in_order() -> None:
    task = "a" * 32
    lines = text_of(task, 1, 3).splitlines(keepends=True)

    def check(*numbers: int) -> Report:
        return streams.check_log(task, "".join(f"INFO log {lines[n]}" for n in numbers), [[task, 1, 3]])

    assert check(0, 1, 2) == Report({"log readers": 1, "incomplete logs": 0})
    assert check(0, 1) == Report({"log readers": 1, "incomplete logs": 1})
    assert rules(check(0, 2)) == rules(check(0, 1, 1, 2)) == {"WrongLog"}


def test_gaps_must_be_rare() -> None:
    for name in ("stream", "log"):
        readers = {f"{name} readers": 400}
        assert not rules(streams.check_shares(readers | {f"incomplete {name}s": 20}))
        assert rules(streams.check_shares(readers | {f"incomplete {name}s": 21})) == {"Incomplete"}


def test_parked_workflows_must_pass_on_each_result_once() -> None:
    marks = []
    for side in parking.SIDES:
        for leg in range(parking.LEGS):
            baton = f"{side}{leg - 1}.1" if leg else None
            seen = [baton, 0] if leg == parking.LEGS // 2 else baton
            marks.append(Mark(f"{side}-{leg}", f"{side}{leg}.1", seen))
    result = {"left": "left11.1", "right": "right11.1", "calls": [*"abbccccccccc"]}

    def check(marks: list[Mark], task: Task) -> Report:
        return parking.check({0: "a"}, {"a": task}, {"0": marks})

    task = Task("", "succeeded", result)
    repeated = [*marks, marks[1]._replace(call="left1.2")]
    assert check(repeated, task) == Report(
        {"resumed functions in Python": 9, "replayed functions in Python": 2}
    )
    for history, changed in [
        (marks[1:], task),
        ([*marks, marks[1]._replace(call="other.1")], task),
        ([*marks[:-1], marks[-1]._replace(seen="left10.1")], task),
        ([*marks[:6], marks[6]._replace(seen=["left5.1", 1]), *marks[7:]], task),
        (marks, task._replace(result=result | {"left": "left10.1"})),
        (marks, Task("", "failed")),
    ]:
        assert rules(check(history, changed)) == {"Parked"}
    assert rules(parking.check({0: "a"}, {}, {})) == {"pending"}


def test_an_error_of_a_probe_is_a_violation(stack: contextlib.ExitStack) -> None:
    def fail() -> Report:
        raise TimeoutError

    probes = Probes(stack)
    probes.start("first", lambda: Report({"calls": 1}))
    probes.start("second", fail)
    poll("the probes", lambda: not probes.report().pending)
    assert probes.report() == Report({"calls": 1}, ["Error: second: TimeoutError()"])
