"""An app that sets up its frameworks on import, as applications written for Celery do."""

import json
import logging.handlers
import os
import queue
import sqlite3
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import flask
import flask_sqlalchemy
import sentry_sdk
import sqlalchemy
from django.conf import settings
from django.core.cache import caches
from django.db import connection
from hazards import note, wait_for
from taskd_worker import App


class FileTransport(sentry_sdk.Transport):
    def capture_envelope(self, envelope: Any) -> None:
        if event := envelope.get_event():
            note("events", json.dumps(event))


sentry_sdk.init("http://key@127.0.0.1/1", transport=FileTransport, auto_enabling_integrations=False)
app = App("storefront")

web = flask.Flask("storefront")
web.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.getcwd()}/flask.db"
db = flask_sqlalchemy.SQLAlchemy(web)
web.app_context().push()
flask.g.currency = "EUR"
flask.g.client = client = threading.Event()
flask.g.ledger = sqlite3.connect(":memory:")
sqlalchemy.event.listen(db.engine, "connect", lambda _, record: record.info.update(pid=os.getpid()))
db.session.connection()
db.engine.connect().close()

database = {"ENGINE": "django.db.backends.sqlite3", "NAME": "django.db", "CONN_MAX_AGE": None}
settings.configure(DATABASES={"default": database})
connection.cursor().execute("create temporary table imported (id)")
caches["default"].get("key")

executor = ThreadPoolExecutor(1)
executor.submit(int).result()
records: queue.Queue[Any] = queue.Queue()
logging.handlers.QueueListener(records, logging.FileHandler("queued")).start()
logging.getLogger("queued").addHandler(logging.handlers.QueueHandler(records))


@web.teardown_appcontext
def close(_: object) -> None:
    flask.g.pop("ledger", None)
    flask.g.pop("client", threading.Event()).set()


@app.task
def visit(name: str, other: str) -> dict[str, Any]:
    db.session.info.setdefault("visits", []).append(name)
    vars(caches["default"]).setdefault("threads", []).append(threading.get_native_id())
    note(name, "")
    wait_for(other)
    executor.submit(logging.getLogger("queued").warning, name).result()
    assert flask.g.currency == "EUR"
    assert (flask.g.client, client.is_set(), "ledger" in flask.g) == (client, False, False)
    assert db.session.connection().info["pid"] == os.getpid()
    assert not connection.cursor().execute("select * from sqlite_temp_master").fetchall()
    return {"session": db.session.info["visits"], "cache": caches["default"].threads}


@app.task
def crash() -> None:
    os._exit(7)


@app.task
def hang() -> None:
    time.sleep(600)
