"""The Python SDK's outbox with each database library and migration tool, and its offline checks."""

import asyncio
import contextlib
import json
import os
import re
import runpy
import sys
from collections.abc import Iterator, Sequence
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest import mock

import psycopg
import pytest
import sqlalchemy
from conftest import provided
from harness.cluster import Node, single_node
from harness.outbox import COMMANDS, Ledger
from harness.postgres import Postgres
from harness.processes import DEADLINE_S, Process, free_port, run
from harness.python_libraries import Libraries, resolved
from sqlalchemy import orm
from taskd_worker import App, Outbox, RequestError, Task
from taskd_worker._outbox import admission, url

# SQLModel warns about some methods of its sessions.
pytestmark = pytest.mark.filterwarnings("error::DeprecationWarning")

HERE = Path(__file__).parent
SAMPLE = ("psycopg2", "asyncpg", "sqlalchemy_one_bind", "sqlalchemy_several_binds", "sqlmodel_async")
AWKWARD = "it's :rows %s %(rows)s $1 ? \\ \x00 é \U0001f600"

# The columns, constraints, indexes and storage parameters of the tables in a schema.
CATALOG = """
    WITH tables AS (SELECT * FROM pg_class WHERE relnamespace = %s::regnamespace AND relname LIKE 'taskd%%')
    SELECT concat_ws(' ', relname, attnum, attname, atttypid, attnotnull, attcollation, atthasdef)
        FROM tables JOIN pg_attribute ON attrelid = tables.oid WHERE relkind = 'r' AND attnum > 0
    UNION SELECT conname || pg_get_constraintdef(pg_constraint.oid)
        FROM tables JOIN pg_constraint ON conrelid = tables.oid
    UNION SELECT regexp_replace(pg_get_indexdef(oid), ' ON \\w+\\.', ' ON ') FROM tables WHERE relkind = 'i'
    UNION SELECT unnest(reloptions) FROM tables"""


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    with contextlib.ExitStack() as opened:
        yield Postgres(opened, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")


@pytest.fixture(scope="module")
def node(taskd: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings = {"coordination.session_timeout": "20s"}
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), settings)) as started:
        yield started


@pytest.fixture
def ledger(
    stack: contextlib.ExitStack, tmp_path: Path, postgres: Postgres, node: Node, npm_package: Path
) -> Ledger:
    """A database without tables."""
    return Ledger(stack, tmp_path, postgres, node.url, "python")


def shop(ledger: Ledger, connect: Any = None, schema: str | None = None) -> tuple[Outbox, Task[..., Any]]:
    """Returns an outbox in the ledger's database, and the ledger's task that returns its argument."""
    app = App(ledger.app, url=ledger.env["TASKD_URL"], token="")
    return Outbox(app, connect or ledger.database, schema=schema), app.task(name="note")(lambda value: value)


def ids(ledger: Ledger, table: str = "taskd_outbox") -> list[str]:
    return [id for (id,) in ledger.sql(f"SELECT id FROM {table} WHERE state <> 'owner' ORDER BY due_at")]


def catalog(ledger: Ledger, schema: str) -> set[str]:
    return {entry for (entry,) in ledger.sql(CATALOG, schema)}


