"""Calls between Rust and each SDK. These cases use the shared workers of `calls`."""

from typing import Any

from harness.sdks import RUST, Client, chain, group, pipe, step

from .site import Site, failure, rust_case, sdk_case

RESIZED = {"volume": "v1", "gib": 2, "online": False}


def caller(site: Site) -> Client:
    """Starts a worker for `apps/calling_rust.py` or its counterpart, and returns its client."""
    site.worker(module="calling_rust")
    return Client(site.clients[site.sdk], site.app, "calling_rust")


@sdk_case
def sdk_calls_rust(site: Site) -> None:
    client = Client(site.clients[site.sdk], RUST)
    assert client.run("echo", "ä😀", 1.5, {"a": [None]}) == ["ä😀", 1.5, {"a": [None]}]
    plan = chain(step("add", 1, 2), group(pipe("add", 4), step("nothing")), pipe("echo"))
    assert client.result(client.submit_plan(plan)) == [[7, None]]
    error = failure(client, client.submit("charge", "no", 1))
    assert (error.state, error.type, error.message) == ("failed", "suite_worker::failing::CardDeclined", "no")

    results = caller(site).run("conventions")
    forms = ["positional", "object", "chain", *(["keyword", "mixed"] if site.sdk == "python" else [])]
    assert results == dict.fromkeys(forms, RESIZED)


@sdk_case
def workflow_runs_rust_steps(site: Site) -> None:
    assert caller(site).run("grow") == {"resized": RESIZED, "total": 5, "error": "no space"}


@sdk_case
def rust_calls_sdk(site: Site) -> None:
    def call(task: str, request: object) -> Any:
        return Client(site.clients[site.sdk], RUST).run("relay", site.sdk, task, request)

    assert call("add", [2, 3]) == 5
    assert call("nothing", None) is None
    assert call("echo", [1, 2]) == [[1, 2]]
    # Python receives the fields of a struct as keyword arguments, and TypeScript as one object.
    fields = {"count": 2, "text": "ä😀"}
    assert call("named", fields) == ("ä😀ä😀" if site.sdk == "python" else [fields])

    assert call("echo", "a result of another type") == {"error": "Invalid", "task": None}
    error = call("charge", ["declined", 1])
    task = error["task"]
    assert (error["error"], task["state"], task["message"]) == ("TaskFailed", "failed", "declined")
    assert task["type"] in ("CardDeclined", "handlers.CardDeclined")
    assert "authorize" in task["traceback"]


@sdk_case
def rust_client_starts_a_trace(site: Site) -> None:
    traceparent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    _, kind, *_, received = Client(site.clients[site.sdk], RUST).run("relay", site.sdk, "trace", traceparent)
    assert (kind, received) == (f"{site.sdk}.describe", traceparent)


@rust_case
def job_passes_parameters_and_results(site: Site) -> None:
    assert site.shared.result(site.shared.submit_job("rust-sum", first=7)) == {"total": 13}
