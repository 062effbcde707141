"""Arguments, results, errors, graphs and jobs. These cases share one worker of each runtime."""

import json
import re

import pytest
from harness.cluster import Node
from harness.records import overlaps
from harness.sdks import (
    PROCESS_POOL,
    RUNTIMES,
    RUST,
    SDKS,
    Client,
    ClientError,
    Project,
    chain,
    group,
    pipe,
    step,
)

from .site import Site, case, failure, worker_case

TRACEPARENT = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

# The configuration for each SDK's shared worker.
JOBS = """
[job.SDK-fan-out]
params = { parts = ["x"], level = 1 }
step.list = { command = ["sh", "-c", 'echo "$1" | tr , "\\n" > "$TASKD_RESULT_FILE"', "sh", "{parts}"] }
step.each.kind = "SDK.describe_step"
step.each.payload = { args = ["{item}", "{level}"] }
step.each.for_each = "{steps.list}"

[job.SDK-failing]
step.works = { kind = "SDK.add", payload = { args = [1, 2] } }
step.fails = { kind = "SDK.charge", payload = { args = ["declined", 1] } }
step.skipped = { kind = "SDK.nothing", after = ["fails"] }
step.report.kind = "SDK.describe_step"
step.report.payload = { pass = "results" }
step.report.after = { works = "always", fails = "failure", skipped = "failure" }

[schedule.SDK]
cron = "0 0 29 2 *"
job = "SDK-failing"
"""

RUST_JOB = """
[job.rust-sum]
params = { first = 1 }
step.named = { kind = "rust.add", payload = { kwargs = { first = "{first}", second = 1 } } }
step.positional = { kind = "rust.add", payload = { args = [2, 3] } }
step.total = { kind = "rust.sum", payload = { pass = "results" }, after = ["named", "positional"] }
"""


def prepare(node: Node, project: Project) -> None:
    """Defines the jobs and starts the shared workers."""
    config = project.directory / "cluster.toml"
    config.write_text("".join(JOBS.replace("SDK", sdk) for sdk in SDKS) + RUST_JOB)
    node.cli("config", "apply", str(config))
    for runtime in RUNTIMES:
        slots = "4" if runtime == PROCESS_POOL else "32"
        project.worker(runtime, runtime, node.url, "--concurrency", slots).wait_until(node, "ready")
    project.worker(RUST, RUST, node.address, "--concurrency", "32").wait_until(node, "ready")


@worker_case
def results(site: Site) -> None:
    values: list[object] = [
        None,
        True,
        -1,
        2**53 - 1,
        0.1,
        "",
        'ä\n"\\\0😀\u2028',
        [[]],
        {"b": 1, "a": {"": None}},
    ]
    assert site.shared.run("echo", *values) == values
    assert site.shared.run("add", 2, 3) == 5
    assert site.shared.run("nothing") is None
    tasks = site.shared.submit_many("add", [(number, 1) for number in range(50)])
    assert site.shared.results(tasks) == list(range(1, 51))
    with pytest.raises(ClientError, match="ResultExpired"):
        site.shared.result("1" * 32)


@worker_case
def context_describes_the_attempt(site: Site) -> None:
    task = site.shared.submit("describe", retries=4)
    *fields, token, traceparent = site.shared.result(task)
    attempt = site.shared.status(task)["attempts"]
    assert fields == [task, f"{site.runtime}.describe", attempt, 4]
    assert re.fullmatch(rf"[0-9a-f]{{32}}:\d+:{task}\.{attempt}", token)
    assert traceparent is None


@case
def task_without_a_worker_waits(site: Site) -> None:
    task = site.own.submit("echo")
    with pytest.raises(ClientError, match="TimeoutError"):
        site.own.result(task, timeout_s=0.2)
    assert site.own.status(task)["state"] == "queued"
    assert f"{site.app}.echo" in site.node.get(f"/v1/tasks/{task}/why")["reason"]
    site.own.cancel(task)
    assert failure(site.own, task).state == "cancelled"


@worker_case
def retry_delay_replaces_the_backoff(site: Site) -> None:
    task = site.shared.submit("postpone", "1500ms", retries=1, retry_backoff="5m")
    assert site.returned(task) == [0, 2]
    first, second = site.project.records.executions(task)
    assert second.start_ns - first.start_ns >= 1.49e9


@worker_case
def permanent_failure_is_not_retried(site: Site) -> None:
    task = site.shared.submit("reject", "no such order", retries=3)
    error = failure(site.shared, task)
    assert (error.state, error.message) == ("failed", "no such order")
    assert len(site.node.attempts(task)) == 1


@worker_case
def error_has_a_type_and_a_traceback(site: Site) -> None:
    task = site.shared.submit("charge", "declined", 1, retries=2, retry_backoff="10ms")
    error = failure(site.shared, task)
    assert (error.state, error.message) == ("dead", "declined")
    assert error.type in ("CardDeclined", "handlers.CardDeclined", "suite_worker::failing::CardDeclined")
    assert "authorize" in error.traceback
    assert len(site.node.attempts(task)) == 3

    # Truncation must neither split a character nor displace the frames.
    error = failure(site.shared, site.shared.submit("charge", "a😀", 50_000))
    assert error.message.startswith("a😀a😀")
    assert len(error.message.encode()) <= 512
    assert len(error.traceback.encode()) <= 4096
    assert "authorize" in error.traceback


