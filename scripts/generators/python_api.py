"""Generate the reference of the public Python API from its signatures and Google-style docstrings."""

from __future__ import annotations

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from itertools import pairwise
from pkgutil import resolve_name
from typing import Any

from pydantic import BaseModel

import warrener
from generators.base import replace_section
from generators.markdown import describe_type, escape, join_blocks, render_table

FILE = "reference/python-api.md"

_SECTIONS = {
    "Writing workflows": (
        "task", "sdk.options.TaskOptions", "sdk.decorators.TaskFunction",
        "workflow", "sdk.options.WorkflowOptions", "sdk.decorators.WorkflowFunction",
        "shell", "Future", "as_completed", "wait", "now", "sleep", "approve", "wait_for", "current_run",
        "sdk.futures.CurrentRun", "File", "Dataset", "progress", "last_progress", "run_snakefile",
    ),
    "Clients": ("Client", "client.sync_client.Run", "client.sync_client.Call", "RunRequest", "AsyncClient"),
    "Calls on workers": ("around_calls", "CallInfo", "eager"),
    "Running functions elsewhere": ("Executor",),
}  # fmt: skip
"""The names of each section, relative to `warrener`. Those with a dot are types that exported names use."""

_METHODS = {
    "AsyncClient": (),  # Its methods are those of `Client`.
    "RunRequest": (),
    "CallInfo": ("will_retry",),
    "shell": ("__call__", "submit", "map", "submit_map", "options"),
    "sdk.decorators.TaskFunction": ("submit", "map", "submit_map", "delay", "delay_on_commit", "options"),
    "sdk.decorators.WorkflowFunction": ("run", "delay", "delay_on_commit", "options"),
}
"""The methods to show, for the classes that do not show all of their public ones."""
_MAX_SIGNATURE_LENGTH = 100
_SECTION_PATTERN = re.compile(r"^(Args|Attributes|Raises|Returns|Yields):\n((?:    .*\n?|\n)+)", re.MULTILINE)


def render_page(current: str) -> str:
    """Return the page. An exported name that `_SECTIONS` does not list goes under "Exceptions and warnings"."""
    blocks = []
    for title, names in _SECTIONS.items():
        blocks.append(f"## {title}")
        blocks += (block for name in names for block in _iter_object(name))
    blocks.append("## Exceptions and warnings")
    for name in sorted(set(warrener.__all__).difference(*_SECTIONS.values())):
        error = getattr(warrener, name)
        blocks += [f"### {name}", f"A subclass of `{error.__base__.__name__}`.", *_iter_docstring(error.__doc__)]
    return replace_section(current, "python-api", join_blocks(blocks))


def _iter_object(name: str) -> Iterator[str]:
    found = resolve_name(f"warrener.{name}")
    title = name.rpartition(".")[2]
    yield f"### {title}"
    if inspect.isfunction(found):
        yield from _iter_function(title, found)
        return
    cls = found if isinstance(found, type) else type(found)
    yield from _iter_docstring(cls.__doc__)
    if name in warrener.__all__ and cls is found and "__init__" in vars(cls):
        yield from _iter_function(title, vars(cls)["__init__"])
    yield render_table(("field", "type", "meaning"), _iter_fields(cls))
    for member in _METHODS.get(name, [member for member in vars(cls) if not member.startswith("_")]):
        value = inspect.getattr_static(cls, member)
        if isinstance(value, property):
            yield from (f"#### {title}.{member}", *_iter_docstring(value.__doc__))
        elif member == "__call__":
            yield from _iter_function(title, value)
        elif inspect.isfunction(value):
            yield from (f"#### {title}.{member}", *_iter_function(member, value))


def _iter_function(name: str, function: Any) -> Iterator[str]:
    """Yield the signature as it is written in the source, without `self`, and then the docstring."""
    (node,) = ast.parse(textwrap.dedent(inspect.getsource(inspect.unwrap(function)))).body
    assert isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    parameters = [text for text in _list_parameters(node.args) if not re.match(r"self\b", text)]
    if parameters[:1] == ["/"]:
        del parameters[0]
    result = "" if node.returns is None or node.name == "__init__" else f" -> {ast.unparse(node.returns)}"
    signature = f"{name}({', '.join(parameters)}){result}"
    if len(signature) > _MAX_SIGNATURE_LENGTH:
        lines = "".join(f"    {parameter},\n" for parameter in parameters)
        signature = f"{name}(\n{lines}){result}"
    yield f"```text\n{signature}\n```"
    yield from _iter_docstring(function.__doc__)


def _list_parameters(node: ast.arguments) -> list[str]:
    def format_parameter(parameter: ast.arg, default: ast.expr | None) -> str:
        return ast.unparse(parameter) + ("" if default is None else f" = {ast.unparse(default)}")

    positional = [*node.posonlyargs, *node.args]
    missing = [None] * (len(positional) - len(node.defaults))
    texts = [*map(format_parameter, positional, [*missing, *node.defaults])]
    if node.posonlyargs:
        texts.insert(len(node.posonlyargs), "/")
    if node.vararg or node.kwonlyargs:
        texts.append(f"*{ast.unparse(node.vararg)}" if node.vararg else "*")
    texts += map(format_parameter, node.kwonlyargs, node.kw_defaults)
    if node.kwarg:
        texts.append(f"**{ast.unparse(node.kwarg)}")
    return texts


def _iter_fields(cls: type) -> Iterator[tuple[str, str, str]]:
    """Yield the fields of a pydantic model, or those attributes of another class that have a docstring."""
    if issubclass(cls, BaseModel):
        for name, field in cls.model_json_schema()["properties"].items():
            yield f"`{name}`", describe_type(field, lambda _: "any"), escape(field.get("description", ""))
        return
    (node,) = ast.parse(inspect.getsource(cls)).body
    assert isinstance(node, ast.ClassDef)
    for field, following in pairwise(node.body):
        if isinstance(field, ast.AnnAssign) and isinstance(following, ast.Expr):
            text = ast.literal_eval(following.value)
            yield f"`{ast.unparse(field.target)}`", f"`{ast.unparse(field.annotation)}`", escape(text)


def _iter_docstring(docstring: str | None) -> Iterator[str]:
    """Yield the paragraphs of a docstring. Indented ones stay code blocks, and the sections become lists."""
    text = inspect.cleandoc(docstring or "")
    for paragraph in _SECTION_PATTERN.sub("", text).strip().split("\n\n"):
        yield paragraph if paragraph.startswith("    ") else escape(paragraph)
    for title, body in _SECTION_PATTERN.findall(text):
        if title in ("Returns", "Yields"):
            yield f"**{title}:** {escape(' '.join(body.split()))}"
            continue
        entries = (" ".join(entry.split()).partition(": ") for entry in re.split(r"\n(?=    \S)", body))
        yield f"**{'Arguments' if title == 'Args' else title}:**"
        yield "\n".join(f"- `{name}`: {escape(meaning)}" for name, _, meaning in entries)
