"""The conversion of arguments and results, and their assignment to parameters."""

import functools
import json
import re
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Generic, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
import pytest
from billing import Currency, Line, Session, with_session
from processes import environment
from taskd_worker import App, TaskdError, TaskFailed, chain

if TYPE_CHECKING:
    from collections.abc import Sequence

T = TypeVar("T")
DAY = date(2030, 1, 2)
CIRCULAR: list[Any] = []
CIRCULAR.append(CIRCULAR)


@dataclass
class Discounted(Line):
    percent: int


class Box(pydantic.BaseModel, Generic[T]):
    item: T = pydantic.Field(serialization_alias="Item")
    _cache: object = pydantic.PrivateAttr(default_factory=object)


def round_trip(annotation: object, value: object) -> Any:
    app = App("a", typed=True)

    @app.task
    def echo(value: annotation = None) -> annotation:
        return value

    with app.testing():
        return echo.submit(value).result()


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Decimal, Decimal("12345678901234567890.10")),
        (int, 2**80),
        (tuple[date, timedelta], (DAY, timedelta(microseconds=1))),
        (dict[int, set[Currency]], {1: {Currency.EUR}}),
        ("list[Line] | None", [Line(Decimal(1))]),
        (str | date, "2030-01-02"),
    ],
)
def test_annotated_values_are_restored(annotation: object, value: object) -> None:
    assert repr(round_trip(annotation, value)) == repr(value)


def test_equivalent_values_are_accepted() -> None:
    assert round_trip(Box[date], Box(item=DAY)).item == DAY
    assert round_trip(dict[str, Any], {"a": (1, 2)}) == {"a": [1, 2]}
    assert round_trip(UUID, "0" * 32) == UUID(int=0)
    ambiguous = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert round_trip(datetime, ambiguous).isoformat() == "2030-10-27T02:30:00+01:00"


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (list[UUID], ["x"], "does not match its annotation: 0: Input should be a valid UUID"),
        (float, float("inf"), "does not match its annotation"),
        (bytes, b"\xff", "does not match its annotation"),
        (pydantic.SecretStr, pydantic.SecretStr("x"), "SecretStr would change"),
        (dict[str, Any], {"day": DAY}, "date would become str"),
        (Line, Discounted(Decimal(1), 5), "Discounted would become Line"),
        (Session, Session(), "is not JSON"),
        (Any, DAY, "is not JSON"),
    ],
)
def test_a_value_that_would_change_is_rejected(annotation: object, value: object, problem: str) -> None:
    with pytest.raises(TypeError, match=rf"argument 'value' of a\.echo .*{re.escape(problem)}"):
        round_trip(annotation, value)


def test_an_unresolved_annotation_affects_only_its_parameter(caplog: pytest.LogCaptureFixture) -> None:
    app = App("a", typed=True)

    @app.task
    def shift(days: "Sequence[int]", day: "date", limit: int = None) -> date:  # noqa: RUF013
        return day + timedelta(sum(days))

    with app.testing():
        assert shift.submit([1, 2], DAY, None).result() == date(2030, 1, 5)
    assert caplog.text.count("argument 'days' of a.shift is ignored: name 'Sequence' is not defined") == 1


def test_pydantic_is_loaded_before_a_worker_forks() -> None:
    script = "import sys, taskd_worker; taskd_worker.App('a', typed=True); sys.modules['pydantic.main']"
    subprocess.run([sys.executable, "-c", script], env=environment(), check=True, timeout=120)


def test_only_typed_apps_need_pydantic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pydantic", None)
    with pytest.raises(ImportError, match="pip install 'pydantic"):
        App("a", typed=True)
    app = App("a")

    @app.task
    def describe(day: date) -> str:
        return repr(day)

    with app.testing():
        assert describe.submit("2030-01-02").result() == "'2030-01-02'"


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        ({1: DAY, None: {2}, DAY: b"x"}, {"1": "2030-01-02", "null": [2], "2030-01-02": "x"}),
        ([Line(Decimal("1.0")), Box(item=DAY)], [{"price": "1.0"}, {"item": "2030-01-02"}]),
        ((Currency.EUR, float("nan"), timedelta(minutes=1), True), ["eur", None, 60.0, True]),
    ],
)
def test_results_without_annotations_are_converted(value: object, stored: object) -> None:
    app = App("a")
    with app.testing():
        assert repr(app.task(name="work")(lambda: value).submit().result()) == repr(stored)


