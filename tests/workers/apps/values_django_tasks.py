"""The tasks of values_django.py."""

from importlib import import_module
from typing import Any

from values_django import PACKAGE


def repeat(text: str, factor: int) -> str:
    return text * factor


def report(task_result: Any, **_: object) -> None:
    print("task_finished", task_result.status.name, flush=True)


repeat = import_module(PACKAGE).task(repeat)
import_module(f"{PACKAGE}.signals").task_finished.connect(report)
