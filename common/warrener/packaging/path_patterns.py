"""Reduces each expression that builds a text or a path to a *pattern*, with how the code uses it.

A pattern has the literal parts, and marks for the parts that are computed, for a directory of the package, and for the
parameters of the enclosing function. So `Path(__file__).parent / "sql" / f"{name}.sql"` stands for all `.sql` files in
a directory `sql`, and a call with a literal `name` for one of them.
"""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from functools import cached_property
from typing import NamedTuple

from warrener.packaging.inert_statements import get_open_mode
from warrener.packaging.module_names import (
    FunctionNode,
    Module,
    ModuleNames,
    Target,
    get_called_name,
    get_dotted_name,
    iter_scope,
    list_children,
    list_header,
    list_nodes,
    list_parameters,
)
from warrener.sdk.watching.path_marks import ANY_MARK, PACKAGE, PARAMETER, UNKNOWN, mark_parameter

_JOINING_CALLS = frozenset({"Path", "PurePath", "abspath", "realpath", "normpath", "fspath", "as_file", "expanduser"})
_SAME_PATH_METHODS = frozenset({"resolve", "absolute", "as_posix", "expanduser"})
_RESOURCE_CALLS = frozenset(
    {"get_data", "read_text", "read_binary", "open_text", "open_binary", "path", "resource_filename", "PackageLoader"}
)
"""These take a package and the name of a file in it."""
_WRITERS = re.compile(
    r"(write|to|sink)_(csv|parquet|json|ndjson|ipc|feather|excel|pickle|hdf|table|netcdf|zarr|html|image)"
    r"|save(txt|z|fig|z_compressed|_model|_pretrained)?|dump|imwrite"
)
_MOVERS = re.compile(r"(os\.(replace|rename)|shutil\.(copy|copy2|copyfile|move))")
_LABELLING_CALLS = frozenset({"getLogger", "print", "get", "task", "workflow", "import_module", "info", "debug"})
"""A plain word among their arguments is not the name of a directory."""


class Use(Enum):
    """How code uses a path. Python's audit events show a seen use."""

    SEEN_READ = auto()
    UNSEEN_READ = auto()
    UNSEEN_UPDATE = auto()
    PASSED = auto()
    """A library or a program gets it, and may do anything with it."""
    COMMAND = auto()
    """It is a command line, or a word of one."""
    WRITE = auto()
    OUTPUT = auto()
    """It is a declared output, which may have placeholders."""
    MENTION = auto()
    """It is no argument of a call, so a plain word is not taken for a directory."""
    NONE = auto()


class Scope(NamedTuple):
    """The values of the local variables that are assigned once, and the parameters that are never assigned."""

    values: Mapping[str, ast.expr]
    parameters: frozenset[str]


TOP_LEVEL = Scope({}, frozenset())
_Found = tuple[ast.AST, str, Use]
"""An owner, a pattern, and its use."""


