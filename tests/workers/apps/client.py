"""Calls the Python client for each JSON request on standard input. `client.mjs` accepts the same requests."""

import dataclasses
import importlib
import json
import math
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from taskd_worker import App, TaskFailed, chain, group

apps: dict[str, tuple[App, dict[str, Any]]] = {}
output = threading.Lock()
stalled: list[object] = []


def build(tasks: dict[str, Any], plan: dict[str, Any]) -> Any:
    if "chain" in plan:
        return chain(*(build(tasks, part) for part in plan["chain"]))
    if "group" in plan:
        return group(build(tasks, part) for part in plan["group"])
    task = tasks[plan["task"]].using(**plan["options"])
    return (task.pipe if plan["pipe"] else task.step)(*plan["args"])


def read(app: App, request: dict[str, Any]) -> list[object]:
    events: list[object] = []
    remaining = request["size"] or math.inf
    for event in app.handle(request["id"]).stream(after=request["after"], timeout=request["timeout"]):
        events.append(dataclasses.asdict(event))
        remaining -= len(event.text.encode())
        if remaining <= 0:
            break
    return events


def stall(app: App, request: dict[str, Any]) -> None:
    readers = [app.handle(request["id"]).stream() for _ in range(request["readers"])]
    stalled.extend(readers)
    with ThreadPoolExecutor(100) as threads:
        list(threads.map(next, readers))


def call(app: App, tasks: dict[str, Any], request: dict[str, Any]) -> Any:
    match request["call"]:
        case "submit":
            return tasks[request["task"]].using(**request["options"]).submit(*request["args"]).id
        case "submit_many":
            task = tasks[request["task"]].using(**request["options"])
            return [handle.id for handle in task.submit_many(map(tuple, request["args"]))]
        case "submit_plan":
            return build(tasks, request["plan"]).submit().id
        case "submit_job":
            return app.job(request["job"]).using(key=request["key"]).submit(**request["params"]).id
        case "result":
            return app.handle(request["id"]).result(timeout=request["timeout"])
        case "results":
            return app.results([app.handle(task) for task in request["ids"]], timeout=request["timeout"])
        case "status":
            status = app.handle(request["id"]).status()
            return {name: getattr(status, name) for name in ("state", "attempts", "percent", "message")}
        case "cancel":
            return app.handle(request["id"]).cancel()
        case "signal":
            return app.handle(request["id"]).signal(request["name"], request["value"])
        case "send":
            return app.handle(request["id"]).send(request["topic"], request["value"], key=request["key"])
        case "send_or_start":
            workflow = build(tasks, request["plan"])
            return workflow.send_or_start(request["topic"], request["value"], key=request["key"]).id
        case "get":
            return app.handle(request["id"]).get(request["name"], timeout=request["timeout"])
        case "stream":
            return read(app, request)
        case "stall":
            return stall(app, request)
    raise NotImplementedError(request["call"])


def respond(request: dict[str, Any]) -> None:
    response: dict[str, Any]
    try:
        response = {"value": call(*apps[request["app"]], request)}
    except TaskFailed as error:
        fields = {name: getattr(error, name) for name in ("state", "type", "message", "traceback")}
        response = {"error": {"name": "TaskFailed", **fields}}
    except Exception as error:  # noqa: BLE001
        status = getattr(error, "status", None)
        response = {"error": {"name": type(error).__name__, "message": str(error), "status": status}}
    with output:
        print(json.dumps({"number": request["number"], **response}), flush=True)


with ThreadPoolExecutor(64) as pool:
    for line in sys.stdin:
        received = json.loads(line)
        if received["app"] not in apps:
            apps[received["app"]] = importlib.import_module(received["module"]).define(received["app"])
        pool.submit(respond, received)