@pytest.mark.parametrize("value", [[Session()], CIRCULAR, {1: 1, "1": 2}, b"\xff", "\ud83d"])
@pytest.mark.parametrize("typed", [False, True])
def test_a_result_without_a_json_form_fails_only_its_readers(value: Any, typed: bool) -> None:
    app = App("a", typed=typed)

    @app.task(retries=1)
    def work() -> date:
        return value

    with app.testing() as tasks:
        with pytest.raises(TaskdError, match=r"succeeded, but the result of a\.work was not stored"):
            work.submit().result()
        with pytest.raises(TaskFailed, match="was not stored"):
            chain(work.step(), app.task(repr).pipe()).submit().result()
        assert [task.state for task in tasks.submitted] == ["succeeded", "succeeded", "failed"]


def test_a_result_that_contradicts_its_annotation_is_stored() -> None:
    app = App("a", typed=True)

    @app.task
    def work() -> int:
        return {"day": DAY}

    with app.testing():
        handle = work.submit()
        assert app.handle(handle.id).result() == {"day": "2030-01-02"}
        with pytest.raises(TaskdError, match=r"succeeded, but .* does not match its annotation"):
            handle.result()


def by_keyword(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: function(*args, session=1, **kwargs))


def explicitly(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda day, count: function(1, day, count))


def through_helper(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: functools.partial(function, *args, **kwargs)())


def obscurely(function: Callable[..., Any]) -> Callable[..., Any]:
    return functools.wraps(function)(lambda *args, **kwargs: function(*(1, *args), **kwargs))


def leading(session, day: date, count: int = 1) -> str:
    return repr((day, count))


def annotated(session: Session, day: date, count: int = 1) -> str:
    return repr((day, count))


def trailing(day: date, count: int, session: Session) -> str:
    return repr((day, count))


@pytest.mark.parametrize(
    ("function", "injected"),
    [
        (obscurely(leading), ["session"]),
        (explicitly(leading), None),
        (by_keyword(trailing), None),
        (obscurely(annotated), None),
        (through_helper(with_session(annotated)), None),
    ],
)
def test_types_and_templates_skip_injected_parameters(function: Any, injected: list[str] | None) -> None:
    app = App("a", typed=True)
    task = app.task(injected=injected, fair="{day}/{count}")(function)
    for args, kwargs in [((DAY, 2), {}), ((DAY,), {"count": 2}), ((), {"day": DAY, "count": 2})]:
        assert json.loads(f"{{{task._call(args, kwargs).fields}}}")["fair"] == "2030-01-02/2"
        with app.testing():
            assert task.submit(*args, **kwargs).result() == task(*args, **kwargs)


@pytest.mark.parametrize("typed", [False, True])
def test_hidden_parameters_accept_json_but_are_not_guessed(typed: bool) -> None:
    app = App("a", typed=typed)
    with app.testing():
        assert app.task(obscurely(leading)).submit("today").result() == "('today', 1)"
        with pytest.raises(TypeError, match="injected="):
            app.task(lock="{count}")(obscurely(leading)).submit("today")


def test_a_key_is_not_guessed_for_a_decorator_that_may_supply_json() -> None:
    @through_helper
    def plain(day: date, count: int = 1) -> int:
        return day.year * count

    app = App("a", typed=True)
    with app.testing():
        task, locked = app.task(plain), app.task(name="locked", lock="{day}")(plain)
        assert task.submit(DAY).result() == locked.submit(day=DAY).result() == DAY.year
        with pytest.raises(TypeError, match="injected="):
            locked.submit(DAY)


def test_an_ambiguous_call_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    typed = App("a", typed=True)
    with pytest.raises(TypeError, match=r"whether a decorator of a\.leading supplies 'session'"):
        typed.task(obscurely(leading)).step("2030-01-02", 2)
    with typed.testing():
        cached = typed.task(name="cached", injected=[])(functools.cache(leading))
        assert cached.submit(1, DAY).result() == repr((DAY, 1))
    App("b").task(lock="{day}")(obscurely(leading)).step("today", 2)
    assert "whether a decorator of b.leading supplies" in caplog.text
