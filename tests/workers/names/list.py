"""Prints the public names of the Python SDK on the path: exports, members, parameters and task options."""

import dis
import inspect
from collections.abc import Iterator

import taskd_worker
from taskd_worker._options import Options


def names(path: str, item: object) -> Iterator[str]:
    yield path
    if inspect.isfunction(item):
        for position, parameter in enumerate(inspect.signature(item).parameters.values()):
            if parameter.kind < parameter.KEYWORD_ONLY:
                yield f"{path}({position}: {parameter.name})"
            if parameter.kind in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                yield f"{path}({parameter.name}=)"
            if parameter.default is not parameter.empty:
                yield f"{path}({parameter.name} is optional)"
    elif inspect.isclass(item):
        members = {*dir(item), *inspect.get_annotations(item)}
        if inspect.isfunction(constructor := item.__init__):
            members.update(op.argval for op in dis.Bytecode(constructor) if op.opname == "STORE_ATTR")
        # Applications construct only these classes.
        is_constructed = item is taskd_worker.App or issubclass(item, Exception)
        for name in members:
            if not name.startswith("_") or (name == "__init__" and is_constructed):
                yield from names(f"{path}.{name}", getattr(item, name, None))


for export in taskd_worker.__all__:
    print(*names(export, getattr(taskd_worker, export)), sep="\n")
print(*(f"option {name}" for name in Options.__annotations__), sep="\n")