@case
def chains_and_groups(site: Site) -> None:
    client = site.shared
    assert client.result(client.submit_plan(chain(step("add", 1, 2), pipe("add", 4), pipe("echo", 0)))) == [
        7,
        0,
    ]
    nested = chain(
        step("add", 1, 1), group(pipe("add", 1), chain(pipe("add", 2), pipe("add", 3))), pipe("echo")
    )
    assert client.result(client.submit_plan(nested)) == [[3, 7]]
    assert client.result(client.submit_plan(chain(group(), pipe("echo")))) == [[]]
    wide = chain(group(*(step("add", number, 0) for number in range(150))), pipe("echo", "last"))
    assert client.result(client.submit_plan(wide)) == [list(range(150)), "last"]
    broken = chain(group(step("add", 1, 1), step("reject", "no")), pipe("echo"))
    assert failure(client, client.submit_plan(broken)).state == "cancelled"


@worker_case
def large_payloads_and_results(site: Site) -> None:
    text = "é" * 40_000 + "x" * 10_000
    assert site.shared.run("repeat", text, 2) == text * 2
    # With its quotes, this is the largest result that is not a large value.
    largest = 256 * 1024 - 2
    piped = site.shared.submit_plan(chain(step("repeat", "x", largest), pipe("repeat", 1)))
    assert site.shared.result(piped) == "x" * largest
    piped = site.shared.submit_plan(chain(step("repeat", "x", largest + 1), pipe("repeat", 2)))
    assert site.shared.result(piped) == "x" * 2 * (largest + 1)
    assert site.shared.run("echo", text * 3) == [text * 3]
    oversized = site.shared.submit("repeat", "x" * 1024, 32 * 1024, retries=3)
    error = failure(site.shared, oversized)
    assert error.state == "failed" and str(32 << 20) in error.message
    assert len(site.node.attempts(oversized)) == 1


@case
def calls_the_other_sdk(site: Site) -> None:
    client = Client(site.clients[site.sdk], site.other_sdk)
    assert client.run("echo", "ä😀", 1.5, {"a": [None]}) == ["ä😀", 1.5, {"a": [None]}]
    plan = chain(group(step("add", 1, 2), step("nothing")), pipe("echo"))
    assert client.result(client.submit_plan(plan)) == [[3, None]]
    assert "authorize" in failure(client, client.submit("charge", "no", 1)).traceback
    native = Client(site.clients[site.other_sdk], site.other_sdk)
    assert client.submit("echo", key=site.app) == native.submit("echo", key=site.app)


@worker_case
def traceparent_reaches_handlers_and_their_submissions(site: Site) -> None:
    assert site.shared.run("describe", traceparent=TRACEPARENT)[-1] == TRACEPARENT
    _, kind, *_, inherited = site.shared.run("relay", site.other_sdk, "describe", [], traceparent=TRACEPARENT)
    assert (kind, inherited) == (f"{site.other_sdk}.describe", TRACEPARENT)


@worker_case
def headers_reach_handlers_in_both_languages(site: Site) -> None:
    for sdk, process in site.clients.items():
        client, expected = (
            Client(process, site.runtime),
            {"sdk": sdk, "tenant": {"name": "ä", "ids": [1, None]}},
        )
        assert client.run("headers") == expected
        assert client.results(client.submit_many("headers", [(), ()])) == [expected] * 2
        assert client.result(client.submit_plan(chain(step("nothing"), step("headers")))) == expected


@worker_case
def logs_are_not_stored_by_default(site: Site) -> None:
    task = site.shared.submit("chatter", "raise", 1)
    assert failure(site.shared, task).message == "no stock"
    assert "raise line" not in site.node.cli("task", "logs", task, check=False)


@case
def queue_keys(site: Site) -> None:
    first, second = (site.own.submit("echo", number, unique="item", debounce="100ms") for number in (1, 2))
    assert first == second
    assert json.loads(site.node.get(f"/v1/tasks/{first}")["spec"]["payload"])["args"] == [2]

    arguments = [(number, 50) for number in range(3)]
    tasks = site.shared.submit_many("work", arguments, rate="2/2s", rate_key=site.name)
    site.shared.results(tasks)
    assigned = sorted(site.node.attempts(task)[0]["assigned_ms"] for task in tasks)
    assert assigned[2] - assigned[0] >= 1990

    tasks = site.shared.submit_many("work", arguments, lock=site.name)
    site.shared.results(tasks)
    assert overlaps(site.project.started(task) for task in tasks) == []


@case
def jobs(site: Site) -> None:
    client, job = site.shared, f"{site.sdk}-fan-out"
    run = client.submit_job(job, key="once", parts=["a", "b c"], level=7)
    assert client.submit_job(job, key="once") == run
    local_time = site.node.get(f"/v1/tasks/{run}")["spec"]["nominal"]["local_time"]
    common = {"origin": None, "nominal": [local_time[:10], local_time, "UTC"], "inputs": []}
    assert client.result(run) == {
        "each": [
            {"args": [item, 7], "step": [run, job, "each", index], **common}
            for index, item in enumerate(["a", "b c"])
        ]
    }
    assert client.status(run)["state"] == "succeeded"
    with pytest.raises(ClientError, match=r"RequestError.*level"):
        client.submit_job(job, level="high")

    site.node.cli("schedule", "trigger", site.sdk)
    (view,) = site.node.get(f"/v1/tasks?job={site.sdk}-failing&without_steps=true")["tasks"]
    assert failure(client, view["id"]).state == "failed"
    steps = site.node.get(f"/v1/tasks?run={view['id']}")["tasks"]
    report = client.result(next(task["id"] for task in steps if task["spec"]["kind"].endswith("_step")))
    assert report["origin"] == [site.sdk, view["spec"]["origin"]["tick_ms"], True]
    assert report["args"] == [[3, None, None]]
    works, fails, skipped = report["inputs"]
    assert (works, skipped) == (["succeeded", 3, None], ["cancelled", None, ""])
    assert fails in (["failed", None, "CardDeclined"], ["failed", None, "handlers.CardDeclined"])
