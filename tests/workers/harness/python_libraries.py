"""Opens a connection or a session of each database library that the Python SDK's outbox accepts."""

import contextlib
import inspect
from collections.abc import Callable
from importlib import import_module
from typing import Any, NamedTuple

import psycopg
import sqlalchemy
from psycopg.rows import class_row
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as aio
from taskd_worker import Outbox


class Transactions(NamedTuple):
    """`connection` is passed to the outbox. `end` commits or rolls back, and can return an awaitable."""

    connection: Any
    is_async: bool
    end: Callable[[str], Any]


class _Order(NamedTuple):
    number: int


class _Base(orm.DeclarativeBase):
    pass


async def resolved(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


class Libraries:
    """The methods in `NAMES` connect to the database at `url`. `stack` closes what they open."""

    NAMES = (
        "psycopg",
        "psycopg_customized",
        "psycopg_pipeline",
        "psycopg_async",
        "psycopg2",
        "psycopg2_subclass",
        "asyncpg",
        "asyncpg_pool",
        "sqlalchemy_connection",
        "sqlalchemy_psycopg2",
        "sqlalchemy_scoped",
        "sqlalchemy_one_bind",
        "sqlalchemy_several_binds",
        "sqlalchemy_routing",
        "sqlalchemy_async_connection",
        "sqlalchemy_async_scoped",
        "sqlalchemy_async_binds",
        "sqlmodel",
        "sqlmodel_async",
        "flask_sqlalchemy_binds",
    )

    def __init__(self, stack: contextlib.AsyncExitStack, url: str, outbox: Outbox) -> None:
        self._stack = stack
        self._url = url
        self._outbox = outbox

    async def psycopg(self) -> Transactions:
        return self._sync(psycopg.connect(self._url))

    async def psycopg_customized(self) -> Transactions:
        rows = class_row(_Order)
        return self._sync(psycopg.connect(self._url, row_factory=rows, cursor_factory=psycopg.RawCursor))

    async def psycopg_pipeline(self) -> Transactions:
        transactions = await self.psycopg()
        self._stack.enter_context(transactions.connection.pipeline())
        return transactions

    async def psycopg_async(self) -> Transactions:
        return self._async(await psycopg.AsyncConnection.connect(self._url))

    async def psycopg2(self) -> Transactions:
        return self._sync(import_module("psycopg2").connect(self._url))

    async def psycopg2_subclass(self) -> Transactions:
        return self._sync(import_module("psycopg2.extras").RealDictConnection(self._url))

    async def asyncpg(self) -> Transactions:
        connection = await import_module("asyncpg").connect(self._url)
        self._stack.push_async_callback(connection.close)
        return await self._asyncpg(connection)

    async def asyncpg_pool(self) -> Transactions:
        pool = import_module("asyncpg").create_pool(self._url, min_size=1, max_size=1)
        await self._stack.enter_async_context(pool)
        return await self._asyncpg(await self._stack.enter_async_context(pool.acquire()))

    async def sqlalchemy_connection(self) -> Transactions:
        return self._sync(self._engine().connect())

    async def sqlalchemy_psycopg2(self) -> Transactions:
        return self._sync(orm.Session(self._engine("psycopg2")))

    async def sqlalchemy_scoped(self) -> Transactions:
        return self._sync(orm.scoped_session(orm.sessionmaker(self._engine())))

    async def sqlalchemy_one_bind(self) -> Transactions:
        return self._sync(orm.Session(binds={_Base: self._engine()}))

    async def sqlalchemy_several_binds(self) -> Transactions:
        table = self._outbox.define_tables(sqlalchemy.MetaData())
        other = sqlalchemy.create_engine("sqlite://")
        return self._sync(orm.Session(other, binds={_Base: other, table: self._engine()}))

    async def sqlalchemy_routing(self) -> Transactions:
        primary, replica = self._engine(), sqlalchemy.create_engine("sqlite://")

        class Routing(orm.Session):
            def get_bind(self, mapper: Any = None, *, clause: Any = None, **options: Any) -> Any:
                return primary if isinstance(clause, sqlalchemy.UpdateBase) else replica

        return self._sync(Routing())

    async def sqlalchemy_async_connection(self) -> Transactions:
        return self._async(await self._async_engine("psycopg").connect())

    async def sqlalchemy_async_scoped(self) -> Transactions:
        return self._async(aio.async_scoped_session(aio.async_sessionmaker(self._async_engine()), lambda: 0))

    async def sqlalchemy_async_binds(self) -> Transactions:
        return self._async(aio.AsyncSession(binds={_Base: self._async_engine()}))

    async def sqlmodel(self) -> Transactions:
        return self._sync(import_module("sqlmodel").Session(self._engine()))

    async def sqlmodel_async(self) -> Transactions:
        return self._async(import_module("sqlmodel.ext.asyncio.session").AsyncSession(self._async_engine()))

    async def flask_sqlalchemy_binds(self) -> Transactions:
        web = import_module("flask").Flask("shop")
        web.config["SQLALCHEMY_DATABASE_URI"] = "sqlite://"
        web.config["SQLALCHEMY_BINDS"] = {"orders": self._driver_url("psycopg")}
        database = import_module("flask_sqlalchemy").SQLAlchemy(web)
        self._stack.enter_context(web.app_context())
        self._stack.callback(database.engines["orders"].dispose)
        self._outbox.define_tables(database.metadatas["orders"])
        return self._sync(database.session)

    def _driver_url(self, driver: str) -> str:
        return self._url.replace("postgresql:", f"postgresql+{driver}:")

    def _engine(self, driver: str = "psycopg") -> sqlalchemy.Engine:
        engine = sqlalchemy.create_engine(self._driver_url(driver))
        self._stack.callback(engine.dispose)
        return engine

    def _async_engine(self, driver: str = "asyncpg") -> aio.AsyncEngine:
        engine = aio.create_async_engine(self._driver_url(driver))
        self._stack.push_async_callback(engine.dispose)
        return engine

    def _sync(self, connection: Any) -> Transactions:
        self._stack.callback(connection.close)
        return Transactions(connection, False, lambda action: getattr(connection, action)())

    def _async(self, connection: Any) -> Transactions:
        self._stack.push_async_callback(connection.close)
        return Transactions(connection, True, lambda action: getattr(connection, action)())

    async def _asyncpg(self, connection: Any) -> Transactions:
        await connection.execute("BEGIN")
        self._stack.push_async_callback(connection.execute, "ROLLBACK")
        return Transactions(connection, True, lambda action: connection.execute(f"{action} AND CHAIN"))
