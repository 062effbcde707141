"""A workflow whose version 2 reads a new field. `pricing.mjs` is the counterpart. Both run on release 0.5."""

import os
from typing import Any

from taskd_worker import App, Flow, Task

VERSION = int(os.environ.get("SUITE_VERSION", "2"))


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, request_timeout=60)

    @app.task
    def echo(value: object) -> object:
        return value

    @app.workflow(version=VERSION)
    def price(flow: Flow, order: dict[str, Any]) -> object:
        return flow.run("charge", echo.step(100 - order["discount"] if VERSION >= 2 else 100))

    @app.workflow
    def parent(flow: Flow, order: dict[str, Any]) -> object:
        child = flow.start("price", price.using(delay="1h").step(order))
        flow.publish("begun", True)
        return child.result()

    @app.workflow
    def renew(flow: Flow, order: dict[str, Any] | None) -> None:
        if order:
            flow.cleanup("close", echo.using(delay="1h").step(None))
            flow.publish("begun", True)
            flow.restart(None)
        if VERSION < 2:
            raise ValueError("cannot renew")

    return app, {"echo": echo, "price": price, "parent": parent, "renew": renew}


app, _ = define(os.environ.get("SUITE_APP", "unused"))
