"""Reports failures to Sentry, if the application has initialized it."""

import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from ._context import Context


def scope(context: Context, name: str) -> AbstractContextManager[None] | None:
    """Returns a context manager that gives the attempt its own user, tags, breadcrumbs and trace."""
    sdk = _sdk()
    return _scope(sdk, context, name) if sdk else None


def capture(error: BaseException) -> None:
    if sdk := _sdk():
        sdk.capture_exception(error)


@contextmanager
def _scope(sdk: Any, context: Context, name: str) -> Iterator[None]:
    with sdk.isolation_scope() as isolated:
        isolated.clear_breadcrumbs()
        isolated.set_new_propagation_context()
        isolated.set_tag("taskd.kind", context.kind)
        isolated.set_tag("taskd.task", context.id)
        isolated.set_context("taskd", {"attempt": context.attempt, "retries_left": context.retries_left})
        sdk.get_current_scope().set_transaction_name(name, source="task")
        yield


def _sdk() -> Any:
    module: Any = sys.modules.get("sentry_sdk")
    # Version 1 has neither function, and another thread may still be importing the module.
    is_usable = hasattr(module, "isolation_scope") and hasattr(module, "is_initialized")
    return module if is_usable and module.is_initialized() else None
