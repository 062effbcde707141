"""Distinguishes the application's code from libraries, whose background threads and timers are routine."""

import os
from collections.abc import Mapping
from typing import Any

_STANDARD_LIBRARY = os.path.dirname(os.__file__) + os.sep

# The top-level packages that define the app or its tasks. They can be installed like libraries.
packages: set[str] = set()


def is_application(namespace: Mapping[str, Any]) -> bool:
    """Returns true if `namespace`, the globals of a module, belongs to the application."""
    package, path = str(namespace.get("__name__")).partition(".")[0], str(namespace.get("__file__"))
    is_installed = (
        path.startswith(_STANDARD_LIBRARY) or "/site-packages/" in path or "/dist-packages/" in path
    )
    return package != "taskd_worker" and (package in packages or not is_installed)
