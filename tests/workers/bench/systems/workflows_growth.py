"""The app of the parts `scaling` and `memory`. `workflows_growth.mjs` has the same async workflows."""

import os
from typing import Any

from taskd_worker import App, AsyncFlow, Flow


def define(name: str) -> tuple[App, dict[str, Any]]:
    app = App(name, edition="0.7")

    @app.task
    def pad(number: int, size: int) -> str:
        return str(number).rjust(size)

    @app.workflow
    async def sequence(flow: AsyncFlow, steps: int, size: int) -> int:
        total = 0
        for number in range(steps):
            text = await flow.run(f"step-{number}", pad.step(number, size))
            total += len(text) + int(text)
        return total

    @app.workflow
    def replayed_sequence(flow: Flow, steps: int, size: int) -> int:
        total = 0
        for number in range(steps):
            text = flow.run(f"step-{number}", pad.step(number, size))
            total += len(text) + int(text)
        return total

    @app.workflow
    async def approval(flow: AsyncFlow, number: int, size: int) -> int:
        text = await flow.run("draft", pad.step(number, size))
        approved: int = await flow.signal("approved")
        return len(text) + int(text) + approved

    return app, {"sequence": sequence, "replayed_sequence": replayed_sequence, "approval": approval}


app, _ = define(os.environ.get("SUITE_APP", "unused"))
