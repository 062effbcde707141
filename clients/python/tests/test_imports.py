"""The SDK's modules have no import cycle at run time.

Imports inside functions count. Imports under `if TYPE_CHECKING:` do not, because they never run.
"""

import ast
from collections.abc import Iterator
from graphlib import CycleError, TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest
import taskd_worker


def imported_names(node: ast.AST, package: str) -> Iterator[str]:
    """Yields the absolute name of each module or attribute that `node` imports at run time."""
    if isinstance(node, ast.Import):
        yield from (alias.name for alias in node.names)
    elif isinstance(node, ast.ImportFrom):
        module = resolve_name("." * node.level + (node.module or ""), package)
        yield from (f"{module}.{alias.name}" for alias in node.names)
    elif isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING":
        for statement in node.orelse:
            yield from imported_names(statement, package)
    else:
        for child in ast.iter_child_nodes(node):
            yield from imported_names(child, package)


def import_graph(root: Path) -> dict[str, set[str]]:
    """Maps each module of the package in `root` to the modules of that package that it imports."""
    imports = {}
    for path in root.rglob("*.py"):
        package = ".".join(path.parent.relative_to(root.parent).parts)
        module = package if path.stem == "__init__" else f"{package}.{path.stem}"
        imports[module] = set(imported_names(ast.parse(path.read_bytes()), package))
    graph: dict[str, set[str]] = {module: set() for module in imports}
    for module, names in imports.items():
        for name in names:
            target = name if name in graph else name.rpartition(".")[0]
            # An import also runs the `__init__` of each package around the target, except for the packages
            # around the importer, whose `__init__` has already started.
            packages = {
                p for p in graph if target.startswith(f"{p}.") and not f"{module}.".startswith(f"{p}.")
            }
            graph[module] |= packages | ({target} & graph.keys())
    return graph


def find_cycle(graph: dict[str, set[str]]) -> list[str]:
    """Returns the modules of one cycle, each of which imports the next, or an empty list."""
    try:
        TopologicalSorter(graph).prepare()
    except CycleError as error:
        return list(reversed(error.args[1]))
    return []


def test_the_sdk_has_no_import_cycle() -> None:
    graph = import_graph(Path(taskd_worker.__file__).parent)
    assert "taskd_worker._app" in graph["taskd_worker"]
    cycle = find_cycle(graph)
    assert not cycle, f"import cycle: {' -> '.join(cycle)}; move the shared definitions to a lower module"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from .high import X", {"sdk.low", "sdk.high"}),
        ("from . import high", {"sdk.low", "sdk.high"}),
        ("import sdk.high", {"sdk.low", "sdk.high"}),
        ("def f():\n from .high import X", {"sdk.low", "sdk.high"}),
        ("from . import X", {"sdk.low", "sdk", "sdk.high"}),
        ("from .sub.leaf import X", {"sdk.low", "sdk.sub"}),
        ("if TYPE_CHECKING:\n pass\nelse:\n from .high import X", {"sdk.low", "sdk.high"}),
        ("if TYPE_CHECKING:\n from .high import X", set()),
        ("from . import leaf", set()),
    ],
)
def test_only_run_time_imports_form_a_cycle(source: str, expected: set[str], tmp_path: Path) -> None:
    root = tmp_path / "sdk"
    (root / "sub").mkdir(parents=True)
    files = {
        "__init__.py": "from .high import X",
        "high.py": "from .low import X",
        "low.py": source,
        "leaf.py": "",
        "sub/__init__.py": "from ..low import X",
        "sub/leaf.py": "",
    }
    for name, text in files.items():
        (root / name).write_text(text)
    assert set(find_cycle(import_graph(root))) == expected
