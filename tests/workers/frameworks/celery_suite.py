"""A pytest plugin that runs Celery's integration tests with `taskd-worker` in place of Celery's test worker.

`SUITE_SHARD`, such as `0/2`, selects a part of the tests. With `TASKD_URL`, the tests run on taskd, and this
module is also the worker's application.

Celery's test worker is a thread of the test process, and some tests observe its signals, its log and its
state. The worker therefore relays those observations through the Redis server that the tests' tasks use.
"""

import contextlib
import logging
import os
import pickle
import subprocess
import sys
import threading

import kombu
import pytest
from celery import signals
from celery.app.backends import BACKEND_ALIASES
from celery.contrib.testing import app as testing
from celery.contrib.testing import worker
from celery.worker import state
from celery.worker.request import Request
from redis import Redis
from t.integration import tasks

pytest_plugins = ["celery.contrib.pytest"]

# The tests of Celery 5.4 import this plugin, which is now part of pytest.
sys.modules.setdefault("pytest_subtests", pytest)

TRANSPORT = "taskd_worker.celery:Transport"
TIMEOUT_S = 60

# A quarter of the tests skip themselves unless the backend's name starts with `redis`.
BACKEND = "redis-replacement"
BACKEND_ALIASES[BACKEND] = "taskd_worker.celery:Backend"


def connect_to_redis():
    """The client's default timeout interrupts the tests' blocking reads, and could lose an observation."""
    return Redis(os.environ["REDIS_HOST"], int(os.environ["REDIS_PORT"]), socket_timeout=None)


redis = connect_to_redis()
tasks.get_redis_connection = connect_to_redis


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests():
    if "TASKD_URL" in os.environ:
        os.environ["TEST_BACKEND"] = BACKEND
        testing.DEFAULT_TEST_CONFIG["broker_transport"] = TRANSPORT
        worker.start_worker = start_worker


def pytest_collection_modifyitems(items):
    shard, count = map(int, os.environ["SUITE_SHARD"].split("/"))
    items[:] = items[shard::count]


@contextlib.contextmanager
def start_worker(app, **_):
    worker.setup_app_for_worker(app, "error", None)
    threading.Thread(target=replay_observations, args=(app,), daemon=True).start()
    command = [
        sys.executable,
        "-m",
        "taskd_worker",
        "run",
        "--celery",
        f"{__name__}:app",
        "--concurrency",
        "1",
    ]
    with open(os.path.join(os.environ["SUITE_DIRECTORY"], "worker.log"), "ab") as log:
        process = subprocess.Popen(command, stdout=log, stderr=log)
    try:
        assert app.send_task("celery.ping").get(timeout=TIMEOUT_S) == "pong"
        yield process
    finally:
        process.kill()
        process.wait()


def replay_observations(app):
    while True:
        kind, value = pickle.loads(redis.blpop("observations")[1])
        if kind == "received":
            signals.task_received.send(sender=None, request=Request(kombu.Message(**value), app=app))
        elif kind == "succeeded":
            state.successful_requests.add(value)
        else:
            logging.getLogger(value["name"]).handle(logging.makeLogRecord(value))
        redis.rpush("replayed", "")


def relay(kind, value):
    redis.rpush("observations", pickle.dumps((kind, value)))
    redis.blpop("replayed", TIMEOUT_S)


class LogRelay(logging.Handler):
    def emit(self, record):
        relay("logged", {**vars(record), "exc_info": None})


def on_received(request, **_):
    names = ("body", "content_type", "content_encoding", "headers", "properties", "delivery_info")
    relay("received", {name: getattr(request.message, name) for name in names})


def on_success(sender, **_):
    relay("succeeded", sender.request.id)


def __getattr__(name):
    if name != "app":
        raise AttributeError(name)
    config = {"broker_transport": TRANSPORT, "result_backend": BACKEND, "result_extended": True}
    app = globals()["app"] = testing.TestApp(config=config, enable_logging=True)
    app.register_task(tasks.ClassBasedAutoRetryTask)
    signals.task_received.connect(on_received)
    signals.task_success.connect(on_success)
    for logger in ("celery.app.trace", "celery.worker.strategy"):
        logging.getLogger(logger).addHandler(LogRelay())
    return app
