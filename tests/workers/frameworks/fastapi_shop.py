"""A FastAPI application with pydantic arguments and SQLAlchemy's asynchronous connection pool."""

import os
from datetime import date
from decimal import Decimal

from fastapi import FastAPI
from pydantic import BaseModel
from sqlalchemy import text
from sqlalchemy.exc import OperationalError
from sqlalchemy.ext.asyncio import AsyncConnection, create_async_engine
from taskd_worker import App

RELEASE = int(os.environ["SHOP_RELEASE"])
INSERT = text("INSERT INTO entries VALUES (:key, :amount, :day, :release) ON CONFLICT DO NOTHING")

web = FastAPI()
engine = create_async_engine("postgresql+psycopg://", pool_pre_ping=True)
app = App("shop", typed=True, capture_logs=True)


class Order(BaseModel):
    number: int
    amount: Decimal
    day: date


@app.on_startup
async def check_database() -> None:
    async with engine.connect() as connection:
        await connection.execute(text("SELECT count(*) FROM entries"))


@app.on_shutdown
async def disconnect() -> None:
    await engine.dispose()


async def book(connection: AsyncConnection, side: str, order: Order, amount: Decimal) -> None:
    entry = {"key": f"{side}-{order.number}", "amount": amount, "day": order.day, "release": RELEASE}
    await connection.execute(INSERT, entry)


@app.task(retries=100, retry_backoff_max="1s", retry_on=(OperationalError,))
async def pay(order: Order) -> None:
    async with engine.begin() as connection:
        await book(connection, "debit", order, -order.amount)
        await book(connection, "credit", order, order.amount)
        if order.number % 5 == 0:
            raise ValueError("the card was declined")


tasks = {"pay": pay}

if RELEASE >= 2:

    @app.task
    async def refund(order: Order) -> None:
        async with engine.begin() as connection:
            await book(connection, "refund", order, -order.amount)

    tasks["refund"] = refund


@web.post("/{name}")
async def submit(name: str, order: Order) -> dict[str, str]:
    return {"id": (await tasks[name].asubmit(order)).id}
