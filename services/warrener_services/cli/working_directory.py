"""Stops a command that would give a Python workflow other files than `python FILE` does in the same directory."""

from __future__ import annotations

import ast
import os
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path, PurePath
from typing import TYPE_CHECKING, Any

from warrener.core.errors import InvalidRequestError

if TYPE_CHECKING:
    from warrener.fs.python_imports import LocalModule
    from warrener.sdk.decorators import WorkflowFunction

_ABSOLUTE_PATTERN = re.compile(r"/|~|\w[\w+]*://(?!/[^/])|:memory:")


def check_working_directory(
    workflow: WorkflowFunction[..., Any] | None, params: Mapping[str, Any], command: str, file: str
) -> None:
    """Raise `InvalidRequestError` if this is a subdirectory of a workflow's project, and that may matter.

    Args:
        workflow: The workflow, if it is written in Python.
        params: The parameters that the command has got.
        command: The name of the command, such as `run`.
        file: Its argument that names the workflow.
    """
    if workflow is None:
        return
    from warrener.packaging.function_packages import list_local_modules
    from warrener.packaging.python_definitions import DefinitionBuilder

    builder = DefinitionBuilder(workflow)
    here = Path.cwd()
    root = builder.directory.resolve()
    if builder.file is None or root not in here.parents:
        return
    from warrener.packaging.python_parameters import list_parameters

    arguments = dict(params)
    for name, parameter in list_parameters(workflow.function).items():
        with suppress(KeyError, ValueError):  # A sweep sets further parameters. An invalid value has its own error.
            arguments[name] = parameter.from_json(params[name])
    if not (place := find_relative_path(list_local_modules(builder.file), workflow.__name__, arguments, [here, root])):
        return
    path = builder.file.resolve()
    from_root = os.path.relpath(path, root) + (f":{workflow.__name__}" if ":" in file else "")
    to_work_here = f"call {workflow.__name__}.run() in a program, and start that here with `python`"
    if here in path.parents:
        to_work_here = f"touch warrener.toml && warrener {command} {shlex.quote(file)}\n    or {to_work_here}"
    raise InvalidRequestError(
        f"{place} may use a relative path, and `warrener {command}` works in the project's root, {root}, whereas "
        "`python` works in the current directory. Choose one, and keep your other options:\n"
        f"  To work here: {to_work_here}\n"
        f"  To work in the root: cd {shlex.quote(os.path.relpath(root))} && warrener {command} {shlex.quote(from_root)}"
    )


def find_relative_path(
    modules: Mapping[str, LocalModule], function: str, arguments: Mapping[str, Any], directories: Sequence[Path]
) -> str:
    """Return the first place, such as `flow.py:7`, that starts a program or may use a relative path, or nothing.

    Args:
        modules: The local modules of a workflow, by name.
        function: The name of the workflow's function.
        arguments: The values of its parameters.
        directories: Those in which it could work. A text that names one of their entries counts as a path.
    """
    from warrener.fs.library_calls import Lookup, Use
    from warrener.fs.module_names import is_main_block
    from warrener.fs.python_imports import parse_source
    from warrener.fs.python_scanner import create_scanner
    from warrener.sdk.watching.path_marks import list_sql_paths

    def is_path(text: str) -> bool:
        is_entry = any(os.path.lexists(f"{one}/{text.partition('/')[0]}") for one in directories if text)
        return not _ABSOLUTE_PATTERN.match(text) and bool(is_entry or list_sql_paths(f"'{text}'"))

    texts = {name: [*_iter_texts(value)] for name, value in arguments.items()}
    if name := next((name for name in texts if any(map(is_path, texts[name]))), None):
        return f"the parameter {name}"
    trees = {name: parse_source(module.source) for name, module in modules.items()}
    for tree in trees.values():
        tree.body = [statement for statement in tree.body if not is_main_block(statement)]
        tree.body += ast.parse(f"{function}({', '.join(f'{name}={texts[name]}' for name in texts)})").body
    scanner = create_scanner(modules, trees)
    places = {
        (module, getattr(node, "lineno", 0))
        for module, _, (_, node, text, use) in scanner.scan()
        if (use is Use.OUTPUT and not _ABSOLUTE_PATTERN.match(text))
        or (use in (Use.READ, Use.PASSED) and any(map(is_path, [text, *list_sql_paths(text)])))
    }
    for module, tree in trees.items():
        for lookup, node, patterns in scanner.list_lookups(tree):
            if lookup in (Lookup.PATH, Lookup.LISTING) and not all(map(_ABSOLUTE_PATTERN.match, patterns)):
                places.add((module, getattr(node, "lineno", 0)))
    return next((f"{os.path.relpath(modules[module].path)}:{line}" for module, line in sorted(places)), "")


def _iter_texts(value: Any) -> Iterator[str]:
    """Yield the texts in a parameter's value. A relative `Path` starts with `./`."""
    if isinstance(value, PurePath):
        yield str(value) if value.is_absolute() else f"./{value}"
    elif isinstance(value, str):
        yield value
    elif isinstance(value, list | tuple | set | frozenset | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from _iter_texts(item)
    elif hasattr(value, "__dataclass_fields__") or hasattr(value, "__pydantic_fields_set__"):
        yield from _iter_texts(getattr(value, "__dict__", {}))
