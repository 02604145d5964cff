"""Finds the project's files that the calls of a Python workflow read, for a server that cannot see the project.

The calls are not known before the run, so this takes from the code the commands of `shell`, the option `inputs`, and
the arguments of tasks. They are resolved like those of a workflow file, with a wildcard for each computed part.
"""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from warrener.core.errors import InvalidWorkflowError
from warrener.core.shell_and_paths import normalize_path
from warrener.files.manifest import Entry
from warrener.formats.json_utils import Json
from warrener.fs.module_names import ModuleNames, get_called_name, list_nodes
from warrener.fs.python_imports import LocalModule, parse_source
from warrener.fs.python_scanner import PythonScanner, Variables
from warrener.fs.python_variables import VariableIndex, get_function_name
from warrener.sdk.watching.code_graph import CodeGraph
from warrener.sdk.watching.file_access import is_declared
from warrener.sdk.watching.packaged_files import GRAPH_FILE
from warrener.sdk.watching.path_marks import PACKAGE, PARAMETER, UNKNOWN
from warrener.sdk.workflow_function.task_fields import iter_fields
from warrener.workflows.planning.definition import WorkflowDefinition
from warrener.workflows.sources import list_sources
from warrener.workflows.spec.directory import to_wildcards


def list_call_sources(modules: Mapping[str, bytes], directory: str, entry_point: str = "") -> list[Entry]:
    """Return the files in a directory that some modules name for their calls, except those that they name as outputs.

    With an `entry_point` such as `module:function`, only the functions that it can reach count.

    Raises:
        OSError: If a file cannot be examined.
    """
    texts = {*iter_call_texts(modules, _list_unreachable(modules, entry_point))}
    outputs = (normalize_path(to_wildcards(text)) for field, text in texts if field == "outputs")
    written = [path for path in outputs if path.strip("*/")]
    workflow = {"workflow": "w", "directory": directory, "params": {"unknown": {"type": "string"}}}
    entries = list[Entry]()
    for field, text in (one for one in texts if one[0] != "outputs"):
        job: dict[str, Json] = {"shell": text} if field == "shell" else {"argv": ["true", text]}
        if field == "inputs":
            job = {"argv": ["true"], "inputs": [text]}
        with suppress(InvalidWorkflowError):  # If the workflow makes such a call, it gets the error.
            entries += list_sources(WorkflowDefinition.parse({**workflow, "tasks": {"t": job}}), None)
    return [entry for entry in entries if not is_declared(entry.path, written)]


def _list_unreachable(modules: Mapping[str, bytes], entry_point: str) -> set[tuple[str, str]]:
    """Return the file and the name of each definition in a package that a function cannot reach."""
    if not entry_point or GRAPH_FILE not in modules:
        return set()
    graph = CodeGraph(json.loads(modules[GRAPH_FILE]))
    reached = {graph.nodes[number][:2] for number in graph.reach(graph.find(entry_point))}
    return {node[:2] for node in graph.nodes} - reached if reached else set()


def iter_call_texts(
    modules: Mapping[str, bytes], skipped: Collection[tuple[str, str]] = ()
) -> Iterator[tuple[str, str]]:
    """Yield the texts that calls get, as templates, each after the field of a job that would have it.

    `skipped` has the files and the names of top-level functions to leave out.
    """
    local = {
        re.sub(r"(/__init__)?\.py$", "", name).replace("/", "."): LocalModule(Path(name), source, frozenset())
        for name, source in modules.items()
        if name.endswith(".py")
    }
    trees = {name: parse_source(module.source) for name, module in local.items()}
    index = VariableIndex(ModuleNames(local, trees))
    scanner = PythonScanner(index, Variables.CERTAIN)
    nodes = [
        node
        for name, tree in trees.items()
        for statement in tree.body
        if not (isinstance(statement, ast.FunctionDef) and (str(local[name].path), statement.name) in skipped)
        for node in list_nodes(statement)
    ]
    tasks = {"shell", *(node.name for node in nodes if isinstance(node, ast.FunctionDef) and _is_task(node))}
    for call in (node for node in nodes if isinstance(node, ast.Call)):
        name = get_function_name(call)
        takes_arguments = name in tasks and get_called_name(call) != "options"
        for key, node in (*enumerate(call.args), *((one.arg, one.value) for one in call.keywords)):
            if key in ("inputs", "outputs"):
                yield from ((str(key), text) for text in _iter_templates(node, index, scanner))
            elif takes_arguments:
                field = "shell" if (name, key) == ("shell", 0) else "argv"
                yield from ((field, text) for text in _iter_templates(node, index, scanner))


def _is_task(function: ast.FunctionDef) -> bool:
    return any(re.search(r"\b(task|workflow)\b", ast.unparse(one)) for one in function.decorator_list)


def _iter_templates(node: ast.AST, index: VariableIndex, scanner: PythonScanner) -> Iterator[str]:
    """Yield the texts in an expression or in its items, with a template for each placeholder and computed part."""
    nodes = [node]
    for one in nodes:  # The list grows.
        match index.get_only_value(one) or one:
            case ast.List(items) | ast.Tuple(items) | ast.Dict(values=items):
                nodes += {*items}.difference(nodes)
            case _ if PACKAGE not in (pattern := scanner.list_values(one)[0]):
                with suppress(ValueError):
                    parts = iter_fields(PARAMETER.sub("{x}", pattern).replace(UNKNOWN, "{x}"))
                    yield "".join(text + ("" if name is None else "{{ params.unknown }}") for text, name, _ in parts)
