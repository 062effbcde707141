"""The classes that `fork_safety` names in strings exist. At run time, it skips an unknown name silently."""

import ast
import inspect
from importlib import import_module

import pytest
from taskd_worker._worker import fork_safety


def named_classes() -> list[tuple[str, str]]:
    """Returns the module and the class of each row of `closers`, and of each call of `_instances`."""
    names = []
    for node in ast.walk(ast.parse(inspect.getsource(fork_safety))):
        match node:
            case ast.Tuple([ast.Constant(str(module)), ast.Constant(str(name)), ast.Lambda() | ast.Name()]):
                names.append((module, name))
            case ast.Call(ast.Name("_instances"), [ast.Constant(str(module)), ast.Constant(str(name))]):
                names.append((module, name))
    return names


def test_both_forms_of_names_are_found() -> None:
    assert {"Client", "Database", "BaseDatabaseWrapper", "QueueListener"} <= {n for _, n in named_classes()}


@pytest.mark.parametrize(("module", "name"), named_classes())
def test_a_named_class_exists(module: str, name: str) -> None:
    assert isinstance(getattr(import_module(module), name), type)
