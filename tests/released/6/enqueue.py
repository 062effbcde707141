"""Creates a PostgreSQL outbox with the SDK of release 5, adds a row for `ledger`, and prints its ID."""

import os

import psycopg
from taskd_worker import App, Outbox

app = App(os.environ["SUITE_APP"])
outbox = Outbox(app, os.environ["SUITE_DATABASE"])


@app.task(retries=2, priority=3, fair="{value}")
def note(value: str) -> str:
    return value


outbox.create_table()
with psycopg.connect(os.environ["SUITE_DATABASE"]) as connection:
    print(outbox.add(connection, note.using(key="k", delay="1ms").step("kept")).id)
