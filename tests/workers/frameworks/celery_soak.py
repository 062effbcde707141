"""The Celery application of the soak. Each call of `finish` appends its number to the file `calls`."""

import time

from celery import Celery, Task, chord
from celery.canvas import Signature
from kombu.exceptions import OperationalError
from taskd_worker import RequestError

# The errors of a client during an outage.
UNAVAILABLE = (OperationalError, RequestError)

app = Celery("canvas")
app.conf.update(
    broker_transport="taskd_worker.celery:Transport",
    result_backend="taskd_worker.celery:Backend",
    broker_transport_options={"name": "canvas", "priorities": "rabbitmq"},
    # This ends a chord whose publication a fault has interrupted.
    result_expires=60,
)


@app.task(name="add", acks_late=True)
def add(left: int, right: int) -> int:
    time.sleep(0.5)
    return left + right


@app.task(name="flaky", bind=True, acks_late=True)
def flaky(self: Task, number: int) -> list[int]:
    if self.request.retries < 2:
        raise self.retry(countdown=1)
    return [number, self.request.retries]


@app.task(name="finish")
def finish(value: object, number: int, seconds: float = 0) -> object:
    with open("calls", "a") as file:
        file.write(f"\t{number}\n")
    time.sleep(seconds)
    return value


def signature(shape: str, number: int) -> Signature:
    """Chains and chords end with `finish`, so that its calls reveal a step that is published twice."""
    return {
        "early acks": finish.s(number, number, 4),
        "late acks": add.s(number, 1),
        "retries": flaky.s(number),
        "chains": add.s(number, 1) | add.s(2) | finish.s(number),
        "chords": chord([flaky.s(number), add.s(number, 1), add.s(number, 2)], finish.s(number)),
    }[shape]
