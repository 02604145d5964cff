"""Finds the names under which a job imports the user's classes and functions, and pickles them by those names."""

from __future__ import annotations

import sys
from contextlib import suppress
from importlib import import_module
from types import CodeType, FunctionType, ModuleType
from typing import Any

from warrener.sdk.conversion import find_object, get_module_name
from warrener.sdk.encoding import SerializationError
from warrener.sdk.introspection import members
from warrener.sdk.introspection.signatures import read_annotations
from warrener.sdk.introspection.user_modules import is_user_module

NOTEBOOK = "__main__"
"""The name of a module that no job can import."""


def unwrap(code: Any) -> Any:
    """Return the function inside decorators."""
    for _ in range(100):
        inner = members.get_wrapped(code)
        if inner is None:
            break
        code = inner
    return code


def find_import_name(code: Any) -> str | None:
    """Return the `module:qualname` under which a job finds a class or a function, perhaps inside decorators."""
    module = get_module_name(str(getattr(code, "__module__", NOTEBOOK)))
    name = f"{module}:{getattr(code, '__qualname__', '<unnamed>')}"
    with suppress(SerializationError):
        if module != NOTEBOOK and unwrap(find_object(name, may_import=False)) is unwrap(code):
            return name
    return None


def reduce_code(code: Any) -> Any:
    """Pickle the user's code by its name, in the same way in a script as in a module, or without its variables."""
    if isinstance(code, ModuleType) or not is_user_module(sys.modules.get(str(getattr(code, "__module__", "")))):
        return NotImplemented
    name = find_import_name(code)
    if name is not None and find_object(name, may_import=False) is code and not _is_only_in_script(code):
        return find_object, (name,)
    if not isinstance(code, FunctionType):
        return NotImplemented
    module = sys.modules.get(code.__globals__.get("__name__", ""))
    is_script = module is sys.modules["__main__"] and get_module_name("__main__") != NOTEBOOK
    if module is None or vars(module) is not code.__globals__ or is_script:
        return NotImplemented
    contents = {}
    for position, cell in enumerate(code.__closure__ or ()):
        with suppress(ValueError):  # It is empty.
            contents[position] = cell.cell_contents
    names = ("__name__", "__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__")
    attributes = {
        **{name: getattr(code, name) for name in names},
        "__annotations__": read_annotations(code),
        **vars(code),
    }
    return _create_function, (code.__code__, module.__name__), (attributes, contents), None, None, _fill_function


def _is_only_in_script(code: Any) -> bool:
    """Return whether a script has defined a function in a block, which may be the one that an import skips."""
    import linecache

    plain = unwrap(code)
    if not isinstance(plain, FunctionType) or plain.__module__ != "__main__" or "." in plain.__qualname__:
        return False
    return linecache.getline(plain.__code__.co_filename, plain.__code__.co_firstlineno)[:1].isspace()


def _create_function(code: CodeType, module: str) -> FunctionType:
    from types import CellType

    return FunctionType(code, vars(import_module(module)), None, None, tuple(CellType() for _ in code.co_freevars))


def _fill_function(function: FunctionType, state: tuple[dict[str, Any], dict[int, Any]]) -> None:
    attributes, contents = state
    for name, value in attributes.items():
        setattr(function, name, value)
    for position, value in contents.items():
        assert function.__closure__ is not None
        function.__closure__[position].cell_contents = value