@pytest.mark.parametrize(
    "names",
    [pytest.param(SAMPLE, id="sample"), pytest.param(Libraries.NAMES, id="all", marks=pytest.mark.long)],
)
def test_each_library_commits_and_rolls_back(ledger: Ledger, names: Sequence[str]) -> None:
    shop(ledger)[0].create_table()
    committed: dict[str, str] = {}

    async def check(name: str, stack: contextlib.AsyncExitStack) -> None:
        outbox, note = shop(ledger)
        connection, is_async, end = await getattr(Libraries(stack, ledger.database, outbox), name)()
        sync: list[Any] = [outbox.add, outbox.add_many]
        asynchronous: list[Any] = [outbox.aadd, outbox.aadd_many]
        add, add_many = asynchronous if is_async else sync
        for action in ("rollback", "commit"):
            with pytest.raises(TypeError, match=r"use `(await )?outbox\.a?add"):
                await resolved((sync if is_async else asynchronous)[0](connection, note.step("no")))
            values = [f"{name} {action} {number} {AWKWARD}" for number in range(3)]
            handles = [await resolved(add(connection, note.step(values[0])))]
            handles += await resolved(add_many(connection, map(note.step, values[1:])))
            assert ids(ledger) == list(committed), name
            await resolved(end(action))
            if action == "commit":
                committed.update(zip((handle.id for handle in handles), values, strict=True))
            assert ids(ledger) == list(committed), name

    async def main() -> None:
        for name in names:
            async with contextlib.AsyncExitStack() as stack:
                await check(name, stack)

    asyncio.run(main())
    ledger.start("run")
    app = shop(ledger)[1]._app
    assert app.results(map(app.handle, committed), DEADLINE_S) == list(committed.values())
    assert sorted(note[0] for note in ledger.notes()) == sorted(committed)


def test_no_handle_is_returned_without_a_row(stack: contextlib.ExitStack, ledger: Ledger) -> None:
    outbox, note = shop(ledger)
    outbox.create_table()
    engine, other = sqlalchemy.create_engine("sqlite://"), sqlalchemy.create_engine("sqlite://")
    for connection in (None, mock.MagicMock(), mock.AsyncMock(), engine, orm.sessionmaker(engine)):
        with pytest.raises(TypeError, match="session of your transaction"):
            outbox.add(connection, note.step(1))
        with pytest.raises(TypeError, match="session of your transaction"):
            asyncio.run(outbox.aadd(connection, note.step(1)))
    with pytest.raises(TypeError, match="no bind for the outbox"):
        outbox.add(orm.Session(binds={int: engine, str: other}), note.step(1))

    async def add_to_pool() -> None:
        async with import_module("asyncpg").create_pool(ledger.database, min_size=0) as pool:
            await outbox.aadd(pool, note.step(1))

    with pytest.raises(TypeError, match="session of your transaction"):
        asyncio.run(add_to_pool())
    ledger.sql("""
        CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER skip BEFORE INSERT ON taskd_outbox FOR EACH ROW EXECUTE FUNCTION skip()""")
    with pytest.raises(RuntimeError, match="inserted 0 of 1 rows"):
        outbox.add(stack.enter_context(psycopg.connect(ledger.database)), note.step(1))


def test_bulk_insertion_into_a_schema_needs_only_insert(ledger: Ledger) -> None:
    outbox, note = shop(ledger, schema="Task-D")
    outbox.create_table()
    ledger.sql(f"""
        CREATE ROLE {ledger.app};
        GRANT USAGE ON SCHEMA "Task-D" TO {ledger.app};
        GRANT INSERT ON "Task-D".taskd_outbox TO {ledger.app}""")
    steps = [note.step(number) for number in range(2100)]
    with psycopg.connect(ledger.database, autocommit=True) as connection:
        connection.execute(f"SET ROLE {ledger.app}")
        with pytest.raises(ValueError, match=r"key, with its prefix, has \d+ bytes"):
            outbox.add_many(connection, [*steps, note.using(key="k" * 256).step(0)])
        assert outbox.add_many(connection, []) == []
        handles = outbox.add_many(connection, steps)
    assert ids(ledger, '"Task-D".taskd_outbox') == [handle.id for handle in handles]
    # Outside a transaction, each statement has its own transaction ID.
    assert ledger.sql('SELECT count(DISTINCT xmin::text) FROM "Task-D".taskd_outbox') == [(3,)]
    assert handles[-1].status().state == "queued"


