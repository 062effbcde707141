"""Gives `client.py` the workflows of `examples/workflows`."""

from typing import Any

from taskd_worker import App, Task
from worker import app, batch, cart, chat, subscription


def define(_name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    return app, {"batch": batch, "cart": cart, "chat": chat, "subscription": subscription}
