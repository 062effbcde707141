"""A typed app that the tests run, both in a worker and in test mode."""

from __future__ import annotations

import enum
import functools
import os
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import pydantic
from taskd_worker import App, Fail, Failure, Retry, Snooze, context

app = App("billing", typed=True)
tenant: ContextVar[str] = ContextVar("tenant", default="")


@app.on_submit
def add_tenant(kind: str, headers: dict[str, Any]) -> None:
    if tenant.get():
        headers.update(tenant=tenant.get(), kind=kind)


# The annotations refer to later definitions.
@app.task(lock="billing.invoice/{id}/{currency}")
def issue(id: UUID, due: datetime, *lines: Line, currency: Currency | None = None) -> Invoice:
    return Invoice(invoiceId=id, due=due, lines=list(lines), currency=currency)


@app.task
async def total(invoices: list[Invoice], **fees: Decimal) -> dict[UUID, Decimal]:
    return {item.id: sum(line.price for line in item.lines) + sum(fees.values()) for item in invoices}


class Currency(enum.Enum):
    EUR = "eur"


@dataclass
class Line:
    price: Decimal


class Invoice(pydantic.BaseModel, strict=True):
    id: UUID = pydantic.Field(alias="invoiceId")
    due: datetime
    lines: list[Line]
    currency: Currency | None


class Session:
    pass


def with_session(function: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return function(Session(), *args, **kwargs)

    return wrapper


@app.task
@with_session
def year(session: Session, day: date, suffix: str = "") -> str:
    return f"{day.year}{suffix}"


@app.task(queue="mail")
def headers() -> dict[str, Any]:
    return context().headers


@app.task(retries=2, retry_backoff="1ms", retry_on=ConnectionError)
def collect(how: str, report: Path) -> None:
    if how == "crash":
        os._exit(1)
    raise {"reset": ConnectionResetError, "bug": KeyError, "retry": Retry, "fail": Fail}[how]("no")


# A copy and a schedule that precede the callback must still use it.
collect_once = collect.using(retries=0, on_lost="fail")
app.schedule("collect", "0 0 1 1 *", collect.step("bug", Path("scheduled")))


@collect.on_failure
async def report_failure(failure: Failure) -> None:
    with failure.args[-1].open("a") as report:
        print(failure.id, failure.state, failure.error.type, failure.headers.get("tenant"), file=report)


@app.task(retries=1, retry_backoff="5m", retry_on=())
def poll(times: int) -> list[int]:
    seen = [*(context().checkpoint or []), context().retries_left]
    context().save_checkpoint(seen)
    if len(seen) < times:
        raise Snooze("1ms")
    return seen


@app.task(unique="{booking}")
def remind(booking: int, text: str) -> str:
    return text
