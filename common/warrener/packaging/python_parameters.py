"""Derives the parameters of a workflow from the signature of its function.

A parameter is stored as JSON and converted to the annotated type, whether it comes from Python, from the command line
or from a schedule. A value that would not survive that, such as a data frame, becomes a constant of the code instead.
"""

from __future__ import annotations

import ast
import builtins
import dataclasses
import inspect
import re
import textwrap
import typing
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum
from pathlib import PurePath
from types import NoneType
from typing import Any

from warrener.core.errors import InvalidWorkflowError
from warrener.formats.json_utils import Json
from warrener.formats.validation_messages import ValidationProblem
from warrener.packaging.user_code import locate_function
from warrener.sdk.conversion import convert, describe_type, get_field_types
from warrener.sdk.encoding import SerializationError
from warrener.sdk.introspection.signatures import read_annotations, read_signature
from warrener.sdk.values.parameter_types import declare_inside, declare_type, get_main_type, list_alternatives
from warrener.sdk.values.serialization import to_plain_json
from warrener.workflows.spec.params import parse_params


@dataclass(frozen=True)
class WorkflowParameter:
    """One parameter of a workflow function."""

    name: str
    hint: Any
    """The annotated type, or else the type of the default, or else `Any`."""
    default: Any
    """The default, or `inspect.Parameter.empty`."""
    description: str = ""

    @property
    def is_optional(self) -> bool:
        """Whether None is a valid value."""
        return not {Any, NoneType}.isdisjoint(list_alternatives(self.hint))

    def declare(self) -> dict[str, Json]:
        """Return the entry for `params`. Raise `ValueError` if the type or the default is not supported."""
        describe_type(self.hint)
        fields = declare_type(get_main_type(self.hint))
        if self.description:
            fields = {**fields, "description": self.description}
        if self.default is not inspect.Parameter.empty:
            try:
                return {**fields, "default": self.to_json(self.default)}
            except SerializationError:
                raise ValueError(
                    "its default has no form as JSON; use a default such as None, or pass the value from Python"
                ) from None
        return {**fields, "required": NoneType not in list_alternatives(self.hint)}

    def declare_shape(self) -> dict[str, Json]:
        """Return the `shape` to add to that entry. An annotation that its own default contradicts has none."""
        inside = (
            {"shape": {"type": "any"}}
            if self.hint is Any and self.default is not inspect.Parameter.empty
            else declare_inside(self.hint)
        )
        problems: list[ValidationProblem] = []
        parse_params({"value": self.declare() | inside}, problems)
        return {} if problems else inside

    def describe(self) -> dict[str, Json]:
        """Return the details of the tag `data`: the type, and for the web UI's form, the fields of a dataclass."""
        details = {"as": describe_type(self.hint)}
        cls = get_main_type(self.hint)
        if dataclasses.is_dataclass(cls):
            hints = get_field_types(cls)
            with suppress(SerializationError):
                names = (field.name for field in dataclasses.fields(cls) if field.init)
                details["fields"] = [[n, declare_type(get_main_type(hints.get(n, Any))).get("type")] for n in names]
        return details

    def to_json(self, value: Any) -> Json:
        """Return a Python value as JSON. Raise `ValueError` if converting that back would not give the same value."""
        found = to_plain_json(value)
        # Text and other JSON are accepted as they would be on the command line.
        if found != value and not _is_equivalent(self.from_json(found), value):
            name = type(value).__name__
            raise ValueError(
                f"this {name} would not reach the tasks unchanged; annotate the parameter with its full type"
            )
        return found

    def from_json(self, value: Json) -> Any:
        """Convert JSON to the annotated type. Raise `ValueError` if it does not fit."""
        if value is None and not self.is_optional:
            raise ValueError("None is not allowed; to allow it, annotate the parameter with `… | None`")
        return convert(value, describe_type(self.hint))


def _is_equivalent(converted: Any, given: Any) -> bool:
    if isinstance(converted, (list, tuple)) and isinstance(given, (list, tuple, range)):
        return len(converted) == len(given) and all(map(_is_equivalent, converted, given))
    return bool(converted == given) or (isinstance(given, PurePath) and converted == str(given))


def list_parameters(function: Callable[..., Any]) -> dict[str, WorkflowParameter]:
    """Return the parameters of a workflow function by name, or raise `InvalidWorkflowError`."""
    hints = get_field_types(inspect.unwrap(function))
    descriptions = _parse_argument_descriptions(inspect.getdoc(function) or "")
    found = {}
    for name, parameter in read_signature(function).parameters.items():
        problem = None
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            problem = "a workflow cannot take *args or **kwargs; use a list or a dict"
        elif name not in hints and parameter.annotation is not parameter.empty:
            written = read_annotations(inspect.unwrap(function)).get(name, parameter.annotation)
            problem = f"the type {written} is not defined at the top level of the module; import it there"
        if problem:
            raise InvalidWorkflowError([f"{locate_function(function)}: parameter {name}: {problem}"])
        default = parameter.default
        hint = hints.get(name, Any if default is parameter.empty or default is None else type(default))
        hint = typing.Optional[hint] if default is None else hint  # noqa: UP045
        found[name] = WorkflowParameter(name, hint, default, descriptions.get(name, ""))
    return found


def _parse_argument_descriptions(docstring: str) -> dict[str, str]:
    """Return the entries of the section `Args:` of a docstring in Google's style, each as one line."""
    section = re.search(r"^Args:\n((?:(?: .*)?(?:\n|\Z))*)", docstring, re.MULTILINE)
    entries = re.split(r"\n(?=\S)", textwrap.dedent(section[1])) if section else []
    matches = (re.fullmatch(r"(\w+)(?: \(.*?\))?:(.*)", entry, re.DOTALL) for entry in entries)
    return {match[1]: " ".join(match[2].split()) for match in matches if match}


def list_computed_defaults(function: Callable[..., Any]) -> set[str]:
    """Return the parameters whose defaults may differ in another import, such as `date.today()`."""
    plain = inspect.unwrap(function)
    try:
        module = ast.parse("".join(inspect.findsource(plain)[0]))
    except (OSError, SyntaxError):
        return set()
    assigned = {}
    for statement in module.body:
        match statement:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                assigned[name] = value

    def is_constant(node: ast.AST, unseen: dict[str, ast.expr]) -> bool:
        match node:
            case ast.Name(name) if name in unseen:
                return is_constant(unseen[name], {key: value for key, value in unseen.items() if key != name})
            case ast.Name(name):
                return isinstance(plain.__globals__.get(name, getattr(builtins, name, None)), type)
            case ast.Attribute(ast.Name(owner), name):  # It may be a member of an enum, or a class of a module.
                return isinstance(getattr(plain.__globals__.get(owner), name, None), (type, Enum))
            case ast.Attribute():
                return False
        return all(is_constant(child, unseen) for child in ast.iter_child_nodes(node))

    computed = set()
    for node in ast.walk(module):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)) and node.name == plain.__name__:
            positional = [*node.args.posonlyargs, *node.args.args]
            pairs = [*zip(reversed(positional), reversed(node.args.defaults), strict=False)]
            optional = zip(node.args.kwonlyargs, node.args.kw_defaults, strict=True)
            pairs += ((argument, default) for argument, default in optional if default)
            computed |= {argument.arg for argument, default in pairs if not is_constant(default, assigned)}
    return computed
