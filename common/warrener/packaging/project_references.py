"""Finds the paths that each piece of a package's code may give to a compiled library or to another program.

Unlike the data files of a package, the files of a project are not known in advance. So these patterns keep marks for
the variables and the parameters in them, and `warrener.sdk.workflow_function.named_files` fills those in when a call is
made.
"""

from __future__ import annotations

import ast
import re
import sys
from collections.abc import Iterator
from typing import NamedTuple, TypeGuard

from warrener.packaging.module_names import FunctionNode, Target, get_called_name, get_dotted_name
from warrener.packaging.path_patterns import (
    PathScanner,
    Scope,
    Use,
    get_assigned_name,
)
from warrener.sdk.watching import path_marks
from warrener.sdk.watching.path_marks import CALL, PACKAGE, PARAMETER, STEP, UNKNOWN, VARIABLE, mark_step, mark_variable

_READERS = re.compile(r"(?i)(read|scan|load|open_|from_|import_).*|.*(read|reader|dataset)|sql|execute|query")
_COMMAND_CALLS = re.compile(
    r"subprocess\..*|shlex\.(split|join)|os\.(system|popen|exec|spawn|posix_spawn).*|asyncio\.create_subp.*"
)
_UNWATCHED_STANDARD_CALLS = re.compile(rf"(sqlite3|dbm|shelve|ctypes|shlex)\..*|{_COMMAND_CALLS.pattern}")
"""Python's audit events show the files of all other functions of the standard library."""
_TEXT_METHODS = re.compile(
    r"replace|lower|upper|[lr]?strip|remove(pre|suf)fix|with_(name|stem|suffix)|strftime|isoformat"
)
_VALUE = re.compile(f"({PARAMETER.pattern}|{VARIABLE.pattern})({STEP.pattern})*")
_USES = {
    Use.UNSEEN_READ: path_marks.READ,
    Use.UNSEEN_UPDATE: path_marks.UPDATE,
    Use.WRITE: path_marks.WRITE,
    Use.PASSED: path_marks.PASS,
    Use.COMMAND: path_marks.COMMAND,
    Use.MENTION: path_marks.MENTION,
}


class ProjectReference(NamedTuple):
    """Says that a top-level statement or a function, the `owner`, uses a path as `path_marks` defines it.

    With `has_parameters`, the owner is a top-level function, and the pattern depends on its arguments.
    """

    owner: ast.AST
    use: str
    pattern: str
    has_parameters: bool


