"""Two queues with a schedule each. `SUITE_RELEASE` is part of their names. `digests.mjs` is the same app."""

import os
from typing import Literal, cast

from marking import mark
from taskd_worker import App, context

EDITION = cast(Literal["0.6", "0.7"], os.environ["SUITE_EDITION"])

app = App(os.environ["SUITE_APP"], edition=EDITION, typed=False)


def record_tick() -> None:
    origin = context().origin
    assert origin is not None
    mark(context().kind, origin.schedule, round(origin.tick.timestamp()))


for queue in ("mail", "reports"):
    task = app.task(name=queue, queue=queue)(record_tick)
    app.schedule(f"{queue}-{os.environ['SUITE_RELEASE']}", os.environ["SUITE_CRON"], task.step())
