"""The task of `test_cli_logs.py`."""

import time
from pathlib import Path

from taskd_worker import App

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
