"""Finds the paths, modules and environment variables that Python code names. Nothing is imported or run.

Tasks, scripts, notebooks and the checks of the command line all use this scanner. It reduces each expression that
builds a text or a path to *patterns*, which have the literal parts, and the marks of `path_marks` for the others. So
`Path(__file__).parent / "sql" / f"{name}.sql"` stands for all `.sql` files in a directory `sql`, and a call with a
literal `name` for one of them. `library_calls` says how a call uses its arguments.
"""

from __future__ import annotations

import ast
import math
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import Enum, auto
from itertools import product
from typing import NamedTuple

from warrener.fs.library_calls import Lookup, Use, find_lookup, list_operands
from warrener.fs.module_names import (
    NO_TARGET,
    FunctionNode,
    ModuleNames,
    get_called_name,
    list_children,
    list_header,
    list_nodes,
)
from warrener.fs.python_imports import LocalModule
from warrener.fs.python_variables import VariableIndex, get_assigned_name, get_assigned_value
from warrener.sdk.watching import path_marks
from warrener.sdk.watching.path_marks import ANY_MARK, PACKAGE, PARAMETER, STEP, UNKNOWN, mark_step, mark_variable

_JOINING_CALLS = ("Path", "PurePath", "abspath", "realpath", "normpath", "fspath", "as_file", "expanduser")
_JOINING_METHODS = ("resolve", "absolute", "as_posix", "expanduser", "joinpath", "glob", "rglob")
_RESOURCE_CALLS = re.compile(r"files|get_data|(read|open)_(text|binary)|path|resource_filename|PackageLoader")
"""These take a package and the name of a file in it."""
_TEXT_METHODS = re.compile(
    r"replace|lower|upper|[lr]?strip|remove(pre|suf)fix|with_(name|stem|suffix)|strftime|isoformat"
)
_VALUE = re.compile(f"({PARAMETER.pattern}|{path_marks.VARIABLE.pattern})({STEP.pattern})*")
_MAX_COMBINATIONS = 1_000
_MAX_LENGTH = 1_000_000
_MAX_RECURSION = 30


class _TooDeepError(Exception):
    """A chain of variables is too long to follow by recursion. `origins` are those of the one that was reached."""

    def __init__(self, origins: tuple[ast.AST | str, ...]) -> None:
        self.origins = origins


class Variables(Enum):
    """What stands for a variable in a pattern."""

    MARKED = auto()
    """A mark, which each call of a task fills in. `warrener.sdk.workflow_function.path_names` does that."""
    CERTAIN = auto()
    """Its value, if it is assigned once. A use of `__file__` stands for any file beside its module."""
    POSSIBLE = auto()
    """Each value that it may get, also as a parameter, in a loop or as an attribute."""


class Reference(NamedTuple):
    """An expression with a pattern. Its `owner` is the innermost function around it, or its top-level statement."""

    owner: ast.AST
    node: ast.AST
    pattern: str
    use: Use