class ProjectReferences(PathScanner):
    """Examines the code of a package."""

    _PLAIN_DECORATORS = re.compile(r"cache|\btask$")

    def find(self) -> Iterator[ProjectReference]:
        """Yield all references to paths."""
        for _, statement, owner, pattern, use in self.scan():
            has_parameters = bool(PARAMETER.search(pattern))
            # The code that uses the value of a variable has a mark for it.
            is_definition = use is Use.MENTION and not isinstance(owner, FunctionNode | ast.Lambda | ast.ClassDef)
            is_in_package = PACKAGE in pattern  # `warrener.packaging.data_references` finds these.
            if use in _USES and not (is_definition or is_in_package) and re.search(r"\w", pattern):
                yield ProjectReference(statement if has_parameters else owner, _USES[use], pattern, has_parameters)

    def list_definitions(self) -> dict[str, list[str]]:
        """Return the patterns in the definitions of each variable, for the modules that only tasks import."""
        found = dict[str, list[str]]()
        for module, statement, _, pattern, use in self.scan():
            if use is Use.MENTION and (name := get_assigned_name(statement)):
                found.setdefault(f"{module}:{name}", []).append(pattern)
        return found

    def _list_operands(self, call: ast.Call) -> list[tuple[ast.AST, Use]]:
        *arguments, (receiver, receivers_use) = super()._list_operands(call)
        external = (self._targets.get(call.func) or Target([], [], [], [])).external
        is_watched = get_called_name(call) == "add" or any(  # A logger's `add` opens its file in Python.
            name.partition(".")[0] in sys.stdlib_module_names and not _UNWATCHED_STANDARD_CALLS.fullmatch(name)
            for name in external
        )
        name = get_called_name(call)
        is_reader = _READERS.fullmatch(name) or name == "connect"
        unseen = Use.MENTION if is_watched else Use.UNSEEN_READ if is_reader else Use.PASSED
        if name == "open" and external and not is_watched:  # A library's own `open` takes the path first.
            arguments = [(node, Use.PASSED) for node, _ in arguments]
        if any(map(_COMMAND_CALLS.fullmatch, external)):
            command = [*call.args, *(keyword.value for keyword in call.keywords if keyword.arg in ("args", "cmd"))]
            arguments = [(node, Use.COMMAND if node in command else use) for node, use in arguments]
        return [
            *((node, unseen if use is Use.UNSEEN_READ else use) for node, use in arguments),
            (receiver, Use.MENTION if receivers_use is Use.UNSEEN_READ else receivers_use),
        ]

    def _evaluate(self, node: ast.AST, scope: Scope, leaves: list[ast.AST]) -> str | None:  # noqa: PLR0911
        match node:
            case ast.Name(id="__file__"):
                return mark_variable(self._module_of_file[node].name, "__file__")
            case ast.Name(id="__package__" | "__path__") | ast.Attribute(attr="__file__" | "__path__"):
                return None
            case ast.JoinedStr(values=parts):  # A format changes the text of its value.
                plain = (part.value if _is_plain_field(part) else part for part in parts)
                return "".join(self._evaluate_part(part, scope, leaves) for part in plain)
            case ast.Subscript(value=ast.Attribute(attr="parents", value=path), slice=ast.Constant(value=int(number))):
                return self._evaluate_part(path, scope, leaves) + "/.." * (number + 1)
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()) if mark := self._mark_global(node):
                return mark
            case ast.Attribute(ctx=ast.Load(), value=owner, attr=name) if mark := self._mark_value(owner, scope):
                return mark + mark_step(name)
            case (
                ast.Subscript(ctx=ast.Load(), value=owner, slice=key)
                | ast.Call(func=ast.Attribute(attr="get", value=owner), args=[key, *_])
            ) if mark := self._mark_value(owner, scope):
                leaves += getattr(node, "args", ())[1:]
                return mark + self._mark_item(key, scope)
            case ast.Call(func=ast.Attribute(attr=method, value=owner), args=arguments, keywords=[]) if (
                _TEXT_METHODS.fullmatch(method)
                and all(isinstance(getattr(one, "value", None), str) for one in arguments)
                and (mark := self._mark_value(owner, scope))
            ):
                return mark + mark_step(
                    CALL.join([method, "", *(self._evaluate_part(one, scope, []) for one in arguments)])
                )
            case ast.Call(args=[key, *defaults]) if get_called_name(node) == "getenv":
                leaves += defaults
                return mark_variable("os", "environ") + self._mark_item(key, scope)
        return super()._evaluate(node, scope, leaves)

    def _mark_global(self, node: ast.AST) -> str:
        """Return the mark for an expression such as `settings.PATHS.data`, if it starts with a global variable."""
        target = self._targets.get(node) or Target([], [], [], [])
        if target.external == ["os.environ"]:
            return mark_variable("os", "environ")
        for definition in target.definitions:
            bindings = self._names.modules[definition.module].bindings
            names = (get_assigned_name(definition.node), getattr(definition.node, "name", ""), *get_dotted_name(node))
            name = next((name for name in names if definition.node in bindings.get(name, ())), "")
            if name and not isinstance(definition.node, FunctionNode):
                return mark_variable(definition.module, name) + "".join(map(mark_step, definition.attributes))
        return ""

    def _mark_value(self, node: ast.AST, scope: Scope) -> str:
        """Return the pattern of an expression, if that is only a parameter or a variable, or a part of one."""
        pattern = self._evaluate(node, scope, []) or ""
        return pattern if _VALUE.fullmatch(pattern) else ""

    def _mark_item(self, key: ast.AST, scope: Scope) -> str:
        is_number = isinstance(key, ast.Constant) and type(key.value) is int
        pattern = ast.unparse(key) if is_number else self._evaluate(key, scope, []) or UNKNOWN
        return mark_step(UNKNOWN if STEP.search(pattern) else pattern)


def _is_plain_field(node: ast.AST) -> TypeGuard[ast.FormattedValue]:
    return isinstance(node, ast.FormattedValue) and node.format_spec is None and node.conversion in (-1, ord("s"))
