"""Stops a task that reads its own value of a variable that differs between imports, such as a timestamp.

Such a task imports its module elsewhere or with another environment, and keeps what that import computes. That is right
for `DEVICE`, but no two tasks would agree on `RUN_ID = uuid4()`. Importing the module twice would not tell them apart,
because two timestamps may fall into the same second. So this searches the top level of the module for a clock or a
random source from which the variable is computed. The variable then gets a value whose every use stops the task.
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import cache
from importlib.util import resolve_name
from types import ModuleType
from typing import Any, NoReturn

from warrener.sdk import variables
from warrener.sdk.caller.random_streams import is_generator
from warrener.sdk.caller.state import format_variables
from warrener.sdk.introspection.changing_values import is_clock, is_random_source, list_readings, resolve_call
from warrener.sdk.introspection.user_modules import is_user_module

_OPERATORS = "add sub mul truediv floordiv mod pow and or xor lshift rshift matmul divmod"
_PROTOCOLS = (
    "getattribute setattr str repr format fspath bytes bool int float index round hash len iter contains getitem "
    "setitem delitem call enter exit eq ne lt le gt ge neg abs"
)
_USES = [*_PROTOCOLS.split(), *(side + name for name in _OPERATORS.split() for side in ("", "r"))]
_SIMPLE_MODULES = ("pathlib", "datetime", "uuid")


def block_changing_variables(
    names: Iterable[str], unread: Collection[str], refuse: Callable[[str], NoReturn]
) -> list[str]:
    """Disable the given variables whose values differ between imports, and return them.

    Args:
        names: The variables for which this process has not got its caller's value.
        unread: The variables that the call gets only in case its arguments need them.
        refuse: Fails the call with a message.
    """
    blocked = []
    for name in names:
        module, _, path = name.partition(":")
        if not _varies_by_import(module, path.partition(".")[0], set()) or is_generator(variables.read(name)):
            continue
        display_name = format_variables([name])
        message = (
            f"each import computes another value of {display_name}, and this task does not get its caller's, "
            "because it has its own env, secrets, software or host; pass the value as an argument, or compute it in "
            "the task"
        )
        if "." not in path:
            variables.assign(name, _create_unusable(display_name, message, refuse), in_place=False)
            blocked.append(name)
        elif name not in unread:  # Python uses a default or the value of an enum without asking it.
            refuse(message)
    return blocked


def _create_unusable(display_name: str, message: str, refuse: Callable[[str], NoReturn]) -> object:
    def stop(*_args: Any, **_kwargs: Any) -> NoReturn:
        refuse(message)

    # A function such as `str.join` only looks at the type, and names it in a `TypeError`.
    label = f"<{display_name}, which differs between imports; pass it as an argument>"
    return type(label, (), {f"__{use}__": stop for use in _USES})()


def _varies_by_import(module_name: str, name: str, seen: set[tuple[str, str]]) -> bool:
    module = sys.modules.get(module_name)
    if module is None or not is_user_module(module) or (module_name, name) in seen:
        return False
    seen.add((module_name, name))
    for node in _list_top_level(getattr(module.__loader__, "path", "")):
        if isinstance(node, ast.ImportFrom):
            origin = resolve_name("." * node.level + (node.module or ""), module.__package__)
            imported = (one.name for one in node.names if name == (one.asname or one.name) or one.name == "*")
            if any(_varies_by_import(origin, name if one == "*" else one, seen) for one in imported):
                return True
        elif name in _list_assigned(node) and _has_changing_part(node, module, seen):
            return True
    return False


def _has_changing_part(statement: ast.AST, module: ModuleType, seen: set[tuple[str, str]]) -> bool:
    namespace = vars(module)
    # `DEVICE = CONFIG["device"]` does not change because another entry does.
    is_part = isinstance(getattr(statement, "value", None), (ast.Subscript, ast.Attribute))
    for node in _iter_executed(statement):
        if isinstance(node, ast.Call) and _is_source(node, resolve_call(node, namespace)):
            return True
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load):
            owner = module
            name = node.id
        elif isinstance(node, ast.Attribute) and is_user_module(namespace.get(ast.unparse(node.value))):
            owner = namespace[ast.unparse(node.value)]
            name = node.attr
        else:
            continue
        value = vars(owner).get(name)
        is_simple = type(value) in (str, bytes, int, float) or type(value).__module__.startswith(_SIMPLE_MODULES)
        if (is_simple or not is_part) and _varies_by_import(owner.__name__, name, seen):
            return True
    return False


def _is_source(call: ast.Call, called: Any) -> bool:
    if inspect.isfunction(called) and is_user_module(sys.modules.get(called.__module__)):
        return bool(list_readings(called, called.__code__.co_filename.__eq__))
    # Unlike a workflow function, the import of a task has no seed.
    is_draw = is_generator(getattr(called, "__self__", None))
    is_temporary = called is getattr(sys.modules.get("tempfile"), "mkdtemp", variables.MISSING)
    return is_draw or is_temporary or is_clock(call, called) or is_random_source(called)


def _list_assigned(statement: ast.AST) -> list[str]:
    """Return the variables that a statement defines, assigns or changes, as `CONFIG.update(…)` does."""
    if isinstance(statement, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef)):
        return [statement.name]
    targets: list[ast.AST] = []
    if isinstance(statement, ast.Assign):
        targets += statement.targets
    elif isinstance(statement, (ast.AnnAssign, ast.AugAssign)):
        targets.append(statement.target)
    elif isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Call):
        targets.append(statement.value.func)
    for target in targets:  # The list grows.
        targets += target.elts if isinstance(target, (ast.Tuple, ast.List)) else ()
        targets += [target.value] if isinstance(target, (ast.Attribute, ast.Subscript, ast.Starred)) else ()
    return [target.id for target in targets if isinstance(target, ast.Name)]


def _iter_executed(statement: ast.AST) -> Iterator[ast.AST]:
    """Yield the parts of a statement, without the bodies of the functions that it defines."""
    nodes = [statement]
    for node in nodes:  # The list grows.
        yield node
        is_function = isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda))
        nodes += [node.args] if is_function else ast.iter_child_nodes(node)  # type: ignore[attr-defined]


@cache
def _list_top_level(path: str) -> list[ast.AST]:
    """Return the statements that the import of a module can execute, without those inside its classes."""
    nodes: list[ast.AST] = []
    with suppress(OSError, SyntaxError), open(path, "rb") as file:
        nodes += ast.parse(file.read()).body
    for node in nodes:  # The list grows.
        is_main = isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'"
        if not (is_main or isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef))):
            nodes += (child for child in ast.iter_child_nodes(node) if not isinstance(child, ast.expr))
    return nodes
