"""Notices when a workflow function changes something that its tasks would not see, because they run in other processes.

That is a global variable which a task reads, an environment variable, or the current directory. The task would silently
compute with the original one.
"""

from __future__ import annotations

import dis
import inspect
import os
import sys
from collections.abc import Callable, Collection, Iterator
from types import CodeType, FrameType, FunctionType
from typing import Any


class EnvironmentSnapshot:
    """The environment variables and the current directory, before a workflow function runs."""

    def __init__(self) -> None:
        self._variables = dict(os.environ)
        self._directory = os.getcwd()  # noqa: PTH109
        self._assigned = set[str]()
        sys.addaudithook(self._record)

    def _record(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event in ("os.putenv", "os.unsetenv"):
            frame: FrameType | None = sys._getframe()  # noqa: SLF001
            while frame is not None and not frame.f_code.co_filename.startswith("<frozen importlib"):
                frame = frame.f_back
            if frame is None:  # What a library sets while it is imported, it also sets in a task.
                self._assigned.add(os.fsdecode(arguments[0]))

    def validate(self, own_variables: Collection[str]) -> None:
        """Raise `RuntimeError` if anything has changed, apart from the variables that a call sets itself."""
        if os.getcwd() != self._directory:  # noqa: PTH109
            raise RuntimeError(
                "the workflow has changed its current directory, but tasks always start in the project's; "
                "pass paths as arguments, or change the directory in the task"
            )
        for name in sorted(self._assigned):
            if os.environ.get(name) != self._variables.get(name) and name not in own_variables:
                raise RuntimeError(
                    f"the workflow has changed the environment variable {name}, but tasks run in other processes and "
                    f"would not see that; set it at the top of the module, or use .options(env={{{name!r}: …}})"
                )


class GlobalsSnapshot:
    """The global variables of the user's modules, before a workflow function runs."""

    def __init__(self, is_user_file: Callable[[str], bool]) -> None:
        namespaces = [vars(module) for module in [*sys.modules.values()] if type(module) is type(sys)]
        own = (one for one in namespaces if is_user_file(getattr(one.get("__loader__"), "path", "")))
        self._contents = {id(one): _list_variables(one) for one in own}
        self._is_user_file = is_user_file
        self._reads: dict[Callable[..., Any], list[tuple[dict[str, Any], str]]] = {}

    def find_changed(self, function: Callable[..., Any]) -> str | None:
        """Return a changed variable that a function reads, also through other functions, or None."""
        if function not in self._reads:
            self._reads[function] = [*_iter_global_reads(function, self._is_user_file)]
        for namespace, name in self._reads[function]:
            before = self._contents.get(id(namespace))
            now = _list_contents(namespace.get(name))
            if before is not None and [*map(id, before.get(name, ()))] != [*map(id, now)]:
                return name
        return None


def _list_variables(namespace: dict[str, Any]) -> dict[str, list[object]]:
    return {name: _list_contents(value) for name, value in [*namespace.items()] if not name.startswith("__")}


def _list_contents(value: Any) -> list[object]:
    """Return an object and the objects that it directly contains, if it is a container or holds the user's settings."""
    kind = type(value)
    if issubclass(kind, dict):
        return [value, *dict.keys(value), *dict.values(value)]
    if kind in (list, set):
        return [value, *value]
    if kind.__name__ == "SimpleNamespace" or hasattr(kind, "__dataclass_fields__") or hasattr(kind, "model_fields"):
        return [value, *getattr(value, "__dict__", {}).values()]
    return [value]


def _iter_global_reads(
    function: Callable[..., Any], is_user_file: Callable[[str], bool]
) -> Iterator[tuple[dict[str, Any], str]]:
    """Yield the global variables that a function and the user's functions that it calls read."""
    pending = [inspect.unwrap(function)]
    seen = set[CodeType]()
    while pending:
        current = pending.pop()
        if type(current) is not FunctionType or current.__code__ in seen:
            continue
        seen.add(current.__code__)
        for namespace, name in _iter_names(current.__code__, current.__globals__):
            yield namespace, name
            called = inspect.getattr_static(namespace[name], "__wrapped__", namespace[name])
            if type(called) is FunctionType and is_user_file(called.__code__.co_filename):
                pending.append(called)


def _iter_names(code: CodeType, namespace: dict[str, Any]) -> Iterator[tuple[dict[str, Any], str]]:
    module: Any = None
    for instruction in dis.get_instructions(code):
        owner = namespace if instruction.opname == "LOAD_GLOBAL" else None
        if type(module) is type(sys) and instruction.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            owner = vars(module)
        module = None
        if owner is not None and instruction.argval in owner and not instruction.argval.startswith("__"):
            module = owner[instruction.argval]
            yield owner, instruction.argval
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _iter_names(constant, namespace)
