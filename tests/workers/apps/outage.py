"""An application whose database is down until the file `recovered` exists."""

import logging
import os

from taskd_worker import App, context

app = App("shop")
# One byte for each failure, and one line for each success.
failures = os.open("failures", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
successes = os.open("successes", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
# The worker would otherwise log a gigabyte of tracebacks.
logging.getLogger("taskd_worker").addFilter(lambda record: not record.exc_info)


@app.task
async def store(order: str) -> int:
    if not os.path.exists("recovered"):
        os.write(failures, b".")
        raise ConnectionError('connection to server at "db.example.com", port 5432 failed: refused')
    os.write(successes, f"{context().id}\n".encode())
    return len(order)
