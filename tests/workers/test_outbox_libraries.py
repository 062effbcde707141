"""The recipes of `docs/reference/outbox-libraries.md`, with the TypeScript libraries in `libraries`."""

import contextlib
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
from conftest import provided
from harness.cluster import Node, single_node
from harness.postgres import Postgres
from harness.processes import ROOT, Process, run
from harness.sdks import NPM_PACKAGE

pytestmark = pytest.mark.usefixtures("npm_package")

CLI = NPM_PACKAGE / "dist/cli.js"
SOURCES = Path(__file__).with_name("libraries")
PAGE = (ROOT / "docs/reference/outbox-libraries.md").read_text()
RECIPES: dict[str, str] = dict(re.findall(r"^### (.+)\n\n```ts\n([^`]+)```", PAGE, re.MULTILINE))

# The heading of the recipe for each file in `clients`.
LIBRARIES = {
    "prisma": "Prisma",
    "drizzle": "Drizzle",
    "drizzle-postgres-js": "Drizzle",
    "kysely": "Kysely",
    "knex": "Knex",
    "typeorm": "TypeORM",
    "sequelize": "Sequelize",
    "postgres-js": "postgres.js",
}
WRAPPER_RECIPE = """\
await transaction(async (tx) => {
  await outbox.add(({ strings, values }) => tx.sql(strings, ...values), step);
});
"""
# A name that works only if it is quoted.
SCHEMA = "Task-Queue"


@pytest.fixture(scope="module")
def postgres(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Postgres]:
    with contextlib.ExitStack() as opened:
        yield Postgres(opened, provided("TASKD_POSTGRES"), tmp_path_factory.mktemp("postgres") / "log")


@pytest.fixture(scope="module")
def node(taskd: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    settings = {"coordination.session_timeout": "20s"}
    with contextlib.closing(single_node(taskd, tmp_path_factory.mktemp("node"), settings)) as started:
        yield started


class Shop:
    """A copy of `libraries` with the packages of `project`, and a database with an outbox."""

    def __init__(self, directory: Path, project: Path, server: Postgres, schema: str | None) -> None:
        self.directory = directory / "shop"
        shutil.copytree(SOURCES, self.directory, ignore=shutil.ignore_patterns("node_modules"))
        (self.directory / "node_modules").symlink_to(project / "node_modules")
        (directory / "node_modules").mkdir()
        (directory / "node_modules/taskd-worker").symlink_to(NPM_PACKAGE)
        database = f"shop{os.urandom(4).hex()}"
        with psycopg.connect(server.url("postgres"), autocommit=True) as connection:
            connection.execute(f"CREATE DATABASE {database}")
        self.env = {"DATABASE_URL": server.url(database)} | ({"SUITE_SCHEMA": schema} if schema else {})
        self._table = f'"{schema or "public"}".taskd_outbox'
        flags = ["--schema", schema] if schema else []
        self.sql(run(["node", CLI, "outbox", "schema", *flags]))

    def sql(self, statement: str) -> list[tuple[object, ...]]:
        with psycopg.connect(self.env["DATABASE_URL"]) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def tool(self, name: str, *args: str, **env: str) -> str:
        return run([self.directory / "node_modules/.bin" / name, *args], self.directory, self.env | env)

    def write_recipe(self, client: str, recipe: str) -> None:
        """Extends a client with its recipe, and with a variant that passes the transaction itself."""
        imports, _, body = recipe.rpartition("\n\n")
        (transaction,) = re.findall(r"async \((\w+)\)", body)
        mistake = re.sub(r"outbox\.add\(.*, step\)", f"outbox.add({transaction} as never, step)", body)
        parameters = 'outbox: Pick<Outbox, "add">, step: Step'
        parts = [
            'import type { Outbox, Step } from "taskd-worker";',
            imports,
            (SOURCES / f"clients/{client}.ts").read_text(),
            f"export async function transact({parameters}) {{\n{body}}}",
            f"export async function passTransaction({parameters}) {{\n{mistake}}}",
        ]
        (self.directory / "recipe.ts").write_text("\n".join(parts))

    def check(self, node: Node) -> None:
        """Runs `check.ts` with a worker, and verifies that only its last transaction has left rows."""
        env = self.env | {"TASKD_URL": node.url}
        worker = Process(["node", CLI, "run", "dist/shop.js"], self.directory / "worker.log", env=env)
        with contextlib.closing(worker):
            run(["node", "dist/check.js"], self.directory, env)
        assert self.sql(f"SELECT count(*) FROM {self._table} WHERE kind = 'shop.echo'") == [(1002,)]


def test_a_function_inserts_in_the_transaction(tmp_path: Path, postgres: Postgres, node: Node) -> None:
    assert set(RECIPES) == set(LIBRARIES.values())
    shop = Shop(tmp_path, NPM_PACKAGE, postgres, SCHEMA)
    shop.write_recipe("node-postgres", WRAPPER_RECIPE)
    shop.tool("tsc", "--noCheck")
    shop.check(node)


@pytest.mark.long
@pytest.mark.parametrize("client", LIBRARIES)
def test_recipes_commit_and_roll_back(tmp_path: Path, postgres: Postgres, node: Node, client: str) -> None:
    # The synchronization of TypeORM and Sequelize inspects the default schema.
    schema = None if client in ("typeorm", "sequelize") else SCHEMA
    shop = Shop(tmp_path, provided("TASKD_LIBRARIES"), postgres, schema)
    if client == "prisma":
        # Prisma Migrate needs a binary that is not in the registry, so its setting is only validated.
        (setting,) = re.findall(r"`(experimental: .+?)`", PAGE)
        (shop.directory / "prisma.config.ts").write_text(f"export default {{ {setting} }};")
        # The generator does not use that binary, but would download it, and check for updates.
        shop.tool("prisma", "generate", PRISMA_SCHEMA_ENGINE_BINARY="/bin/false", CHECKPOINT_DISABLE="1")
    shop.write_recipe(client, RECIPES[LIBRARIES[client]])
    shop.tool("tsc")
    shop.check(node)


@pytest.mark.long
@pytest.mark.parametrize(
    ("schema", "setting"), [("taskd", "schemaFilter"), (None, "tablesFilter"), (None, None)]
)
def test_drizzle_kit_keeps_the_tables_with_its_setting(
    tmp_path: Path, postgres: Postgres, schema: str | None, setting: str | None
) -> None:
    shop = Shop(tmp_path, provided("TASKD_LIBRARIES"), postgres, schema)
    # With a table to create, Drizzle Kit would ask whether it is a renamed one.
    shop.sql("CREATE TABLE orders (id integer PRIMARY KEY)")
    settings = [
        'dialect: "postgresql"',
        'schema: "drizzle-schema.ts"',
        "dbCredentials: { url: process.env.DATABASE_URL }",
        *re.findall(rf"`({setting}: .+?)`", PAGE),
    ]
    (shop.directory / "drizzle.config.ts").write_text(f"export default {{ {', '.join(settings)} }};")
    shop.tool("drizzle-kit", "push", "--force")
    kept = shop.sql("SELECT count(*) FROM pg_tables WHERE starts_with(tablename, 'taskd_outbox')")
    assert kept == [(2 if setting else 0,)]
