"""Derives task kinds from names. Stored tasks depend on these rules, so they must not change."""

import hashlib
import re
import sys
from pathlib import Path

_LENGTH_MAX = 64

KIND = re.compile(rf"[A-Za-z0-9._-]{{1,{_LENGTH_MAX}}}")


def qualified(app: str, module: str, name: str) -> str:
    """Returns `APP.MODULE.NAME`. A package that is named after the app is not repeated."""
    if module in ("__main__", "__mp_main__"):
        module = _script_name(module)
    return shortened(app, f"{module}.{name}".removeprefix(f"{app}."))


def of_callback(app: str, kind: str) -> str:
    """Returns the kind of a task's failure callback."""
    return shortened(app, f"{kind.removeprefix(f'{app}.')}.on_failure")


def shortened(app: str, name: str) -> str:
    """Returns `APP.NAME`. If that is too long, a hash replaces the beginning of `name`."""
    if len(kind := f"{app}.{name}") <= _LENGTH_MAX:
        return kind
    prefix = f"{app}.{hashlib.sha256(name.encode()).hexdigest()[:8]}-"
    return prefix + name[-max(_LENGTH_MAX - len(prefix), 1) :]


def _script_name(alias: str) -> str:
    """Returns the name under which a worker imports the running script."""
    module = sys.modules[alias]
    if module.__spec__:
        return module.__spec__.name
    path = Path(getattr(module, "__file__", alias)).absolute()
    name = path.stem
    for parent in path.parents:
        if not (parent / "__init__.py").exists():
            break
        name = f"{parent.name}.{name}"
    return name
