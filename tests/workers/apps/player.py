"""Runs the programs in `programs.json`, sends their events, and writes `APP.json`: `player.py APP MODE`.

The mode is `node`, or `eager` or `lazy` for test mode. `player.mjs` is the counterpart.
"""

import json
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from interpreter import define
from taskd_worker import TaskdError

CONCURRENCY = 8

name, mode = sys.argv[1:]
app, interpret = define(name)


def play(program: dict[str, Any]) -> object:
    handle = interpret.submit(program["operations"], [])
    try:
        for round in program["rounds"]:
            handle.get(round["name"], timeout="60s")
            gate: Any = ["signal", round["name"], None]
            for event in [gate, *round["events"]] if round["is_live"] else [*round["events"], gate]:
                match event:
                    case ["signal", signal, value]:
                        handle.signal(signal, value)
                    case ["send", topic, value, key]:
                        handle.send(topic, value, key=key)
        return {"trace": handle.result("60s"), "published": handle.get("latest")}
    except (TaskdError, TimeoutError, RuntimeError) as error:
        return repr(error)


programs = json.loads(Path("programs.json").read_text())
if mode == "node":
    with ThreadPoolExecutor(CONCURRENCY) as pool:
        results = list(pool.map(play, programs))
else:
    with app.testing(eager=mode == "eager"):
        results = list(map(play, programs))
Path(f"{name}.json").write_text(json.dumps(results))