class PythonScanner:
    """Examines the modules of an index."""

    def __init__(self, index: VariableIndex, variables: Variables) -> None:
        self._index = index
        self._names = index.names
        self.targets = index.targets
        self._variables = variables
        self._found = dict[ast.AST, list[Reference] | None]()
        self._values = dict[tuple[ast.AST | str, ...], list[str]]()
        self._recursive = set[ast.AST]()
        """The functions that call themselves. Their arguments count as unknown."""
        self._depth = 0

    def scan(self) -> Iterator[tuple[str, ast.AST, Reference]]:
        """Yield each reference to a possible path, with its module and its top-level statement."""
        for module in self._names.modules.values():
            for statement in module.tree.body:
                yield from ((module.name, statement, one) for one in self._scan_statement(statement))

    def list_lookups(self, code: ast.AST) -> Iterator[tuple[Lookup, ast.AST, list[str]]]:
        """Yield what some code certainly looks up, each with its place and its possible patterns."""
        handled = set[ast.AST]()
        for node in list_nodes(code):
            found: tuple[Lookup, Sequence[ast.AST]] | None = None
            match node:
                case ast.Call(func=function):
                    found = find_lookup(node, self.targets.get(function, NO_TARGET))
                    handled.update([getattr(function, "value", node)] if found else ())
                case ast.Subscript(owner, key) | ast.Compare(key, [ast.In() | ast.NotIn()], [owner]) if (
                    self._is_external(owner, "os.environ")
                ):
                    is_set = isinstance(getattr(node, "ctx", None), ast.Store)
                    found = Lookup.VARIABLE, [] if is_set else [key]
                    handled.add(owner)
                case ast.Name() | ast.Attribute() if node not in handled and self._is_external(node, "os.environ"):
                    found = Lookup.VARIABLE, [node]  # Any variable may be taken from it.
                case ast.Assign([place], value) | ast.AugAssign(place, _, value):
                    if self._is_external(place.value if isinstance(place, ast.Subscript) else place, "sys.path"):
                        terms = [value.left, value.right] if isinstance(value, ast.BinOp) else [value]
                        found = Lookup.SEARCH_PATH, [one for one in terms if not self._is_external(one, "sys.path")]
            if found:
                operands = [self.list_values(one) for one in found[1]]
                known = [one for one in operands if one != [UNKNOWN]]  # `dump(model, path)` has only one path.
                yield found[0], node, [pattern for one in known or operands for pattern in one]

    def list_values(self, node: ast.AST) -> list[str]:
        """Return the patterns that an expression may have, or its items if it is a collection."""
        if found := self._evaluate(node, []):
            return found
        return self._follow(self._index.list_origins(node)) if self._variables is Variables.POSSIBLE else [UNKNOWN]

    def _is_external(self, node: ast.AST, name: str) -> bool:
        return name in self.targets.get(node, NO_TARGET).external

    def _get_constant(self, statement: ast.AST) -> ast.AST | None:
        """Return the value of a statement, if that is the only one to assign its variable."""
        place = list_children(statement)[0] if get_assigned_name(statement) else None
        return get_assigned_value(statement) if place and self._index.bindings[place] == [place] else None

    def _is_parameter(self, node: ast.Name) -> bool:
        """Return whether a variable always has what the caller of a top-level function has passed."""
        bindings = self._index.bindings.get(node, ())
        function = self._index.functions.get(bindings[0]) if len(bindings) == 1 else None
        plain = r"cache|\btask$" if self._variables is Variables.MARKED else "cache"
        decorators = (ast.unparse(one).partition("(")[0] for one in getattr(function, "decorator_list", ()))
        return function in self._found and all(re.search(plain, decorator) for decorator in decorators)

    def _scan_statement(self, statement: ast.AST) -> list[Reference]:
        """Return the references in a top-level statement. The functions that it calls are scanned first."""
        pending = [(statement, False)]
        while pending:  # A chain of calls may be too long for recursion.
            node, has_callees = pending.pop()
            if has_callees:
                self._found[node] = self._list_references(node)
            elif node not in self._found:
                self._found[node] = None
                callees = (self._find_callee(one) for one in list_nodes(node) if isinstance(one, ast.Call))
                pending += [(node, True), *((callee, False) for callee in callees if callee)]
        return self._found[statement] or []

    def _list_references(self, statement: ast.AST) -> list[Reference]:
        leaves = list[ast.AST]()
        value = self._get_constant(statement)
        patterns = self._evaluate(value, leaves) if value else []
        if any(PACKAGE in pattern for pattern in patterns):  # The code that names the variable has the pattern.
            found = [Reference(statement, statement, patterns[0], Use.NONE), *self._scan(leaves, statement)]
        else:
            found = [*self._scan([statement], statement)]
        if statement in self._recursive:
            return [Reference(*one[:2], PARAMETER.sub(UNKNOWN, one.pattern), one.use) for one in found]
        return found

    def _find_callee(self, call: ast.Call) -> FunctionNode | None:
        """Return the local function that a call certainly runs."""
        definition = self.targets.get(call.func, NO_TARGET).get_only_definition()
        if definition is None or definition.attributes or not isinstance(definition.node, FunctionNode):
            return None
        return definition.node

    def _scan(self, nodes: Iterable[ast.AST], owner: ast.AST) -> Iterator[Reference]:
        pending: list[tuple[ast.AST, Use]] = [(node, Use.MENTION) for node in nodes]
        while pending:
            node, use = pending.pop()
            leaves = list[ast.AST]()
            if isinstance(node, FunctionNode | ast.Lambda):
                leaves += list_header(node)
                yield from self._scan(node.body if isinstance(node.body, list) else [node.body], node)
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                pass  # It is a docstring.
            elif node is not owner and isinstance(owner, FunctionNode) and (value := self._get_constant(node)):
                leaves += [] if self._evaluate(value, leaves) else [value]
            elif patterns := self._evaluate(node, leaves):
                use = Use.MENTION if use is Use.WRITE and len(patterns) > 1 else use  # It may write only one of them.
                if use is not Use.NONE and not (use is Use.MENTION and PARAMETER.fullmatch(patterns[0])):
                    yield from (Reference(owner, node, pattern, use) for pattern in patterns)
            elif isinstance(node, ast.Call):
                pending += list_operands(node, self.targets.get(node.func, NO_TARGET))
                yield from (Reference(owner, node, *one) for one in self._substitute(node))
            elif isinstance(node, ast.List | ast.Tuple | ast.Dict | ast.Starred):
                pending += ((child, use) for child in list_children(node))
            else:
                leaves += list_children(node)
            pending += ((leaf, Use.MENTION) for leaf in leaves)

    def _substitute(self, call: ast.Call) -> Iterator[tuple[str, Use]]:
        """Yield the patterns of a local function that have its parameters, with the arguments of a call."""
        if (function := self._find_callee(call)) is None:
            return
        if (found := self._found.get(function)) is None:  # It is still being scanned.
            self._recursive.add(function)
            return
        names = [parameter.arg for parameter in (*function.args.posonlyargs, *function.args.args)]
        plain = [] if any(isinstance(node, ast.Starred) for node in call.args) else call.args
        given = dict(zip(names, plain, strict=False)) | {one.arg: one.value for one in call.keywords if one.arg}
        values = {name: self.list_values(node)[0] for name, node in given.items()}
        for pattern, use in {(one.pattern, one.use) for one in found if PARAMETER.search(one.pattern)}:
            yield PARAMETER.sub(lambda match: values.get(match[1]) or UNKNOWN, pattern), use

    def _combine(self, function: Callable[..., str], nodes: Iterable[ast.AST], leaves: list[ast.AST]) -> list[str]:
        """Return a function's results for the patterns of some expressions, and add their other parts to `leaves`."""
        operands = list[list[str]]()
        for node in nodes:
            patterns = self._evaluate(node, leaves)
            leaves += [] if patterns else [node]
            operands.append(patterns or self._follow(self._index.list_origins(node)))
        if math.prod(map(len, operands)) > max([_MAX_COMBINATIONS, *map(len, operands)]):
            operands = [patterns if len(patterns) == 1 else [UNKNOWN] for patterns in operands]
        results = (function(*texts) for texts in product(*operands))
        return [*dict.fromkeys(text if len(text) <= _MAX_LENGTH else UNKNOWN for text in results)]

    def _evaluate(self, node: ast.AST, leaves: list[ast.AST]) -> list[str]:  # noqa: C901, PLR0911, PLR0912 - one for each expression
        """Return the patterns of an expression, if it has any, and then add its other parts to `leaves`."""
        if self._variables is Variables.MARKED and (mark := self._mark(node, leaves)):
            return [mark]
        match node:
            case ast.Constant(value=str(text)):
                return [ANY_MARK.sub("", text)]
            case ast.JoinedStr(values=parts):
                return self._combine(_concatenate, parts, leaves)
            case ast.FormattedValue(field, conversion, None) if conversion in (-1, ord("s")):
                return self._combine(str, [field], leaves)  # A format would change the text of its value.
            case ast.BinOp(op=ast.Div() | ast.Add()):
                operands = list[ast.AST]()
                first: ast.AST = node
                while isinstance(first, ast.BinOp) and type(first.op) is type(node.op):  # A sum may be very long.
                    operands.append(first.right)
                    first = first.left
                join = posixpath.join if isinstance(node.op, ast.Div) else _concatenate
                return self._combine(join, [first, *reversed(operands)], leaves)
            case ast.BinOp(op=ast.Mod(), left=left, right=right):
                leaves.append(right)
                return self._combine(lambda text: re.sub(r"%(\(\w+\))?[\d.]*\w", UNKNOWN, text), [left], leaves)
            case ast.Name(id="__file__") | ast.Attribute(attr="scriptdir") if self._variables is Variables.POSSIBLE:
                path = self._index.modules[node].path
                return [path if isinstance(node, ast.Name) else _get_parent(path)]
            case ast.Name(id="__file__"):
                return [f"{PACKAGE}/{self._index.modules[node].package.replace('.', '/')}/{UNKNOWN}"]
            case ast.Name(id="__package__" | "__path__") | ast.Attribute(attr="__file__" | "__path__"):
                return [PACKAGE] if self._variables is Variables.CERTAIN else []
            case ast.Attribute(attr="parent", value=path):
                return self._combine(_get_parent, [path], leaves)
            case ast.Subscript(value=ast.Attribute(attr="parents", value=path), slice=index):
                return self._combine(lambda text: _get_ancestor(text, getattr(index, "value", None)), [path], leaves)
            case ast.Attribute(attr="name" | "stem" | "suffix", value=path) if self._evaluate(path, leaves):
                return [UNKNOWN]
            case ast.Call():
                return self._evaluate_call(node, leaves)
            case ast.Name(ctx=ast.Load()) if self._variables is Variables.POSSIBLE:
                return self._follow(self._index.list_origins(node))
            case ast.Name(id=name, ctx=ast.Load()) if self._is_parameter(node):
                return [path_marks.mark_parameter(name)]
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()) if value := self._index.get_only_value(node):
                if (value,) not in self._values:
                    self._values[value,] = []  # This stays if the value depends on itself.
                    self._values[value,] = self._evaluate(value, [])
                return self._values[value,]
        return []

    def _evaluate_call(self, call: ast.Call, leaves: list[ast.AST]) -> list[str]:  # noqa: PLR0911 - as above
        name = get_called_name(call)
        target = self.targets.get(call.func, NO_TARGET)
        receiver = call.func.value if isinstance(call.func, ast.Attribute) and not target.external else None
        if any(not definition.attributes for definition in target.definitions):
            return []
        if target.external and _RESOURCE_CALLS.fullmatch(name):
            anchor = getattr(call.args[0], "value", None) if call.args else None
            module = self._names.modules.get(anchor) if isinstance(anchor, str) else None
            package = module.package if module else anchor if isinstance(anchor, str) else ""
            return self._combine(lambda *file: "/".join([PACKAGE, *package.split("."), *file]), call.args[1:2], leaves)
        if call.keywords and name not in ("format", "resolve"):
            return []
        if receiver is None and (name in _JOINING_CALLS or "os.path.join" in target.external):
            return self._combine(lambda *parts: re.sub(r"^\./~", "~", posixpath.join(".", *parts)), call.args, leaves)
        if receiver is None:
            is_same = name in ("str", "dirname") and len(call.args) == 1
            return self._combine(_get_parent if name == "dirname" else str, call.args, leaves) if is_same else []
        if name in _JOINING_METHODS:
            depth = [ast.Constant("**")] if name == "rglob" else []
            return self._combine(posixpath.join, [receiver, *depth, *call.args], leaves)
        if name in ("with_name", "with_suffix") and len(call.args) == 1:
            stem = UNKNOWN if name == "with_suffix" else ""
            return self._combine(lambda path, last: f"{_get_parent(path)}/{stem}{last}", [receiver, *call.args], leaves)
        if name == "format":
            leaves += [*call.args, *call.keywords]
            return self._combine(lambda text: re.sub(r"\{[^{}]*\}", UNKNOWN, text), [receiver], leaves)
        return []

    def _follow(self, origins: Sequence[ast.AST | str]) -> list[str]:
        """Return the patterns of all origins of a value. One that refers to the value itself sees the earlier ones."""
        if self._variables is not Variables.POSSIBLE:
            return [UNKNOWN]
        key = tuple(origins)
        if key not in self._values and self._depth:
            self._resolve(key)
        pending = [] if key in self._values else [key]
        while pending:
            try:
                self._resolve(pending[-1])
                pending.pop()
            except _TooDeepError as error:  # Start again from the far end of the chain.
                self._values[pending[-1]] = []
                pending.append(error.origins)
        return [*dict.fromkeys(self._values[key])] or [UNKNOWN]

    def _resolve(self, origins: tuple[ast.AST | str, ...]) -> None:
        if self._depth == _MAX_RECURSION:
            raise _TooDeepError(origins)
        found = self._values[origins] = []
        self._depth += 1
        try:
            for origin in origins:
                patterns = [UNKNOWN]
                with suppress(RecursionError):
                    patterns = [origin] if isinstance(origin, str) else self.list_values(origin)
                found += [pattern if pattern.strip(f"{UNKNOWN}/") else UNKNOWN for pattern in patterns]
        finally:
            self._depth -= 1
            del self._values[origins]
        self._values[origins] = [*dict.fromkeys(found)]

    def _mark(self, node: ast.AST, leaves: list[ast.AST]) -> str:  # noqa: PLR0911 - as above
        """Return the mark for a global variable, or for a member of such a variable or of a parameter."""
        match node:
            case ast.Name(id="__file__"):
                return mark_variable(self._index.modules[node].name, "__file__")
            case ast.Attribute(attr="__file__" | "__path__") | ast.Subscript(value=ast.Attribute(attr="parents")):
                return ""
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()) if found := self._index.find_global(node):
                module, name, attributes = found
                return mark_variable(module, name) + "".join(map(mark_step, attributes))
            case ast.Attribute(ctx=ast.Load(), value=owner, attr=name) if mark := self._mark_value(owner):
                return mark + mark_step(name)
            case (
                ast.Subscript(ctx=ast.Load(), value=owner, slice=key)
                | ast.Call(func=ast.Attribute(attr="get", value=owner), args=[key, *_])
            ) if mark := self._mark_value(owner):
                leaves += getattr(node, "args", ())[1:]
                return mark + self._mark_item(key)
            case ast.Call(func=ast.Attribute(attr=method, value=owner), args=arguments, keywords=[]) if (
                _TEXT_METHODS.fullmatch(method)
                and all(isinstance(getattr(one, "value", None), str) for one in arguments)
                and (mark := self._mark_value(owner))
            ):
                texts = (self.list_values(one)[0] for one in arguments)
                return mark + mark_step(path_marks.CALL.join([method, "", *texts]))
            case ast.Call(args=[key, *defaults]) if get_called_name(node) == "getenv":
                leaves += defaults
                return mark_variable("os", "environ") + self._mark_item(key)
        return ""

    def _mark_value(self, node: ast.AST) -> str:
        """Return the pattern of an expression, if that is only a parameter or a variable, or a part of one."""
        pattern = self.list_values(node)[0]
        return pattern if _VALUE.fullmatch(pattern) else ""

    def _mark_item(self, key: ast.AST) -> str:
        is_number = isinstance(key, ast.Constant) and type(key.value) is int
        pattern = ast.unparse(key) if is_number else self.list_values(key)[0] or UNKNOWN
        return mark_step(UNKNOWN if STEP.search(pattern) else pattern)


def create_scanner(modules: Mapping[str, LocalModule], trees: Mapping[str, ast.Module]) -> PythonScanner:
    """Return a scanner that tries all possible values of the variables in some modules."""
    return PythonScanner(VariableIndex(ModuleNames(modules, trees)), Variables.POSSIBLE)


def _concatenate(*texts: str) -> str:
    return "".join(texts)


def _get_parent(pattern: str) -> str:
    head, _, last = pattern.rstrip("/").rpartition("/")
    if PACKAGE in last:
        return PACKAGE
    if last == UNKNOWN and not head.strip("./"):
        return UNKNOWN
    return head if head.strip(".") and last != ".." else f"{pattern}/.."


def _get_ancestor(pattern: str, index: object) -> str:
    """Return the pattern of `path.parents[index]`."""
    if PACKAGE in pattern:
        return PACKAGE
    return pattern + "/.." * (index + 1) if isinstance(index, int) and index < _MAX_COMBINATIONS else UNKNOWN
