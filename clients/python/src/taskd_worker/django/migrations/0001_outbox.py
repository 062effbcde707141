from typing import Any

from django.db import migrations

from taskd_worker._outbox.sql import DIALECTS, Statements


def create(_: object, editor: Any) -> None:
    # Another application that shares the database may have created the tables.
    vendor = editor.connection.vendor
    if vendor in DIALECTS and "taskd_outbox" not in editor.connection.introspection.table_names():
        for statement in Statements().ddl(vendor):
            editor.execute(statement, params=None)


def drop(_: object, editor: Any) -> None:
    if editor.connection.vendor in DIALECTS:
        for table in ("taskd_outbox", "taskd_outbox_lease"):
            editor.execute(f"DROP TABLE IF EXISTS {table}")


class Migration(migrations.Migration):  # type: ignore[misc]
    operations = (migrations.RunPython(create, drop),)
