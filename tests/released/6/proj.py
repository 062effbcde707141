"""A Celery application for release 5. Run this file while a worker serves `--celery proj`.

The program stores results and records, leaves tasks in the queue `later`, and prints their IDs as JSON. If
`IDS` contains that JSON, it checks all of them, which requires a worker for both queues.
"""

import json
import os

from celery import Celery, chord, group
from celery.schedules import crontab

app = Celery("proj")
app.conf.update(
    broker_transport="taskd_worker.celery:Transport",
    broker_transport_options={"name": "proj", "priorities": "rabbitmq"},
    result_backend="taskd_worker.celery:Backend",
    beat_schedule={"nightly": {"task": "double", "schedule": crontab(minute=0, hour=4), "args": [50]}},
)


@app.task(name="double", acks_late=True, taskd_options={"fair": "{number}"})
def double(number):
    with open("doubled", "a") as doubled:
        print(number, file=doubled)
    return 2 * number


@app.task(name="total")
def total(numbers):
    return sum(numbers)


@app.task(name="fail")
def fail():
    raise KeyError("missing")


@app.task(name="postpone", bind=True)
def postpone(self):
    if not self.request.retries:
        raise self.retry(countdown=0, queue="later")
    return self.request.retries


def begin():
    results = {
        "retry": postpone.delay(),
        "success": double.delay(1),
        "failure": fail.delay(),
        "forgotten": double.delay(2),
        "group": group(double.s(3), double.s(4))(),
        "chord": chord([double.s(5), double.s(6).set(queue="later")])(total.s()),
        "chain": (double.s(7) | double.s().set(queue="later") | double.s())(),
        "revoked": double.apply_async([8], queue="later"),
    }
    for name in ("success", "failure", "forgotten", "group"):
        results[name].get(timeout=60, propagate=False)
    assert results["chord"].parent.results[0].get(60) == 10
    assert results["chain"].parent.parent.get(60) == 14
    results["forgotten"].forget()
    results["group"].save()
    results["revoked"].revoke()
    app.backend.store_result("external", {"percent": 40}, "PROGRESS")
    fail.apply_async(task_id="reused").get(60, propagate=False)
    assert double.apply_async([9], task_id="reused").get(60) == 18
    return json.dumps({name: result.id for name, result in results.items()})


def finish(ids):
    for name, expected in {"success": 2, "chord": 22, "chain": 56, "retry": 1}.items():
        assert app.AsyncResult(ids[name]).get(60) == expected, name
    for name, expected in {"failure": "FAILURE", "forgotten": "PENDING", "revoked": "REVOKED"}.items():
        assert app.AsyncResult(ids[name]).state == expected, name
    assert repr(app.AsyncResult(ids["failure"]).result) == "KeyError('missing')"
    assert app.GroupResult.restore(ids["group"]).get(timeout=60) == [6, 8]
    external = app.AsyncResult("external")
    assert (external.state, external.info) == ("PROGRESS", {"percent": 40})
    assert app.AsyncResult("reused").get(60) == 18
    assert double.apply_async([10], task_id="reused").get(60) == 20
    return "all as it was"


if __name__ == "__main__":
    print(finish(json.loads(os.environ["IDS"])) if "IDS" in os.environ else begin())