def test_the_offline_checks_agree_with_the_cluster(node: Node) -> None:
    text = (HERE / "admission.json").read_text()
    cases = json.loads(re.sub(r"\{(.)\*(\d+)\}", lambda match: match[1] * int(match[2]), text))

    def verdicts(fields: dict[str, Any]) -> tuple[str, str]:
        task = {"kind": "admission.task", "worker": True, "payload": "{}", **fields}
        with node.open("/v1/tasks", {"tasks": [task]}) as response:
            body = json.load(response)
        assert response.status in (200, 201, 207, 400, 422), body
        cluster = "invalid" if response.status >= 400 or body["tasks"][0].get("error") else "valid"
        try:
            admission.check(task)
        except ValueError:
            return cluster, "invalid"
        return cluster, "valid"

    for expected in ("valid", "invalid"):
        assert cases[expected]
        wrong = [
            (found, fields) for fields in cases[expected] if set(found := verdicts(fields)) != {expected}
        ]
        assert not wrong, f"expected {expected}, but the cluster and the SDK found: {wrong!r:.2000}"


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("postgres://a:b?c+d@h/db?options=-cx%3D+1&ssl=true", "a:b?c+d@h/db?options=-cx%3D+1&ssl=true"),
        ("postgresql+asyncpg://h/db?ssl=verify_full", "h/db?sslmode=verify-full"),
        ("postgresql+asyncpg://h/db?prepared_statement_cache_size=0", "h/db"),
        ("postgresql+psycopg:///db?host=a:1&host=b:2", "/db?host=a,b&port=1,2"),
        ("postgresql+psycopg:///db?host=%2Frun%2Fpg&port=1", "/db?port=1&host=/run/pg"),
        ("postgresql+psycopg2://h/db?options=-c+x%3D1", "h/db?options=-c%20x%3D1"),
        (sqlalchemy.URL.create("postgresql", "a", "p @/+", "h", database="db"), "a:p%20%40%2F+@h/db"),
    ],
)
def test_urls_of_sqlalchemy_are_converted(given: Any, expected: str) -> None:
    assert url.parse(given) == url.LibpqUrl(f"postgresql://{expected}")


def test_the_outbox_connects_with_an_engines_url_or_psycopg2(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = ledger.database.replace(":", "+asyncpg:", 1) + "?ssl=prefer&prepared_statement_cache_size=0"
    shop(ledger, sqlalchemy.make_url(text))[0].create_table()
    # The server has no certificate.
    with pytest.raises(RequestError, match="SSL was required"):
        shop(ledger, text.replace("prefer", "require"))[0].create_table()
    with psycopg.connect(ledger.database) as connection:
        id = (adding := shop(ledger))[0].add(connection, adding[1].step(1)).id
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "psycopg", None)
        handle = shop(ledger, text)[1].handle(id)
        assert handle.status().state == "queued"
        with pytest.raises(RequestError, match="invalid database URL") as raised:
            shop(ledger, f"postgresql://bob:se%cret@127.0.0.1:{free_port()}/shop")[0].create_table()
        assert "cret" not in str(raised.value)
    others = "datname = current_database() AND pid <> pg_backend_pid()"
    assert (True,) in ledger.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")
    handle.cancel()
    assert ledger.states() == {"cancelled": 1}


@pytest.mark.parametrize("schema", [None, "taskd"])
def test_alembic_creates_and_keeps_the_tables(
    stack: contextlib.ExitStack, ledger: Ledger, schema: str | None
) -> None:
    autogenerate, alembic = import_module("alembic.autogenerate"), import_module("alembic.migration")
    convention = {"ck": "ck_%(constraint_name)s", "pk": "pk_%(table_name)s", "ix": "ix_%(column_0_label)s"}
    metadata = sqlalchemy.MetaData(naming_convention=convention)
    outbox = shop(ledger, schema=schema)[0]
    assert outbox.define_tables(metadata) is outbox.define_tables(metadata)
    engine = sqlalchemy.create_engine(ledger.database.replace(":", "+psycopg:", 1))
    stack.callback(engine.dispose)

    revision = ledger.directory / "revision.py"

    def revise() -> Any:
        """Generates a revision, runs its source code, and returns its operations."""
        with engine.begin() as connection:
            context = alembic.MigrationContext.configure(connection, opts={"include_schemas": bool(schema)})
            operations = autogenerate.produce_migrations(context, metadata).upgrade_ops
            source = autogenerate.render_python_code(operations, migration_context=context)
            names = {"op": import_module("alembic.operations").Operations(context), "sa": sqlalchemy}
            revision.write_text(f"def upgrade():\n    {source}")
            runpy.run_path(str(revision), names)["upgrade"]()
            return operations.ops

    outbox.create_table()
    expected = catalog(ledger, schema or "public")
    assert len(expected) > 25 and revise() == []
    metadata.drop_all(engine)
    assert revise() and catalog(ledger, schema or "public") == expected
    metadata.drop_all(engine)
    metadata.create_all(engine)
    assert catalog(ledger, schema or "public") == expected


