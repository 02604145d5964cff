"""Finds the project's files that the calls of a Python workflow read, for a server that cannot see the project.

The calls are not known before the run, so this reads the literal texts in the code: the commands of `shell`, the option
`inputs`, and the arguments of tasks. They are resolved like those of a workflow file, with a wildcard for each
placeholder. A path that the code computes has to be in the `inputs` of the workflow.
"""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress

from warrener.core.errors import InvalidWorkflowError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import Entry
from warrener.formats.json_utils import Json
from warrener.fs.python_imports import parse_source
from warrener.sdk.watching.file_access import is_declared
from warrener.sdk.workflow_function.task_fields import iter_fields
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.sources import list_sources
from warrener.workflows.spec.directory import to_wildcards

_UNKNOWN = "{{ params.unknown }}"


def list_call_sources(modules: Mapping[str, bytes], directory: str) -> list[Entry]:
    """Return the files in a directory that some modules name for their calls, except those that they name as outputs.

    Raises:
        OSError: If a file cannot be examined.
    """
    trees = [parse_source(source) for name, source in modules.items() if name.endswith(".py")]
    functions = (node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.FunctionDef))
    tasks = {
        node.name for node in functions if any(_list_names(one) & {"task", "workflow"} for one in node.decorator_list)
    }
    jobs = dict[str, dict[str, Json]]()
    outputs = set[str]()
    for tree in trees:
        assignments = (node for node in tree.body if isinstance(node, ast.Assign))
        constants = {ast.unparse(node.targets[0]): node.value for node in assignments}
        for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
            names = _list_names(call.func)
            if not names & {"shell", "task", *tasks}:
                continue
            values = {keyword.arg: keyword.value for keyword in call.keywords}
            outputs.update(_iter_texts([values.pop("outputs", None)], constants))
            found: list[dict[str, Json]] = [
                {"argv": ["true"], "inputs": [text]} for text in _iter_texts([values.pop("inputs", None)], constants)
            ]
            arguments: list[ast.AST] = [*call.args]
            if "shell" in names:
                found += ({"shell": text} for text in _iter_texts(arguments[:1], constants))
                del arguments[:1]
            if not ast.unparse(call.func).endswith(("task", "options")):
                found += ({"argv": ["true", text]} for text in _iter_texts([*arguments, *values.values()], constants))
            jobs |= {repr(job): job for job in found}
    written = [path for text in outputs if (path := normalize_path(to_wildcards(text))).strip("*/")]
    entries = list[Entry]()
    for job in jobs.values():
        fields = {"workflow": "w", "directory": directory, "params": {"unknown": {"type": "string"}}}
        with suppress(InvalidWorkflowError):  # If the workflow makes such a call, it gets the error.
            entries += list_sources(WorkflowDefinition.parse({**fields, "tasks": {"t": job}}), None)
    return [entry for entry in entries if not is_declared(entry.path, written)]


def list_call_inputs(modules: Mapping[str, bytes]) -> Iterator[str]:
    """Yield the literal entries of the option `inputs` in some modules."""
    for tree in (parse_source(source) for name, source in modules.items() if name.endswith(".py")):
        constants = {ast.unparse(node.targets[0]): node.value for node in tree.body if isinstance(node, ast.Assign)}
        options = (node.value for node in ast.walk(tree) if isinstance(node, ast.keyword) and node.arg == "inputs")
        yield from _iter_texts(options, constants)


def _list_names(node: ast.expr) -> set[str]:
    """Return the names in a chain such as `fit.options(…).submit`, without those in the arguments."""
    if isinstance(node, ast.Call):
        return _list_names(node.func)
    if isinstance(node, ast.Attribute):
        return {node.attr, *_list_names(node.value)}
    return {node.id} if isinstance(node, ast.Name) else set()


def _iter_texts(nodes: Iterable[ast.AST | None], constants: Mapping[str, ast.expr]) -> Iterator[str]:
    """Yield the strings in some literals as templates. `constants` has the module's top-level assignments."""
    for node in nodes:
        match node:
            case ast.Constant(value=str(text)):
                with suppress(ValueError):
                    yield "".join(part + _UNKNOWN * (field is not None) for part, field, _ in iter_fields(text))
            case ast.JoinedStr(values=parts):
                text = "".join(str(part.value) if isinstance(part, ast.Constant) else "{x}" for part in parts)
                yield from _iter_texts([ast.Constant(text)], {})
            case ast.Name(id=name):
                yield from _iter_texts([constants.get(name)], {})
            case ast.List(elts=items) | ast.Tuple(elts=items) | ast.Dict(values=items):
                yield from _iter_texts(items, constants)
            case ast.Call(func=function, args=[path]) if "Path" in _list_names(function):
                yield from _iter_texts([path], constants)
