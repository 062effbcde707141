"""The tasks of `test_cli_logs.py`."""

import time
from pathlib import Path

from taskd_worker import App, Flow

app = App("logs", edition="0.7")


@app.task
def count(gate: str) -> int:
    """Prints consecutive numbers until the file `gate` exists, and returns how many."""
    number = 0
    while not Path(gate).exists():
        print(f"line {number}")
        number += 1
        time.sleep(0.02)
    return number


@app.task
def say(turn: int) -> None:
    print(f"turn {turn}")


@app.workflow
def turns(flow: Flow, turn: int = 0) -> None:
    """Restarts after each of its first steps, which all have one name."""
    flow.run("say", say.step(turn))
    if turn < 3:
        flow.restart(turn + 1)