class PathScanner:
    """Finds the patterns in the code of a package. `targets` says what its global names refer to."""

    _PLAIN_DECORATORS = re.compile("cache")
    """These give a function the arguments of its caller."""

    def __init__(self, names: ModuleNames, targets: Mapping[ast.AST, Target]) -> None:
        self._names = names
        self._targets = targets
        self._found = dict[ast.AST, list[_Found] | None]()
        self._evaluating = set[ast.AST]()
        self._recursive = set[ast.AST]()
        """The functions that call themselves, directly or not. Their arguments count as unknown."""

    @cached_property
    def _module_of_file(self) -> dict[ast.AST, Module]:
        """The module of each use of `__file__`."""
        return {
            node: module
            for module in self._names.modules.values()
            for node in list_nodes(module.tree)
            if isinstance(node, ast.Name) and node.id == "__file__"
        }

    def scan(self) -> Iterator[tuple[str, ast.AST, ast.AST, str, Use]]:
        """Yield each pattern with its module, its top-level statement, its owner and its use."""
        for module in self._names.modules.values():
            for statement in module.tree.body:
                for owner, pattern, use in self._scan_statement(statement) or ():
                    yield module.name, statement, owner, pattern, use

    def _scan_statement(self, statement: ast.AST) -> list[_Found] | None:
        """Return the patterns in a top-level statement, or None while it is being scanned."""
        if statement not in self._found:
            self._found[statement] = None
            found = list[_Found]()
            value = get_assigned_value(statement)
            leaves = list[ast.AST]()
            if (
                value is not None
                and self._is_constant(statement)
                and (pattern := self._evaluate(value, TOP_LEVEL, leaves))
            ):
                found.append((statement, pattern, Use.NONE))  # The code that names the variable has the pattern.
                self._scan(leaves, statement, TOP_LEVEL, found)
            else:
                self._scan([statement], statement, TOP_LEVEL, found)
            if statement in self._recursive:
                found = [(owner, PARAMETER.sub(UNKNOWN, pattern), use) for owner, pattern, use in found]
            self._found[statement] = found
        return self._found[statement]

    def _is_constant(self, statement: ast.AST) -> bool:
        """Return whether a statement is the only one that binds a variable, which holds a path and not a text."""
        name = get_assigned_name(statement)
        is_only = any(module.bindings.get(name) == [statement] for module in self._names.modules.values())
        value = get_assigned_value(statement)
        return is_only and value is not None and PACKAGE in (self._evaluate(value, TOP_LEVEL, []) or "")

    def _scan(self, nodes: Iterable[ast.AST], owner: ast.AST, scope: Scope, found: list[_Found]) -> None:
        pending = [(node, Use.MENTION) for node in nodes]
        while pending:
            node, use = pending.pop()
            leaves = list[ast.AST]()
            if isinstance(node, FunctionNode | ast.Lambda):
                leaves += list_header(node)
                inner = self._enter(node, is_top_level=node is owner) if scope is TOP_LEVEL else scope
                self._scan(node.body if isinstance(node.body, list) else [node.body], node, inner, found)
            elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                pass  # It is a docstring.
            elif (value := scope.values.get(get_assigned_name(node))) is not None:
                leaves += [value] if self._evaluate(value, scope, leaves) is None else []
            elif (pattern := self._evaluate(node, scope, leaves)) is not None:
                is_bare = use is Use.MENTION and PARAMETER.fullmatch(pattern)
                found += [] if use is Use.NONE or is_bare else [(owner, pattern, use)]
            elif isinstance(node, ast.Call):
                pending += self._list_operands(node)
                found += ((owner, *one) for one in self._substitute(node, scope))
            elif isinstance(node, ast.List | ast.Tuple | ast.Dict | ast.Starred):
                pending += ((child, use) for child in list_children(node))
            elif not get_dotted_name(node):
                leaves += list_children(node)
            else:  # It may be an attribute of a path that is not known here.
                leaves += [node.value] if isinstance(node, ast.Attribute) else []
            pending += ((leaf, Use.MENTION) for leaf in leaves)

    def _enter(self, function: FunctionNode | ast.Lambda, *, is_top_level: bool) -> Scope:
        """Return the scope of a function, which is also that of the functions inside it."""
        nodes = [*list_nodes(function)]
        counts = Counter(node.id for node in nodes if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load))
        counts.update(node.arg for node in nodes if isinstance(node, ast.arg))
        counts.update(name for node in nodes if isinstance(node, ast.Global | ast.Nonlocal) for name in node.names)
        body = function.body if isinstance(function.body, list) else ()
        assignments = (node for node in iter_scope(body) if isinstance(node, ast.stmt))
        values = {get_assigned_name(node): value for node in assignments if (value := get_assigned_value(node))}
        is_plain = is_top_level and all(
            self._PLAIN_DECORATORS.search(ast.unparse(decorator).partition("(")[0])
            for decorator in getattr(function, "decorator_list", ())
        )
        parameters = (parameter.arg for parameter in list_parameters(function) if is_plain)
        return Scope(
            {name: value for name, value in values.items() if counts[name] == 1},
            frozenset(name for name in parameters if counts[name] == 1),
        )

    def _list_operands(self, call: ast.Call) -> list[tuple[ast.AST, Use]]:
        """Return the receiver and the arguments of a call, each with how the call would use it as a path."""
        name = get_called_name(call)
        target = self._targets.get(call.func) or Target([], [], [], [])
        mode = get_open_mode(call) if name == "open" else None
        opening = Use.UNSEEN_READ if mode is None else Use.SEEN_READ if "r" in mode else Use.WRITE
        receiver = Use.UNSEEN_READ
        first = other = Use.MENTION if name in _LABELLING_CALLS or target.definitions else Use.UNSEEN_READ
        if get_dotted_name(call.func)[:2] == ("sys", "path") or name == "getLogger":
            first = other = Use.NONE
        elif name == "open":
            receiver, first = (
                (opening, Use.MENTION) if isinstance(call.func, ast.Attribute) and mode else (receiver, opening)
            )
        elif name in ("read_text", "read_bytes"):
            receiver = Use.SEEN_READ
        elif name in ("write_text", "write_bytes", "touch"):
            receiver = Use.WRITE
        elif name == "mkdir":
            receiver = Use.NONE
        elif name == "connect":
            is_read_only = any(keyword.arg == "read_only" for keyword in call.keywords) or "mode=ro" in ast.dump(call)
            first = Use.UNSEEN_READ if is_read_only else Use.UNSEEN_UPDATE
        elif _WRITERS.fullmatch(name) and not target.definitions:
            first = other = Use.WRITE
        elif any(map(_MOVERS.fullmatch, target.external)):
            other = Use.WRITE
        operands: list[tuple[ast.AST, Use]] = [(node, other if n else first) for n, node in enumerate(call.args)]
        for keyword in call.keywords:
            is_first = not call.args and keyword is call.keywords[0]
            use = Use.OUTPUT if keyword.arg == "outputs" else first if is_first else other
            operands.append((keyword.value, use))
        return [
            *operands,
            (call.func.value, receiver) if isinstance(call.func, ast.Attribute) else (call.func, receiver),
        ]

    def _substitute(self, call: ast.Call, scope: Scope) -> Iterator[tuple[str, Use]]:
        """Yield the patterns of a local function that have its parameters, with the arguments of a call."""
        definition = self._targets[call.func].get_only_definition() if call.func in self._targets else None
        if definition is None or definition.attributes or not isinstance(function := definition.node, FunctionNode):
            return
        if (found := self._scan_statement(function)) is None:
            self._recursive.add(function)
            return
        names = [parameter.arg for parameter in (*function.args.posonlyargs, *function.args.args)]
        plain = [] if any(isinstance(node, ast.Starred) for node in call.args) else call.args
        given = dict(zip(names, plain, strict=False)) | {one.arg: one.value for one in call.keywords if one.arg}
        values = {name: self._evaluate(node, scope, []) for name, node in given.items()}
        for pattern, use in {(pattern, use) for _, pattern, use in found if PARAMETER.search(pattern)}:
            yield PARAMETER.sub(lambda match: values.get(match[1]) or UNKNOWN, pattern), use

    def _evaluate(self, node: ast.AST, scope: Scope, leaves: list[ast.AST]) -> str | None:  # noqa: C901, PLR0911
        """Return the pattern of an expression, if it has one, and then add its other parts to `leaves`."""

        def join(separator: str, nodes: Iterable[ast.AST]) -> str:
            return separator.join(self._evaluate_part(one, scope, leaves) for one in nodes)

        match node:
            case ast.Constant(value=str(text)):
                return ANY_MARK.sub("", text)
            case ast.JoinedStr(values=parts):
                return join("", (part.value if isinstance(part, ast.FormattedValue) else part for part in parts))
            case ast.BinOp(op=ast.Div() | ast.Add()):
                operands = list[ast.AST]()
                first: ast.AST = node
                while isinstance(first, ast.BinOp) and type(first.op) is type(
                    node.op
                ):  # A long sum needs no recursion.
                    operands.append(first.right)
                    first = first.left
                return join("/" if isinstance(node.op, ast.Div) else "", [first, *reversed(operands)])
            case ast.BinOp(op=ast.Mod(), left=left, right=right):
                leaves.append(right)
                return re.sub(r"%(\(\w+\))?[\d.]*\w", UNKNOWN, join("", [left]))
            case ast.Name(id="__file__"):  # Code that gets it may use any file beside it.
                return f"{PACKAGE}/{self._module_of_file[node].package.replace('.', '/')}/{UNKNOWN}"
            case ast.Name(id="__package__" | "__path__") | ast.Attribute(attr="__file__" | "__path__"):
                return PACKAGE
            case ast.Attribute(attr="parent", value=path):
                return _get_parent(join("", [path]))
            case ast.Subscript(value=ast.Attribute(attr="parents", value=path)):
                return PACKAGE if PACKAGE in join("", [path]) else UNKNOWN
            case ast.Attribute(attr="name" | "stem" | "suffix", value=path) if self._evaluate(path, scope, leaves):
                return UNKNOWN
            case ast.Call():
                return self._evaluate_call(node, scope, leaves)
            case ast.Name(ctx=ast.Load()) | ast.Attribute(ctx=ast.Load()):
                return self._evaluate_variable(node, scope)
        return None

    def _evaluate_part(self, node: ast.AST, scope: Scope, leaves: list[ast.AST]) -> str:
        pattern = self._evaluate(node, scope, leaves)
        leaves += [node] if pattern is None else []
        return UNKNOWN if pattern is None else pattern

    def _evaluate_call(self, call: ast.Call, scope: Scope, leaves: list[ast.AST]) -> str | None:  # noqa: PLR0911
        def evaluate(node: ast.AST) -> str:
            return self._evaluate_part(node, scope, leaves)

        name = get_called_name(call)
        target = self._targets.get(call.func) or Target([], [], [], [])
        receiver = call.func.value if isinstance(call.func, ast.Attribute) and not target.external else None
        if any(not definition.attributes for definition in target.definitions):
            return None
        if target.external and (name in _RESOURCE_CALLS or name == "files"):
            anchor = getattr(call.args[0], "value", None) if call.args else None
            module = self._names.modules.get(anchor) if isinstance(anchor, str) else None
            package = module.package if module else anchor if isinstance(anchor, str) else ""
            return "/".join([PACKAGE, *package.split("."), *map(evaluate, call.args[1:2])])
        if call.keywords and name not in ("format", "resolve"):
            return None
        if receiver is None and (name in _JOINING_CALLS or "os.path.join" in target.external):
            return "./" + "/".join(map(evaluate, call.args))
        if receiver is None:
            is_same = name in ("str", "dirname") and len(call.args) == 1
            return (_get_parent if name == "dirname" else str)(evaluate(call.args[0])) if is_same else None
        if name in _SAME_PATH_METHODS or name in ("joinpath", "glob", "rglob"):
            return "/".join([evaluate(receiver), *(["**"] if name == "rglob" else []), *map(evaluate, call.args)])
        if name in ("with_name", "with_suffix") and len(call.args) == 1:
            path = evaluate(receiver)
            last = evaluate(call.args[0])
            return f"{_get_parent(path)}/{UNKNOWN if name == 'with_suffix' else ''}{last}"
        if name == "format":
            leaves += [*call.args, *call.keywords]
            return re.sub(r"\{[^{}]*\}", UNKNOWN, evaluate(receiver))
        return None

    def _evaluate_variable(self, node: ast.Name | ast.Attribute, scope: Scope) -> str | None:
        value = None
        if node in self._targets:
            definition = self._targets[node].get_only_definition()
            value = get_assigned_value(definition.node) if definition and not definition.attributes else None
            scope = TOP_LEVEL
        elif isinstance(node, ast.Name):
            if node.id in scope.parameters:
                return mark_parameter(node.id)
            value = scope.values.get(node.id)
        if value is None or value in self._evaluating:
            return None
        self._evaluating.add(value)
        try:
            return self._evaluate(value, scope, [])
        finally:
            self._evaluating.remove(value)


def _get_parent(pattern: str) -> str:
    head, _, last = pattern.rstrip("/").rpartition("/")
    if PACKAGE in last:
        return PACKAGE
    return head if head.strip(".") and last != ".." else f"{pattern}/.."


def get_assigned_name(node: ast.AST) -> str:
    """Return the variable that a statement assigns, if it assigns only one."""
    match node:
        case ast.Assign(targets=[ast.Name(id=name)]) | ast.AnnAssign(target=ast.Name(id=name), value=ast.expr()):
            return name
    return ""


def get_assigned_value(node: ast.AST) -> ast.expr | None:
    """Return the value of the variable of `get_assigned_name`."""
    return node.value if isinstance(node, ast.Assign | ast.AnnAssign) and get_assigned_name(node) else None