def test_the_metadata_works_in_sqlite(stack: contextlib.ExitStack, tmp_path: Path, ledger: Ledger) -> None:
    engine = sqlalchemy.create_engine(f"sqlite:///{tmp_path}/shop.db?timeout=5")
    stack.callback(engine.dispose)
    outbox, note = shop(ledger, engine.url)
    outbox.define_tables(metadata := sqlalchemy.MetaData())
    metadata.create_all(engine)
    with orm.Session(engine) as session, session.begin():
        handles = outbox.add_many(session, [note.step(1), note.using(delay="1h").step(2)])
    assert [handle.status().state for handle in handles] == ["queued", "scheduled"]


class DjangoSite:
    """The project in `frameworks/django_outbox`."""

    def __init__(self, ledger: Ledger, postgres: Postgres, **database: object) -> None:
        settings = {"ENGINE": "django.db.backends.postgresql", "NAME": ledger.app, **database}
        self.directory = ledger.directory
        self.env = ledger.env | postgres.env
        self.env["PYTHONPATH"] += f"{os.pathsep}{HERE / 'frameworks'}"
        self.env |= {"DJANGO_SETTINGS_MODULE": "django_outbox.settings", "SUITE_DJANGO": json.dumps(settings)}

    def run(self, module: str, *arguments: str) -> str:
        return run([sys.executable, "-m", module, *arguments], self.directory, self.env)


@pytest.mark.parametrize(
    ("engine", "migrate"),
    [
        ("postgresql", False),
        pytest.param("postgresql", True, marks=pytest.mark.long),
        pytest.param("sqlite3", False, marks=pytest.mark.long),
        pytest.param("sqlite3", True, marks=pytest.mark.long),
    ],
)
def test_the_tests_of_a_django_project(
    ledger: Ledger, postgres: Postgres, engine: str, migrate: bool
) -> None:
    site = DjangoSite(ledger, postgres, ENGINE=f"django.db.backends.{engine}", TEST={"MIGRATE": migrate})
    assert "Found 4 test(s)" in site.run("django", "test", "django_outbox")


def test_the_django_models_match_the_migrations(ledger: Ledger, postgres: Postgres) -> None:
    assert "No changes" in DjangoSite(ledger, postgres).run("django", "makemigrations", "--check", "taskd")


@pytest.mark.long
@pytest.mark.parametrize(
    ("driver", "schema"), [("psycopg", "public"), ("psycopg2", "public"), ("psycopg", "taskd")]
)
def test_a_django_site_keeps_its_rows_through_the_migration(
    stack: contextlib.ExitStack, ledger: Ledger, postgres: Postgres, driver: str, schema: str
) -> None:
    site = DjangoSite(ledger, postgres, OPTIONS={"options": "-c search_path=public,taskd"})
    site.env["SUITE_PSYCOPG2"] = "1" if driver == "psycopg2" else ""
    if schema != "public":
        shop(ledger, schema=schema)[0].create_table()
    site.run("django", "migrate", "taskd", "0001")
    before, id = catalog(ledger, schema), site.run("django_outbox.checkout").strip()
    assert "Applying taskd.0002_models" in site.run("django", "migrate")
    assert (catalog(ledger, schema), ids(ledger, f"{schema}.taskd_outbox")) == (before, [id])
    command = [*COMMANDS["python"], "run", "--django", "django_outbox.settings"]
    stack.callback(Process(command, ledger.directory / "worker.log", env=site.env).close)
    assert shop(ledger, schema=schema)[1].handle(id).result(DEADLINE_S) == driver
