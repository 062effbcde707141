"""A workflow whose function is parked at each wait. `parking.mjs` has the same."""

import asyncio
import os
import secrets
from typing import Any

from marking import mark
from taskd_worker import App, AsyncFlow, Task


def define(name: str) -> tuple[App, dict[str, Task[..., Any]]]:
    app = App(name, edition="0.7", typed=False, request_timeout=60)
    marked = app.task(mark)

    @app.workflow
    async def relay(flow: AsyncFlow, tag: str, legs: int) -> object:
        """Runs two concurrent chains of steps, which wait for a signal halfway.

        Returns the last result of each chain, and the call of the function that began each leg on the left.
        """
        call, calls = secrets.token_hex(8), []
        signal = flow.start_signal("continue")

        async def run(side: str) -> object:
            baton: object = None
            for leg in range(legs):
                if side == "left":
                    calls.append(await flow.value(f"call-{leg}", lambda: call))
                if leg == legs // 2:
                    baton = [baton, await signal]
                baton = await flow.run(f"{side}-{leg}", marked.step(tag, f"{side}-{leg}", baton))
            return baton

        left, right = await asyncio.gather(run("left"), run("right"))
        return {"left": left, "right": right, "calls": calls}

    return app, {"relay": relay}


app, _ = define(os.environ.get("SUITE_APP", "unused"))
